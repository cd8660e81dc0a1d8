//! Feature planner: the schema and the errors that each step updates in turn, and the selection of a step's columns.

use std::collections::BTreeMap;

use sheaf_errors::JobError;
use sheaf_table_spec::JobParam;
use sheaf_table_spec::feature_type::FeatureType;

use super::schema::{FeatureColumn, FeatureColumnKind, FeatureSchema};
use crate::Job;

/// The properties of a planned row-wise SQL expression.
pub struct PlannedExpression {
    /// Columns that it reads, in the order of first appearance.
    pub reads: Vec<String>,
    /// Names of the parameters that it uses.
    pub params: Vec<String>,
    /// Type of its values.
    pub ty: FeatureType,
}

/// Plans SQL expressions. The trait keeps this crate independent of DataFusion.
pub trait SqlExpressionPlanner {
    /// Plans an expression over the given columns.
    ///
    /// # Errors
    /// Fails if the expression is invalid or not row-wise.
    fn plan(
        &self,
        path: &str,
        sql: &str,
        columns: &[(String, FeatureType)],
        params: &BTreeMap<String, JobParam>,
    ) -> Result<PlannedExpression, JobError>;
}

/// The type that supervised steps read the target column as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TargetType {
    /// Continuous values.
    Continuous,
    /// Exactly two class labels, one of which is positive.
    Binary,
    /// Two or more class labels.
    Multiclass,
}

/// The state of feature planning, which each step updates in turn.
pub struct FeaturePlanner<'a> {
    /// The job.
    pub job: &'a Job,
    /// Plans expressions.
    pub sql: &'a dyn SqlExpressionPlanner,
    /// The schema at the current step.
    pub schema: FeatureSchema,
    /// Key path of the current step, such as `features[2].one_hot`.
    pub step_path: String,
    /// Errors found so far.
    pub errors: Vec<JobError>,
    pub(super) warnings: Vec<String>,
    pub(super) notes: BTreeMap<String, String>,
    /// Set when an error has left a column's type unknown. Follow-up errors are then suppressed.
    pub schema_unknown: bool,
    /// See [`super::FeaturePlan::transform_target`].
    pub(super) transform_target: Option<TargetType>,
}

impl FeaturePlanner<'_> {
    /// Records an error at a key of the current step.
    pub fn error(&mut self, key: &str, message: impl Into<String>, hint: impl Into<String>) {
        self.errors.push(JobError::at(format!("{}.{key}", self.step_path), message).hint(hint));
    }

    /// Resolves patterns to numeric columns. Wildcards skip columns that are declared categorical.
    pub fn select_numeric(&mut self, columns: &[String]) -> Vec<String> {
        let matches_wildcard = |c: &FeatureColumn| c.ty().is_some_and(FeatureType::is_number) && !c.categorical;
        self.select(
            columns,
            matches_wildcard,
            |c| c.ty().is_some_and(FeatureType::is_numeric_feature),
            "numeric columns",
            /* allow_roles */ false,
        )
    }

    /// Resolves patterns to categorical columns. Wildcards match strings, booleans and columns that are declared
    /// categorical. See [`FeaturePlanner::select`] for `allow_roles`.
    pub fn select_categorical(&mut self, columns: &[String], allow_roles: bool) -> Vec<String> {
        let matches_wildcard = |c: &FeatureColumn| c.categorical || matches!(c.ty(), Some(FeatureType::Text | FeatureType::Bool));
        self.select(
            columns,
            matches_wildcard,
            |c| c.ty().is_some_and(FeatureType::is_category),
            "string, boolean, integer or date columns",
            allow_roles,
        )
    }

    /// Resolves patterns to column names. Wildcards match the features that satisfy `matches_wildcard`, and every
    /// selected column must satisfy `is_supported`, which `expected` describes for error messages.
    ///
    /// `allow_roles` permits role columns other than the target, for steps that only read their input.
    pub fn select(
        &mut self,
        patterns: &[String],
        matches_wildcard: impl Fn(&FeatureColumn) -> bool,
        is_supported: impl Fn(&FeatureColumn) -> bool + Copy,
        expected: &str,
        allow_roles: bool,
    ) -> Vec<String> {
        let path = format!("{}.columns", self.step_path);
        let mut selection = self.schema.select(&path, patterns, matches_wildcard, expected);
        if !self.schema_unknown {
            self.errors.append(&mut selection.errors);
        }
        selection.names.retain(|name| self.validate_column(&path, name, is_supported, expected, allow_roles));
        selection.names
    }

    /// Returns whether a column exists and is valid input for the step. Records an error otherwise.
    pub fn validate_column(
        &mut self,
        path: &str,
        name: &str,
        is_supported: impl Fn(&FeatureColumn) -> bool,
        expected: &str,
        allow_roles: bool,
    ) -> bool {
        let Some(col) = self.schema.get(name) else {
            if !self.schema_unknown {
                self.errors.push(self.schema.unknown_column_error(path, name));
            }
            return false;
        };
        let error = match &col.role {
            Some(role) if !allow_roles || role == "target" => {
                let message = format!("column `{name}` has the role {role} and cannot be used as a feature");
                let hint = "list only feature columns, or derive a new column from it in a sql step";
                Some(JobError::at(path, message).hint(hint))
            }
            _ if is_supported(col) => None,
            _ => {
                let message = format!("column `{name}` is {}, but this step requires {expected}", col.kind.name());
                Some(JobError::at(path, message).hint("remove it from the step, or cast it in an earlier sql step"))
            }
        };
        let is_valid = error.is_none();
        self.errors.extend(error);
        is_valid
    }

    /// Adds a new output column. Records an error if the name is taken.
    pub fn add(&mut self, col: FeatureColumn) {
        if self.schema.get(&col.name).is_some() {
            let error = JobError::at(&self.step_path, format!("output column `{}` already exists", col.name));
            self.errors.push(error.hint("rename or drop the existing column first"));
        } else {
            self.schema.insert(col);
        }
    }

    /// Records that a column is transformed in place into `kind`, and marks it as a feature.
    pub fn replace(&mut self, name: &str, kind: FeatureColumnKind) {
        if let Some(col) = self.schema.get_mut(name) {
            col.kind = kind;
            col.feature = true;
        }
    }

    /// Like [`Self::replace`], but also clears the column's `categorical` flag, because the categories are now encoded.
    pub fn encode(&mut self, name: &str, kind: FeatureColumnKind) {
        self.replace(name, kind);
        if let Some(col) = self.schema.get_mut(name) {
            col.categorical = false;
        }
    }

    /// Removes a step's input column from the feature set. Later steps can still read it.
    pub fn consume(&mut self, name: &str) {
        if let Some(col) = self.schema.get_mut(name)
            && col.role.is_none()
        {
            col.feature = false;
            self.record_change(name, format!("read by {}", self.step_path));
        }
    }

    /// Records the latest change to a column, for display in plans.
    pub fn record_change(&mut self, name: &str, description: String) {
        self.notes.insert(name.to_string(), description);
    }
}

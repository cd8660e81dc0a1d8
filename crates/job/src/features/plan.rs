//! Static validation and planning of feature steps.
//!
//! The planner applies the steps to the schema, resolves column patterns and collects all errors with their key paths,
//! without reading any rows.

use std::collections::BTreeMap;

use sheaf_errors::JobError;
use sheaf_model_spec::user_code::{RawColumn, list_raw_columns};
use sheaf_table_spec::JobParam;
use sheaf_table_spec::feature_type::FeatureType;

use super::schema::{FeatureColumn, FeatureColumnKind, FeatureSchema};
use super::step::StepAction;
use super::steps::{self, one_hot};
use super::supervised::TargetType;
use super::vectors::plan_expansion;
use crate::{FeatureStep, Job};

/// One planned part of a feature step, with the step's location in the job file.
#[derive(Debug, Clone)]
pub struct PlannedStep {
    /// ID of the step in the job.
    pub id: String,
    /// Key path in the job file, such as `features[2].one_hot`.
    pub path: String,
    /// The operations to apply or fit.
    pub action: StepAction,
}

/// The validated feature pipeline, before fitting.
pub struct FeaturePlan {
    /// Columns that features can read, with the type they are read as.
    pub inputs: Vec<(String, FeatureType)>,
    /// The steps in order.
    pub steps: Vec<PlannedStep>,
    /// The columns before the first step, with their roles.
    pub initial_columns: Vec<FeatureColumn>,
    /// The columns after the last step.
    pub schema: FeatureSchema,
    /// The text and binary columns that the learner receives without encoding, before the features.
    pub raw_columns: Vec<String>,
    /// Warnings raised during planning.
    pub warnings: Vec<String>,
    /// A description of the last change to each column, by column name, for display in plans.
    pub notes: BTreeMap<String, String>,
    /// The target type that supervised steps use in a job without `train`. `None` if no step reads the target, or if
    /// the job trains a model.
    pub transform_target: Option<TargetType>,
}

impl FeaturePlan {
    /// Returns whether the column is passed to the learner as a native categorical feature.
    pub fn is_native_categorical(&self, column: &str) -> bool {
        let native_step = self.steps.iter().find(|step| step.id == CATEGORIES_STEP && step.path == CATEGORIES_STEP);
        native_step.is_some_and(|step| step.action.ops().iter().any(|op| op.writes().contains(&column)))
    }
}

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
    warnings: Vec<String>,
    notes: BTreeMap<String, String>,
    /// Set when an error has left a column's type unknown. Follow-up errors are then suppressed.
    pub schema_unknown: bool,
    /// See [`FeaturePlan::transform_target`].
    pub(super) transform_target: Option<TargetType>,
}

/// Validates and plans a job's feature steps. `schema` is the schema before the first step, and `errors` are the errors
/// already found in it.
///
/// # Errors
/// Returns all errors, each with its key path in the job file.
pub fn plan_features(
    job: &Job,
    schema: FeatureSchema,
    errors: Vec<JobError>,
    sql: &dyn SqlExpressionPlanner,
) -> Result<FeaturePlan, Vec<JobError>> {
    let (inputs, initial_columns) = (schema.inputs(), schema.cols.clone());
    let mut planner = FeaturePlanner {
        job,
        sql,
        schema,
        step_path: String::new(),
        errors,
        warnings: Vec::new(),
        notes: BTreeMap::new(),
        schema_unknown: false,
        transform_target: None,
    };
    let mut steps = Vec::new();
    for (i, step) in job.all_steps().enumerate() {
        planner.plan_step(i, step, &mut steps);
    }
    let raw_columns = planner.take_raw_columns();
    planner.expand_vectors(&mut steps);
    planner.encode_native_categories(&mut steps);
    planner.validate_final_features(!raw_columns.is_empty());
    if !planner.errors.is_empty() {
        return Err(planner.errors);
    }
    Ok(FeaturePlan {
        inputs,
        steps,
        initial_columns,
        schema: planner.schema,
        raw_columns,
        warnings: planner.warnings,
        notes: planner.notes,
        transform_target: planner.transform_target,
    })
}

impl FeaturePlanner<'_> {
    /// Plans the step at `index` in the job's `features` list, and appends its actions to `planned_steps`.
    fn plan_step(&mut self, index: usize, step: &FeatureStep, planned_steps: &mut Vec<PlannedStep>) {
        self.step_path = match index.checked_sub(self.job.features.len()) {
            None => format!("features[{index}].{}", step.name),
            Some(index) => format!("train.features[{index}].{}", step.name),
        };
        let actions = match steps::STEPS.iter().find(|definition| definition.name == step.name) {
            Some(definition) => (definition.plan)(&step.args, self).map_err(|e| e.to_string()),
            None => Err(format!("unknown feature step `{}`", step.name)),
        };
        match actions {
            Ok(actions) => {
                let step = |action| PlannedStep { id: step.id.clone(), path: self.step_path.clone(), action };
                planned_steps.extend(actions.into_iter().map(step));
            }
            Err(message) => {
                self.errors.push(JobError::at(&self.step_path, message).hint("run `sheaf steps` to list the available steps"));
                self.schema_unknown = true;
            }
        }
    }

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

    /// Validates the columns that the learner's own code reads, and removes them from the feature set.
    fn take_raw_columns(&mut self) -> Vec<String> {
        let job = self.job;
        let mut names = Vec::new();
        for RawColumn { name, is_text } in job.train.iter().flat_map(|train| list_raw_columns(&train.params)) {
            let (path, ty, expected) = match is_text {
                true => ("train.text_columns", FeatureType::Text, "text columns"),
                false => ("train.binary_columns", FeatureType::Binary, "binary columns"),
            };
            let has_type = |column: &FeatureColumn| column.ty() == Some(ty);
            if self.validate_column(path, &name, has_type, expected, /* allow_roles */ true) && !names.contains(&name) {
                self.step_path = path.to_owned();
                self.consume(&name);
                names.push(name);
            }
        }
        let conflicts = [
            ("evaluate.explain", job.evaluate.explain.is_some()),
            ("write.features", job.write.features.is_some()),
            ("tune.stack", job.stacks()),
        ];
        for (path, _) in conflicts.into_iter().filter(|(_, is_set)| *is_set && !names.is_empty()) {
            let error = JobError::at(path, format!("`{path}` does not support `text_columns` or `binary_columns`"));
            self.errors.push(error.hint("remove it, or encode these columns with embed_text or embed_image instead"));
        }
        names
    }

    /// Expands each remaining vector feature into one column per element.
    fn expand_vectors(&mut self, planned_steps: &mut Vec<PlannedStep>) {
        let vector_columns =
            self.schema.features().filter(|col| col.ty() == Some(FeatureType::Vector)).map(|col| col.name.clone());
        for column in vector_columns.collect::<Vec<_>>() {
            let step = |action| PlannedStep { id: VECTORS_STEP.into(), path: VECTORS_STEP.into(), action };
            planned_steps.extend(plan_expansion(&column).map(step));
        }
    }

    /// Encodes the remaining string and categorical features as category indices, if the learner supports categorical
    /// features natively.
    fn encode_native_categories(&mut self, planned_steps: &mut Vec<PlannedStep>) {
        let supported = self.job.train.as_ref().is_some_and(|train| supports_string_features(&train.algorithm));
        let is_categorical = |c: &&FeatureColumn| c.categorical || c.ty() == Some(FeatureType::Text);
        let columns: Vec<String> = self.schema.features().filter(is_categorical).map(|c| c.name.clone()).collect();
        if !supported || columns.is_empty() {
            return;
        }
        for name in &columns {
            self.encode(name, FeatureColumnKind::OneHot);
        }
        planned_steps.push(PlannedStep {
            id: CATEGORIES_STEP.into(),
            path: CATEGORIES_STEP.into(),
            action: one_hot::plan_native_categories(CATEGORIES_STEP, columns),
        });
    }

    /// Records errors for features that the learner cannot use, and warnings for suspicious ones.
    fn validate_final_features(&mut self, has_raw_columns: bool) {
        let Some(train) = &self.job.train else { return };
        if self.schema_unknown {
            return;
        }
        let mut errors = Vec::new();
        for col in self.schema.features() {
            errors.extend(unsupported_feature_error(col, &train.algorithm));
            self.warnings.extend(feature_warning(col));
        }
        let has_other_inputs = has_raw_columns || self.job.columns.learner_keys().next().is_some();
        if self.schema.features().next().is_none() && self.errors.is_empty() && !has_other_inputs {
            let error = JobError::at("features", "no feature column is left");
            errors.push(error.hint(
                "columns with a role are never features; remove one from `columns.ignore` or `columns.key`, and encode \
                 free text with tf_idf",
            ));
        }
        self.errors.append(&mut errors);
    }
}

/// ID and path of the implicit step that encodes native categorical features.
const CATEGORIES_STEP: &str = "categories";

/// ID and path of the implicit step that expands vectors.
const VECTORS_STEP: &str = "vectors";

/// Returns an error if a column cannot be used as a feature.
fn unsupported_feature_error(col: &FeatureColumn, algorithm: &str) -> Option<JobError> {
    let remedy = match &col.kind {
        FeatureColumnKind::Plain(FeatureType::Text) => "encode it with one_hot or hash, list it in columns.ignore, or drop it",
        FeatureColumnKind::Plain(FeatureType::Date | FeatureType::Timestamp) => {
            "extract features from it with date_parts, list it in columns.ignore, or drop it"
        }
        FeatureColumnKind::Plain(FeatureType::TextList) => {
            "encode it with multi_hot, hash or tf_idf, list it in columns.ignore, or drop it"
        }
        FeatureColumnKind::Plain(_) if col.categorical => {
            "its integers are category codes: encode it with one_hot or hash, or drop it"
        }
        FeatureColumnKind::Unsupported(_) => "list it in columns.ignore, or select its fields or elements in `prepare`",
        _ => return None,
    };
    let kind_name = if col.categorical { "categorical".to_string() } else { col.kind.name() };
    Some(
        JobError::at("features", format!("column `{}` is {kind_name}, which {algorithm} does not support", col.name))
            .hint(remedy),
    )
}

/// Returns a warning if a feature is valid but probably a mistake.
fn feature_warning(col: &FeatureColumn) -> Option<String> {
    let name = &col.name;
    match col.ty()? {
        // An `f64` holds 15 significant decimal digits.
        FeatureType::Decimal(digits, _) if digits > 15 => {
            Some(format!("column `{name}` is {}: as a feature it retains only 15 significant digits", col.kind.name()))
        }
        ty if ty.is_integer() && looks_like_id(name) => Some(format!(
            "feature `{name}` looks like an identifier; list it in columns.key, columns.ignore or columns.categorical if \
             it is one"
        )),
        _ => None,
    }
}

fn looks_like_id(name: &str) -> bool {
    let lower = name.to_lowercase();
    lower == "id" || lower.ends_with("_id") || lower.starts_with("id_") || name.ends_with("Id") || name.ends_with("ID")
}

/// Returns whether an algorithm supports string columns natively.
fn supports_string_features(algorithm: &str) -> bool {
    sheaf_learn::registry::learner(algorithm).is_ok_and(|entry| entry.accepts_categories)
}

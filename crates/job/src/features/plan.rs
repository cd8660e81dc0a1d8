//! Static validation and planning of feature steps.
//!
//! The planner applies the steps to the schema, resolves column patterns and collects all errors with their key paths,
//! without reading any rows.

use std::collections::BTreeMap;

use super::frame::{Col, Frame, Kind};
use super::step::Planned;
use super::steps::{self, one_hot};
use super::supervised::TargetType;
use super::types::Type;
use super::vectors::taken_apart;
use crate::{FeatureStep, Job, JobError, Param};

/// One planned part of a feature step, with the step's location in the job file.
#[derive(Debug, Clone)]
pub struct PlannedStep {
    /// ID of the step in the job.
    pub id: String,
    /// Key path in the job file, such as `features[2].one_hot`.
    pub place: String,
    /// The operations to apply or fit.
    pub what: Planned,
}

/// The validated feature pipeline, before fitting.
pub struct Plan {
    /// Columns that features can read, with the type they are read as.
    pub inputs: Vec<(String, Type)>,
    /// The steps in order.
    pub steps: Vec<PlannedStep>,
    /// The columns before the first step, with their roles.
    pub roles: Vec<Col>,
    /// The columns after the last step.
    pub frame: Frame,
    /// Warnings raised during planning.
    pub warnings: Vec<String>,
    /// A description of the last change to each column, by column name, for display in plans.
    pub notes: BTreeMap<String, String>,
    /// The target type that supervised steps use in a job without `train`. `None` if no step reads the target, or if
    /// the job trains a model.
    pub transform_target: Option<TargetType>,
}

impl Plan {
    /// Returns whether the column is passed to the learner as a native categorical feature.
    pub fn takes_categories(&self, column: &str) -> bool {
        let last = self.steps.iter().find(|step| step.id == CATEGORIES && step.place == CATEGORIES);
        last.is_some_and(|step| step.what.ops().iter().any(|op| op.writes().contains(&column)))
    }
}

/// The properties of a planned row-wise SQL expression.
pub struct Expression {
    /// Columns that it reads, in the order of first appearance.
    pub reads: Vec<String>,
    /// Names of the parameters that it uses.
    pub params: Vec<String>,
    /// Type of its values.
    pub ty: Type,
}

/// Plans SQL expressions. The trait keeps this crate independent of DataFusion.
pub trait Sql {
    /// Plans an expression over the given columns.
    ///
    /// # Errors
    /// Fails if the expression is invalid or not row-wise.
    fn plan(
        &self,
        path: &str,
        sql: &str,
        columns: &[(String, Type)],
        params: &BTreeMap<String, Param>,
    ) -> Result<Expression, JobError>;
}

/// The state of feature planning, which each step updates in turn.
pub struct Planner<'a> {
    /// The job.
    pub job: &'a Job,
    /// Plans expressions.
    pub sql: &'a dyn Sql,
    /// The schema at the current step.
    pub frame: Frame,
    /// Key path of the current step, such as `features[2].one_hot`.
    pub place: String,
    /// Errors found so far.
    pub errors: Vec<JobError>,
    warnings: Vec<String>,
    notes: BTreeMap<String, String>,
    /// Set when an error has left a column's type unknown. Follow-up errors are then suppressed.
    pub broken: bool,
    /// See [`FeaturePlan::transform_target`].
    pub(super) transform_target: Option<TargetType>,
}

/// Validates and plans a job's feature steps. `frame` is the schema before the first step, and `errors` are the errors
/// already found in it.
///
/// # Errors
/// Returns all errors, each with its key path in the job file.
pub fn plan(job: &Job, frame: Frame, errors: Vec<JobError>, sql: &dyn Sql) -> Result<Plan, Vec<JobError>> {
    let (inputs, roles) = (frame.inputs(), frame.cols.clone());
    let mut planner = Planner {
        job,
        sql,
        frame,
        place: String::new(),
        errors,
        warnings: Vec::new(),
        notes: BTreeMap::new(),
        broken: false,
        transform_target: None,
    };
    let mut steps = Vec::new();
    for (i, step) in job.features.iter().enumerate() {
        planner.step(i, step, &mut steps);
    }
    planner.vectors(&mut steps);
    planner.categories(&mut steps);
    planner.left_over();
    if !planner.errors.is_empty() {
        return Err(planner.errors);
    }
    Ok(Plan {
        inputs,
        steps,
        roles,
        frame: planner.frame,
        warnings: planner.warnings,
        notes: planner.notes,
        transform_target: planner.transform_target,
    })
}

impl Planner<'_> {
    fn step(&mut self, index: usize, step: &FeatureStep, out: &mut Vec<PlannedStep>) {
        self.place = format!("features[{index}].{}", step.name);
        let planned = match steps::STEPS.iter().find(|row| row.name == step.name) {
            Some(row) => (row.plan)(&step.args, self).map_err(|e| e.to_string()),
            None => Err(format!("unknown feature step `{}`", step.name)),
        };
        match planned {
            Ok(planned) => {
                let step = |what| PlannedStep { id: step.id.clone(), place: self.place.clone(), what };
                out.extend(planned.into_iter().map(step));
            }
            Err(message) => {
                self.errors.push(JobError::at(&self.place, message).hint("run `sheaf steps` to list the available steps"));
                self.broken = true;
            }
        }
    }

    /// Records an error at a key of the current step.
    pub fn error(&mut self, key: &str, message: impl Into<String>, hint: impl Into<String>) {
        self.errors.push(JobError::at(format!("{}.{key}", self.place), message).hint(hint));
    }

    /// Resolves patterns to numeric columns. Wildcards skip columns that are declared categorical.
    pub fn numbers(&mut self, columns: &[String]) -> Vec<String> {
        let wild = |c: &Col| c.ty().is_some_and(Type::is_number) && !c.categorical;
        self.select(columns, wild, |c| c.ty().is_some_and(Type::is_numeric_feature), "numeric columns", false)
    }

    /// Resolves patterns to categorical columns. Wildcards match strings, booleans and columns that are declared
    /// categorical. See [`FeaturePlanner::select`] for `allow_roles`.
    pub fn categories_of(&mut self, columns: &[String], roles: bool) -> Vec<String> {
        let wild = |c: &Col| c.categorical || matches!(c.ty(), Some(Type::Text | Type::Bool));
        self.select(columns, wild, |c| c.ty().is_some_and(Type::is_category), "string, boolean, integer or date columns", roles)
    }

    /// Resolves patterns to column names. Wildcards match the features that satisfy `matches_wildcard`, and every
    /// selected column must satisfy `is_supported`, which `expected` describes for error messages.
    ///
    /// `allow_roles` permits role columns other than the target, for steps that only read their input.
    pub fn select(
        &mut self,
        patterns: &[String],
        wild: impl Fn(&Col) -> bool,
        fits: impl Fn(&Col) -> bool + Copy,
        takes: &str,
        roles: bool,
    ) -> Vec<String> {
        let path = format!("{}.columns", self.place);
        let mut selected = self.frame.select(&path, patterns, wild, takes);
        if !self.broken {
            self.errors.append(&mut selected.errors);
        }
        selected.picked.retain(|name| self.check(&path, name, fits, takes, roles));
        selected.picked
    }

    /// Returns whether a column exists and is valid input for the step. Records an error otherwise.
    pub fn check(&mut self, path: &str, name: &str, fits: impl Fn(&Col) -> bool, takes: &str, roles: bool) -> bool {
        let Some(col) = self.frame.get(name) else {
            if !self.broken {
                self.errors.push(self.frame.unknown(path, name));
            }
            return false;
        };
        let error = match &col.role {
            Some(role) if !roles || role == "target" => {
                let message = format!("column `{name}` has the role {role} and cannot be used as a feature");
                let hint = "list only feature columns, or derive a new column from it in a sql step";
                Some(JobError::at(path, message).hint(hint))
            }
            _ if fits(col) => None,
            _ => {
                let message = format!("column `{name}` is {}, but this step requires {takes}", col.kind.name());
                Some(JobError::at(path, message).hint("remove it from the step, or cast it in an earlier sql step"))
            }
        };
        let fine = error.is_none();
        self.errors.extend(error);
        fine
    }

    /// Adds a new output column. Records an error if the name is taken.
    pub fn add(&mut self, col: Col) {
        if self.frame.get(&col.name).is_some() {
            let error = JobError::at(&self.place, format!("output column `{}` already exists", col.name));
            self.errors.push(error.hint("rename or drop the existing column first"));
        } else {
            self.frame.put(col);
        }
    }

    /// Records that a column is transformed in place into `kind`, and marks it as a feature.
    pub fn replace(&mut self, name: &str, kind: Kind) {
        if let Some(col) = self.frame.get_mut(name) {
            col.kind = kind;
            col.feature = true;
        }
    }

    /// Like [`Self::replace`], but also clears the column's `categorical` flag, because the categories are now encoded.
    pub fn encode(&mut self, name: &str, kind: Kind) {
        self.replace(name, kind);
        if let Some(col) = self.frame.get_mut(name) {
            col.categorical = false;
        }
    }

    /// Removes a step's input column from the feature set. Later steps can still read it.
    pub fn consume(&mut self, name: &str) {
        if let Some(col) = self.frame.get_mut(name)
            && col.role.is_none()
        {
            col.feature = false;
            self.note(name, format!("read by {}", self.place));
        }
    }

    /// Records the latest change to a column, for display in plans.
    pub fn note(&mut self, name: &str, words: String) {
        self.notes.insert(name.to_string(), words);
    }

    /// Expands each remaining vector feature into one column per element.
    fn vectors(&mut self, out: &mut Vec<PlannedStep>) {
        let left = self.frame.features().filter(|col| col.ty() == Some(Type::Vector)).map(|col| col.name.clone());
        for column in left.collect::<Vec<_>>() {
            let step = |what| PlannedStep { id: VECTORS.into(), place: VECTORS.into(), what };
            out.extend(taken_apart(&column).map(step));
        }
    }

    /// Encodes the remaining string and categorical features as category indices, if the learner supports categorical
    /// features natively.
    fn categories(&mut self, out: &mut Vec<PlannedStep>) {
        let taken = self.job.train.as_ref().is_some_and(|train| takes_text(&train.algorithm));
        let left = |c: &&Col| c.categorical || c.ty() == Some(Type::Text);
        let columns: Vec<String> = self.frame.features().filter(left).map(|c| c.name.clone()).collect();
        if !taken || columns.is_empty() {
            return;
        }
        for name in &columns {
            self.encode(name, Kind::Slots);
        }
        out.push(PlannedStep { id: CATEGORIES.into(), place: CATEGORIES.into(), what: one_hot::as_learnt(CATEGORIES, columns) });
    }

    /// Records errors for features that the learner cannot use, and warnings for suspicious ones.
    fn left_over(&mut self) {
        let Some(train) = &self.job.train else { return };
        if self.broken {
            return;
        }
        let mut errors = Vec::new();
        for col in self.frame.features() {
            errors.extend(unfit(col, &train.algorithm));
            self.warnings.extend(suspect(col));
        }
        if self.frame.features().next().is_none() && self.errors.is_empty() {
            let error = JobError::at("features", "no feature column is left");
            errors.push(error.hint("columns with a role are never features; remove one from `columns.ignore` or `columns.key`, and encode free text with tf_idf"));
        }
        self.errors.append(&mut errors);
    }
}

/// ID and path of the implicit step that encodes native categorical features.
const CATEGORIES: &str = "categories";

/// ID and path of the implicit step that expands vectors.
const VECTORS: &str = "vectors";

/// Returns an error if a column cannot be used as a feature.
fn unfit(col: &Col, algorithm: &str) -> Option<JobError> {
    let remedy = match &col.kind {
        Kind::Plain(Type::Text) => "encode it with one_hot or hash, list it in columns.ignore, or drop it",
        Kind::Plain(Type::Date | Type::Timestamp) => "extract features from it with date_parts, list it in columns.ignore, or drop it",
        Kind::Plain(_) if col.categorical => "its integers are category codes: encode it with one_hot or hash, or drop it",
        Kind::Other(_) => "list it in columns.ignore, or cast it in `prepare`",
        _ => return None,
    };
    let what = if col.categorical { "categorical".to_string() } else { col.kind.name() };
    Some(JobError::at("features", format!("column `{}` is {what}, which {algorithm} does not support", col.name)).hint(remedy))
}

/// Returns a warning if a feature is valid but probably a mistake.
fn suspect(col: &Col) -> Option<String> {
    let name = &col.name;
    match col.ty()? {
        Type::Decimal(digits, _) if digits > 15 => {
            Some(format!("column `{name}` is {}: as a feature it retains only 15 significant digits", col.kind.name()))
        }
        ty if ty.is_integer() && looks_like_id(name) => Some(format!(
            "feature `{name}` looks like an identifier; list it in columns.key, columns.ignore or columns.categorical if it is one"
        )),
        _ => None,
    }
}

fn looks_like_id(name: &str) -> bool {
    let lower = name.to_lowercase();
    lower == "id" || lower.ends_with("_id") || lower.starts_with("id_") || name.ends_with("Id") || name.ends_with("ID")
}

/// Returns whether an algorithm supports string columns natively.
fn takes_text(algorithm: &str) -> bool {
    sheaf_learn::registry::learner(algorithm).is_ok_and(|entry| entry.takes_text)
}

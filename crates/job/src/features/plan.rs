//! Static validation of the feature steps: walks them over the columns' names and types, resolves patterns, and collects
//! every error with its place, before a single row is read.

use std::collections::BTreeMap;

use super::frame::{Col, Frame, Kind};
use super::step::Planned;
use super::steps::{self, one_hot};
use super::supervised::TargetType;
use super::types::Type;
use super::vectors::taken_apart;
use crate::{FeatureStep, Job, JobError, Param};

/// Part of a step, with where it stands.
#[derive(Debug, Clone)]
pub struct PlannedStep {
    /// Id of the step in the job.
    pub id: String,
    /// Place in the job file: `features[2].one_hot`.
    pub place: String,
    /// What it does.
    pub what: Planned,
}

/// All steps, validated.
pub struct Plan {
    /// Columns that features can read, with the type they are read as.
    pub inputs: Vec<(String, Type)>,
    /// The steps in order.
    pub steps: Vec<PlannedStep>,
    /// The columns before the first step, with their roles.
    pub roles: Vec<Col>,
    /// The columns after the last step.
    pub frame: Frame,
    /// What works but deserves a look.
    pub warnings: Vec<String>,
    /// Last thing that happened to a column, for plans: name → words.
    pub notes: BTreeMap<String, String>,
    /// How the steps of a job without `train` read the target; `None` if no step reads it, or if the job trains.
    pub transform_target: Option<TargetType>,
}

impl Plan {
    /// Whether the learner takes the column as it is, as a category.
    pub fn takes_categories(&self, column: &str) -> bool {
        let last = self.steps.iter().find(|step| step.id == CATEGORIES && step.place == CATEGORIES);
        last.is_some_and(|step| step.what.ops().iter().any(|op| op.writes().contains(&column)))
    }
}

/// A row-wise SQL expression as planned.
pub struct Expression {
    /// Columns that it reads, in the order of first appearance.
    pub reads: Vec<String>,
    /// Names of the parameters that it uses.
    pub params: Vec<String>,
    /// Type of its values.
    pub ty: Type,
}

/// Whoever understands SQL.
pub trait Sql {
    /// Plans an expression over columns that can be read.
    ///
    /// # Errors
    /// It is not row-wise, or cannot be planned.
    fn plan(
        &self,
        path: &str,
        sql: &str,
        columns: &[(String, Type)],
        params: &BTreeMap<String, Param>,
    ) -> Result<Expression, JobError>;
}

/// Where the walk stands.
pub struct Planner<'a> {
    /// The job.
    pub job: &'a Job,
    /// Plans expressions.
    pub sql: &'a dyn Sql,
    /// The columns here.
    pub frame: Frame,
    /// Place of the step: `features[2].one_hot`.
    pub place: String,
    /// What is wrong so far.
    pub errors: Vec<JobError>,
    warnings: Vec<String>,
    notes: BTreeMap<String, String>,
    /// A column's type is unknown after an error: errors that would follow from it are not shown.
    pub broken: bool,
    /// See [`Plan::transform_target`].
    pub(super) transform_target: Option<TargetType>,
}

/// Validates the steps of a job over the columns before the first one; `errors` are those that were found in them.
///
/// # Errors
/// Every error, with its place in the job file.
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
            None => Err(format!("`{}` is not a step", step.name)),
        };
        match planned {
            Ok(planned) => {
                let step = |what| PlannedStep { id: step.id.clone(), place: self.place.clone(), what };
                out.extend(planned.into_iter().map(step));
            }
            Err(message) => {
                self.errors.push(JobError::at(&self.place, message).hint("`sheaf steps` shows what there is"));
                self.broken = true;
            }
        }
    }

    /// Notes an error at a key of the step.
    pub fn error(&mut self, key: &str, message: impl Into<String>, hint: impl Into<String>) {
        self.errors.push(JobError::at(format!("{}.{key}", self.place), message).hint(hint));
    }

    /// Names of numeric columns; `*` leaves out declared codes.
    pub fn numbers(&mut self, columns: &[String]) -> Vec<String> {
        let wild = |c: &Col| c.ty().is_some_and(Type::is_number) && !c.categorical;
        self.select(columns, wild, |c| c.ty().is_some_and(Type::is_numeric_feature), "numeric columns", false)
    }

    /// Names of columns of categories; `*` takes text, booleans and declared codes. `roles` as in [`Planner::select`].
    pub fn categories_of(&mut self, columns: &[String], roles: bool) -> Vec<String> {
        let wild = |c: &Col| c.categorical || matches!(c.ty(), Some(Type::Text | Type::Bool));
        self.select(columns, wild, |c| c.ty().is_some_and(Type::is_category), "text, bool, integer and date columns", roles)
    }

    /// Resolves patterns: wildcards take features for which `wild` holds, names must pass `fits`.
    /// `roles`: whether role columns other than the target may be named (the step only reads them).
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

    /// Whether a named column is there and fits; the error is noted.
    pub fn check(&mut self, path: &str, name: &str, fits: impl Fn(&Col) -> bool, takes: &str, roles: bool) -> bool {
        let Some(col) = self.frame.get(name) else {
            if !self.broken {
                self.errors.push(self.frame.unknown(path, name));
            }
            return false;
        };
        let error = match &col.role {
            Some(role) if !roles || role == "target" => {
                let message = format!("column `{name}` has the role {role} and is no feature");
                let hint = "a role column is never a feature; name feature columns only, or make a new column in a sql step";
                Some(JobError::at(path, message).hint(hint))
            }
            _ if fits(col) => None,
            _ => {
                let message = format!("column `{name}` is {}; this takes {takes}", col.kind.name());
                Some(JobError::at(path, message).hint("leave it out, or cast it in a sql step before"))
            }
        };
        let fine = error.is_none();
        self.errors.extend(error);
        fine
    }

    /// Adds a column that a step makes beside the old ones.
    pub fn add(&mut self, col: Col) {
        if self.frame.get(&col.name).is_some() {
            let error = JobError::at(&self.place, format!("the step makes `{}`, but such a column is already there", col.name));
            self.errors.push(error.hint("rename or drop the old one first"));
        } else {
            self.frame.put(col);
        }
    }

    /// A column changed in place: it is a feature (again) and holds `kind`.
    pub fn replace(&mut self, name: &str, kind: Kind) {
        if let Some(col) = self.frame.get_mut(name) {
            col.kind = kind;
            col.feature = true;
        }
    }

    /// The same of a column that held categories, whose codes are codes no more.
    pub fn encode(&mut self, name: &str, kind: Kind) {
        self.replace(name, kind);
        if let Some(col) = self.frame.get_mut(name) {
            col.categorical = false;
        }
    }

    /// A column that was made into others: no feature any more, but steps can still read it.
    pub fn consume(&mut self, name: &str) {
        if let Some(col) = self.frame.get_mut(name)
            && col.role.is_none()
        {
            col.feature = false;
            self.note(name, format!("read by {}", self.place));
        }
    }

    /// Notes what happened to a column last.
    pub fn note(&mut self, name: &str, words: String) {
        self.notes.insert(name.to_string(), words);
    }

    /// Vectors that are left become their numbers.
    fn vectors(&mut self, out: &mut Vec<PlannedStep>) {
        let left = self.frame.features().filter(|col| col.ty() == Some(Type::Vector)).map(|col| col.name.clone());
        for column in left.collect::<Vec<_>>() {
            let step = |what| PlannedStep { id: VECTORS.into(), place: VECTORS.into(), what };
            out.extend(taken_apart(&column).map(step));
        }
    }

    /// Text and declared codes that are left become indices of their values, for a learner that takes them so.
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

    /// What no learner can take must not be left among the features.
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

/// Id and place of the step that no job names: categories as the learner takes them.
const CATEGORIES: &str = "categories";

/// The same of vectors.
const VECTORS: &str = "vectors";

/// Why a column cannot stay a feature.
fn unfit(col: &Col, algorithm: &str) -> Option<JobError> {
    let remedy = match &col.kind {
        Kind::Plain(Type::Text) => "encode it with one_hot or hash, list it in columns.ignore, or drop it",
        Kind::Plain(Type::Date | Type::Timestamp) => "take it apart with date_parts, list it in columns.ignore, or drop it",
        Kind::Plain(_) if col.categorical => "its integers are codes: encode it with one_hot or hash, or drop it",
        Kind::Other(_) => "list it in columns.ignore, or cast it in `prepare`",
        _ => return None,
    };
    let what = if col.categorical { "categorical".to_string() } else { col.kind.name() };
    Some(JobError::at("features", format!("column `{}` is {what}, which {algorithm} cannot take", col.name)).hint(remedy))
}

/// Columns that work but are likely a slip.
fn suspect(col: &Col) -> Option<String> {
    let name = &col.name;
    match col.ty()? {
        Type::Decimal(digits, _) if digits > 15 => {
            Some(format!("column `{name}` is {}: digits beyond the fifteenth are lost as a feature", col.kind.name()))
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

/// Whether an algorithm can learn from text columns as they are.
fn takes_text(algorithm: &str) -> bool {
    sheaf_learn::registry::learner(algorithm).is_ok_and(|entry| entry.takes_text)
}

//! Static validation and planning of feature steps.
//!
//! The planner applies the steps to the schema, resolves column patterns and collects all errors with their key paths,
//! without reading any rows.

use std::collections::BTreeMap;

use sheaf_errors::JobError;
use sheaf_model_spec::user_code::{RawColumn, RawNumberType, list_raw_columns};
use sheaf_table_spec::feature_type::FeatureType;

use super::planner::{FeaturePlanner, SqlExpressionPlanner, TargetType};
use super::schema::{FeatureColumn, FeatureColumnKind, FeatureSchema};
use super::step::StepAction;
use super::steps::{self, one_hot};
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
    /// The columns that the learner receives without encoding, before the features.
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
    planner.hide_raw_numbers();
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

    /// Keeps the wildcards of steps from selecting the numbers and targets that the learner's own code reads.
    fn hide_raw_numbers(&mut self) {
        let job = self.job;
        for raw in job.train.iter().flat_map(|train| list_raw_columns(&train.params)) {
            if let Some(column) = self.schema.get_mut(&raw.name).filter(|_| raw.number_type.is_some() || raw.is_target) {
                column.feature = false;
            }
        }
    }

    /// Validates the columns that the learner's own code reads, and removes them from the feature set.
    fn take_raw_columns(&mut self) -> Vec<String> {
        let job = self.job;
        let mut names = Vec::new();
        for raw in job.train.iter().flat_map(|train| list_raw_columns(&train.params)) {
            let path = format!("train.{}", raw.parameter());
            let expected = describe_raw_types(&raw);
            let has_type = |column: &FeatureColumn| column.ty().is_some_and(|ty| accepts_raw_type(&raw, ty));
            if self.validate_column(&path, &raw.name, has_type, expected, /* allow_roles */ true) && !names.contains(&raw.name) {
                self.step_path = path;
                self.consume(&raw.name);
                names.push(raw.name);
            }
        }
        let conflicts = [
            ("evaluate.explain", job.evaluate.explain.is_some()),
            ("write.features", job.write.features.is_some()),
            ("tune.stack", job.stacks()),
        ];
        for (path, _) in conflicts.into_iter().filter(|(_, is_set)| *is_set && !names.is_empty()) {
            let error = JobError::at(path, format!("`{path}` does not support `{}`, which the module reads unencoded", names[0]));
            self.errors.push(error.hint("remove it, or encode the column with a step such as embed_text or embed_image instead"));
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
            action: one_hot::plan_native_categories(self.job, CATEGORIES_STEP, columns),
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

fn accepts_raw_type(column: &RawColumn, ty: FeatureType) -> bool {
    match column.number_type {
        Some(RawNumberType::Int64) => ty.is_integer() || matches!(ty, FeatureType::Bool | FeatureType::Vector),
        Some(RawNumberType::Float32) => ty.is_numeric_feature() || ty == FeatureType::Vector,
        None if column.is_text => matches!(ty, FeatureType::Text | FeatureType::TextList),
        None => ty == FeatureType::Binary,
    }
}

fn describe_raw_types(column: &RawColumn) -> &'static str {
    match column.number_type {
        Some(RawNumberType::Int64) => "integers or lists of integers",
        Some(RawNumberType::Float32) => "numbers or lists of numbers; list strings in `text_columns`",
        None if column.is_text => "text columns",
        None => "binary columns",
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

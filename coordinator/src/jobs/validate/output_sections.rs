//! Validation of the job file's `write` and `predict` sections: outputs must be writable, and the rows to score must
//! have the model's input columns.

use std::collections::HashSet;

use sheaf_cluster_requests::job_request::{locate_predict_error, predict_request_for_section, section_target};
use sheaf_data_features::pipeline::{ColumnUse, PipelineFitter};
use sheaf_data_features::plan::plan;
use sheaf_data_features::score::set_scoring_input;
use sheaf_data_formats::read_options;
use sheaf_data_shards::descriptor::table_read_options;
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::suggest::suggest_name;
use sheaf_errors::{ExecutionError, JobError};
use sheaf_job_spec::{Job, PredictSection};
use sheaf_model_registry::models::ModelId;
use sheaf_sql_planner::execution_context::ExecutionContext;
use sheaf_sql_planner::predicate;
use sheaf_table_spec::LabelUse;

/// Returns an error for each output directory that the job may not write or replace.
pub async fn check_output_directories(stores: &StoreRegistry, job: &Job) -> Vec<JobError> {
    let mut errors = Vec::new();
    for (section, path) in [("predict", "predict.to"), ("prepared", "write.prepared"), ("features", "write.features")] {
        let Some(target) = section_target(job, section) else { continue };
        if let Err(failure) = target.check(stores).await {
            errors.push(match failure.errors.into_iter().next() {
                Some(error) => JobError { path: path.to_owned(), ..error },
                None => JobError::at(path, failure.message),
            });
        }
    }
    errors
}

/// Plans the rows that the `predict` section of a training job scores, with the read options of `training_plan`.
///
/// Fails if they lack a column that the model reads.
pub async fn plan_scoring_after_training(
    execution: &ExecutionContext,
    job: &Job,
    section: &PredictSection,
    training_plan: &DatasetPlan,
    columns: &[ColumnUse],
    now_ns: i64,
) -> Result<DatasetPlan, ExecutionError> {
    let job = &scoring_job(job, training_plan);
    let scoring_plan = plan_rows_to_score(execution, job, section, now_ns).await?;
    let features = columns.iter().filter(|c| c.used && is_feature(c));
    let input_columns: Vec<&str> = features.map(|c| c.name.as_str()).collect();
    let (input_columns, key) = match section.details.query {
        Some(query) => (Vec::from_iter(job.columns.recommender_column(query.input_side()).map(String::as_str)), &[][..]),
        None => (input_columns, &job.columns.key[..]),
    };
    check_scoring_columns(&scoring_plan, &input_columns, key, section).map_err(ExecutionError::job)?;
    Ok(scoring_plan)
}

/// Returns a copy of a training job that is adapted for its `predict` section, so that the tables to score are read
/// with the same options as those of `training_plan`.
///
/// The section is planned before and after training, and both plans must agree. The feature columns are therefore taken
/// from the job, not from the fitted model.
pub fn scoring_job(job: &Job, training_plan: &DatasetPlan) -> Job {
    let table_options = table_read_options(&job.tables, &training_plan.with_all_tables().dataset);
    let feature_names: HashSet<String> = match PipelineFitter::new(job, &training_plan.schema) {
        Ok(fitter) => fitter
            .column_uses()
            .into_iter()
            .filter(|column| column.used && is_feature(column))
            .map(|column| column.name)
            .collect(),
        // A warm start takes its feature steps from the earlier model, so the job's own steps may not match the
        // columns. Treat every column except the target as a feature.
        Err(_) => training_plan
            .dataset
            .columns
            .iter()
            .map(|column| column.name.clone())
            .filter(|name| Some(name) != job.columns.target.as_ref())
            .collect(),
    };
    let features = training_plan.dataset.columns.iter().filter(|column| feature_names.contains(&column.name));
    // Each feature is a pair of column name and type name.
    let features: Vec<(String, String)> = features.map(|column| (column.name.clone(), column.kind.clone())).collect();
    let mut job = job.clone();
    read_options::apply_training_read_options(&mut job.tables, &table_options);
    set_scoring_input(&mut job, &table_options, &features, LabelUse::Optional);
    job
}

/// The column roles that are not model inputs.
const NON_FEATURE_ROLES: [&str; 4] = ["target", "weight", "split", "key"];

/// Returns whether a used column is a model input, which scoring needs too.
pub fn is_feature(column: &ColumnUse) -> bool {
    // A column can have several roles, which `role` lists with commas.
    let roles = || column.role.split(", ");
    roles().any(|role| matches!(role, "user" | "item")) || roles().all(|role| !NON_FEATURE_ROLES.contains(&role))
}

/// Plans the dataset of the rows that the `predict` section scores.
pub async fn plan_rows_to_score(
    execution: &ExecutionContext,
    job: &Job,
    section: &PredictSection,
    now_ns: i64,
) -> Result<DatasetPlan, ExecutionError> {
    if let Some(condition) = &section.filter {
        predicate::check(condition, "predict.where")?;
    }
    // The rows do not depend on the model, so a placeholder is sufficient.
    let request = predict_request_for_section(job, section, ModelId::default())?;
    plan(&request.job, execution, now_ns).await.map_err(|error| match error {
        DataError::Job(error) => locate_predict_error(section, error).into(),
        other => ExecutionError::from(other).context("predict"),
    })
}

/// Checks that the rows have the model's input columns, the key columns and the columns in `keep`.
fn check_scoring_columns(
    scoring_plan: &DatasetPlan,
    input_columns: &[&str],
    key: &[String],
    section: &PredictSection,
) -> Result<(), Vec<JobError>> {
    let names: Vec<&str> = scoring_plan.dataset.columns.iter().map(|c| c.name.as_str()).collect();
    let source_path = if section.from.is_some() { "predict.from" } else { "predict" };
    // Each required column is `(job-file path, column name, reason why it is required)`.
    let input_columns = input_columns.iter().map(|name| (source_path, *name, format!("the model reads column `{name}`")));
    let key_columns = key.iter().map(|name| (source_path, name.as_str(), format!("the key includes column `{name}`")));
    let keep = section.keep.iter().map(|name| ("predict.keep", name.as_str(), format!("`keep` lists column `{name}`")));
    let mut errors = Vec::new();
    for (path, name, requirement) in input_columns.chain(key_columns).chain(keep).filter(|(_, name, _)| !names.contains(name)) {
        let error = JobError::at(path, format!("{requirement}, which is missing from the rows to score"));
        errors.push(error.hint(suggest_name(name, names.iter().copied(), "available columns:")));
    }
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}

//! Training data profile: statistics of the training columns and of the model's predictions.
//!
//! The profile is computed in passes that the job makes anyway, and is stored with the model as the reference for drift
//! detection.

use std::collections::HashMap;

use serde_json::json;
use sheaf_dataflow::artifact::ModelArtifact;
use sheaf_dataflow::encoding::EncodingSpec;
use sheaf_dataflow::pipeline::FitRequest;
use sheaf_dataflow::training_profile;
use sheaf_dataset::Dataset;
use sheaf_dataset::plan::DatasetPlan;
use sheaf_errors::ExecutionError;
use sheaf_job::Job;
use sheaf_learn_core::program::ProgramSpec;
use sheaf_proto::v1;
use sheaf_proto::v1::watch_job_response::Event as WatchEvent;
use sheaf_registry::profile::TrainingProfile;
use sheaf_statistics::profile::{ColumnProfile, ProfileOutput, ProfileSampler};

use super::{JobDriver, phases};

/// Profiles the prepared columns.
pub async fn profile_columns(
    driver: &mut JobDriver,
    job: &Job,
    dataset_plan: &DatasetPlan,
    dataset: &Dataset,
) -> Result<ProfileOutput, ExecutionError> {
    if let Some(profile) = driver.enter_phase("profile", "").await? {
        return Ok(profile);
    }
    let request = training_profile::request(job, &dataset_plan.schema, dataset.rows());
    let (value, _) = phases::run_algorithm(driver, dataset, request, /* use_checkpoints */ false).await?;
    let mut profile: ProfileOutput =
        serde_json::from_value(value).map_err(|e| ExecutionError::internal(format!("read the profile: {e}")))?;
    let data_types: HashMap<&String, &String> =
        dataset_plan.dataset.columns.iter().map(|column| (&column.name, &column.kind)).collect();
    profile.columns.retain(|column| data_types.contains_key(&column.name) || !column.name.is_empty());
    for column in &mut profile.columns {
        column.data_type = data_types.get(&column.name).map(|data_type| (*data_type).clone()).unwrap_or_default();
    }
    driver.finish_phase(&profile).await?;
    Ok(profile)
}

/// The maximum number of point-in-time feature columns listed in the note about missing values.
const MAX_LISTED_COLUMNS: usize = 5;

/// Reports point-in-time (`history`) features with missing values, which occur when, for example, a customer is new.
pub fn report_missing_history(driver: &JobDriver, job: &Job, profile: &ProfileOutput) {
    let history_columns: Vec<&String> = job.tables.iter().flat_map(|table| &table.generated_columns).collect();
    let mut incomplete_columns: Vec<&ColumnProfile> =
        profile.columns.iter().filter(|c| c.missing > 0 && history_columns.contains(&&c.name)).collect();
    incomplete_columns.sort_by(|a, b| b.missing.cmp(&a.missing).then(a.name.cmp(&b.name)));
    if incomplete_columns.is_empty() {
        return;
    }
    let describe_missing = |column: &&ColumnProfile| {
        let percent = 100.0 * column.missing as f64 / column.rows.max(1) as f64;
        format!("{} in {percent:.1} % of the rows", column.name)
    };
    let mut text = format!(
        "missing history values: {}",
        incomplete_columns.iter().take(MAX_LISTED_COLUMNS).map(describe_missing).collect::<Vec<_>>().join(", ")
    );
    if incomplete_columns.len() > MAX_LISTED_COLUMNS {
        text.push_str(&format!(", and {} more columns", incomplete_columns.len() - MAX_LISTED_COLUMNS));
    }
    driver.emit(WatchEvent::Note(v1::Note { text }));
}

/// Returns the sample of training rows whose predictions are profiled.
pub fn prediction_sample(job: &Job, dataset: &Dataset) -> ProfileSampler {
    training_profile::sample_spec(job, dataset.rows())
}

/// Stores the training profile of a model and returns its document hash. Computes the predictions if evaluation has not
/// already done so.
pub async fn store_training_profile(
    driver: &mut JobDriver,
    job: &Job,
    artifact: &ModelArtifact,
    dataset: &Dataset,
    columns: Vec<ColumnProfile>,
    predictions: Option<Vec<ColumnProfile>>,
) -> Result<String, ExecutionError> {
    let predictions = match predictions {
        Some(predictions) => predictions,
        None => profile_predictions(driver, job, artifact, dataset).await?,
    };
    driver.context.documents.put(&TrainingProfile::new(columns, predictions)).await
}

async fn profile_predictions(
    driver: &mut JobDriver,
    job: &Job,
    artifact: &ModelArtifact,
    dataset: &Dataset,
) -> Result<Vec<ColumnProfile>, ExecutionError> {
    // The `draw` parameter selects the sample of rows to score.
    let params = json!({"model": artifact.model, "draw": prediction_sample(job, dataset)});
    let program = ProgramSpec { name: "predictions".into(), params, schema: artifact.pipeline.schema.clone() };
    let request = FitRequest { label: "predictions".into(), encoding: EncodingSpec::features(job, &artifact.pipeline), program };
    let (value, _) = phases::run_algorithm(driver, dataset, request, /* use_checkpoints */ false).await?;
    serde_json::from_value(value).map_err(|e| ExecutionError::internal(format!("read the predictions: {e}")))
}

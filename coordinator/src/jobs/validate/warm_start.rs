//! Warm start validation, for a job that continues training from an earlier model (`train.warm_start`).
//!
//! The model is resolved once. Its features, columns and classes are reused unchanged, and any setting that would
//! change them is rejected before the job runs.

use sheaf_data_features::encoding::EncodingSpec;
use sheaf_data_features::pipeline::PipelineFitter;
use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_data_features::plan::plan;
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_data_storage::error::DataError;
use sheaf_errors::{ExecutionError, JobError, LearnError};
use sheaf_job_spec::{Job, TrainSpec};
use sheaf_learn::algorithms::gradient_boosting::check_same_objective;
use sheaf_learn::model::Model;
use sheaf_model_registry::models::{ModelId, ModelRecord, RegistryError};

use super::existing_model::describe_column_use;
use super::{
    ValidatedJobPlan, ValidationSources, check_features, describe_plan, output_sections, static_errors, validate_data_checks,
};

/// The path of the warm-start model in the job file.
const ERROR_PATH: &str = "train.warm_start";

/// Plans a job that continues from the model that `reference` names, or from `pinned_model` if it was already resolved.
pub async fn plan_with_warm_start(
    sources: &ValidationSources<'_>,
    job: &Job,
    reference: &str,
    pinned_model: Option<ModelId>,
    now_ns: i64,
) -> Result<ValidatedJobPlan, ExecutionError> {
    let mut errors = static_errors(job);
    errors.extend(output_sections::check_output_directories(&sources.execution.stores, job).await);
    let to_resolve = pinned_model.as_ref().map_or_else(|| reference.to_owned(), ModelId::pinned_reference);
    let record = match sources.registry.resolve(&to_resolve).await {
        Ok(record) => record,
        Err(RegistryError::Store(store_error)) => return Err(store_error),
        Err(other) => {
            errors.push(JobError::at(ERROR_PATH, other.to_string()));
            return Err(ExecutionError::job(errors));
        }
    };
    let artifact = ModelArtifact::load(sources.documents, &record.artifact, &record.sha256).await?;
    errors.extend(job.train.iter().flat_map(|train| check_learner(train, &record, &artifact, reference)));
    errors.extend(check_columns(job, &record, &artifact, reference));
    let dataset_plan = match plan(job, sources.execution, now_ns).await {
        Ok(dataset_plan) => dataset_plan,
        Err(DataError::Job(error)) => {
            errors.insert(0, error);
            return Err(ExecutionError::job(errors));
        }
        Err(other) => return Err(other.into()),
    };
    errors.extend(validate_data_checks(sources.execution, job, &dataset_plan, now_ns).await?);
    match PipelineFitter::with_fitted_pipeline(job, &dataset_plan.schema, &artifact.pipeline) {
        Ok(fitter) => errors.extend(check_features(job, &fitter)),
        Err(feature_errors) => errors.extend(feature_errors),
    }
    if errors.is_empty() {
        errors.extend(check_input_columns(sources, job, &artifact, &dataset_plan, now_ns).err());
    }
    if !errors.is_empty() {
        return Err(ExecutionError::job(errors));
    }
    super::evaluation::check(sources, job, artifact.model.task(), &dataset_plan).await?;
    let columns = describe_column_use(&artifact, &dataset_plan);
    let scoring_plan = match &job.predict {
        Some(section) => Some(
            output_sections::plan_scoring_after_training(sources.execution, job, section, &dataset_plan, &columns, now_ns)
                .await?,
        ),
        None => None,
    };
    let plan = describe_plan(job, &dataset_plan, columns, scoring_plan);
    Ok(ValidatedJobPlan {
        warm_start_model: Some(ModelId::from_record(reference, &record)),
        dataset_plan: Some(dataset_plan),
        ..plan
    })
}

/// Returns an error unless the job's learner and parameters can continue the earlier model.
fn check_learner(train: &TrainSpec, record: &ModelRecord, artifact: &ModelArtifact, reference: &str) -> Option<JobError> {
    let previous_train = record.job.train.as_ref();
    let algorithm = previous_train.map_or("no algorithm", |previous_train| previous_train.algorithm.as_str());
    if algorithm != train.algorithm || !matches!(artifact.model.base_model(), Model::Trees(_)) {
        let message = format!("{reference} was trained with `{algorithm}`, so `{}` cannot continue from it", train.algorithm);
        return Some(JobError::at(ERROR_PATH, message).hint("use a model of the same algorithm, or remove `warm_start`"));
    }
    match check_same_objective(&train.params, &previous_train?.params) {
        Ok(()) => None,
        Err(LearnError::Param { message, .. }) => Some(JobError::at(ERROR_PATH, format!("{reference}: {message}"))),
        Err(other) => Some(JobError::at(ERROR_PATH, format!("{reference}: {other}"))),
    }
}

/// Returns an error for each column role or feature setting that differs from the earlier model.
fn check_columns(job: &Job, record: &ModelRecord, artifact: &ModelArtifact, reference: &str) -> Vec<JobError> {
    let (current, previous) = (&job.columns, &record.job.columns);
    let target = artifact.pipeline.target.as_ref().map(|target| &target.column);
    let mut errors = Vec::new();
    let mut reject = |path: &str, message: String| errors.push(JobError::at(path, message));
    if current.target.is_some() && current.target.as_ref() != target {
        let (current, target) = (current.target.as_deref().unwrap_or_default(), target.map_or("nothing", String::as_str));
        reject(
            "columns.target",
            format!("the target is `{current}`, but that of {reference} is `{target}`; it must stay the same"),
        );
    }
    if current.offset != artifact.pipeline.offset {
        let describe_offset = |offset: &Option<String>| {
            offset.as_ref().map_or_else(|| "none".to_owned(), |describe_offset| format!("`{describe_offset}`"))
        };
        let (current, offset) = (describe_offset(&current.offset), describe_offset(&artifact.pipeline.offset));
        reject("columns.offset", format!("the offset is {current}, but that of {reference} is {offset}; it must stay the same"));
    }
    if current.target_transform != artifact.model.target_transform() {
        let [current, previous_transform] =
            [current.target_transform, artifact.model.target_transform()].map(|t| t.map_or("none", |t| t.name()));
        let message =
            format!("the target transform is {current}, but that of {reference} is {previous_transform}; it must stay the same");
        reject("columns.target_transform", message);
    }
    // Unchanged settings may be repeated, so that the model's original job file can be rerun with `warm_start`.
    let changed = [
        ("features", job.all_steps().next().is_some() && job.all_steps().ne(record.job.all_steps())),
        ("columns.positive", current.positive.is_some() && current.positive != previous.positive),
        ("columns.categorical", !current.categorical.is_empty() && current.categorical != previous.categorical),
        ("columns.ignore", !current.ignore.is_empty() && current.ignore != previous.ignore),
    ];
    for (path, _) in changed.into_iter().filter(|(_, changed)| *changed) {
        reject(
            path,
            format!(
                "`{path}` differs from that of {reference}; remove it, because a warm start uses the earlier model's setting"
            ),
        );
    }
    errors
}

/// Checks that the prepared rows have the source columns of the model's features, target and weights.
fn check_input_columns(
    sources: &ValidationSources<'_>,
    job: &Job,
    artifact: &ModelArtifact,
    dataset_plan: &DatasetPlan,
    now_ns: i64,
) -> Result<(), JobError> {
    let session = sources.execution.create_session(now_ns);
    let compiled = EncodingSpec::features(job, &artifact.pipeline).compile(dataset_plan.schema.clone(), &session);
    compiled.map(drop).map_err(|error| JobError::at(ERROR_PATH, ExecutionError::from(error).message))
}

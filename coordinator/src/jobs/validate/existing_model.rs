//! Validation of a job that evaluates, scores with or monitors an existing model (job-file key `model`) instead of
//! training one.
//!
//! The model is resolved once, and the job inherits settings from the job that trained it. The merged job is then
//! checked against the model and the data.

use sheaf_cluster_requests::job_request::predict_request_for_section;
use sheaf_data_features::pipeline::ColumnUse;
use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_data_features::plan::plan;
use sheaf_data_formats::types::ColumnSpec;
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_data_storage::error::DataError;
use sheaf_errors::{ExecutionError, ExecutionErrorKind, JobError};
use sheaf_job_spec::Job;
use sheaf_model_registry::models::{ModelRecord, RegistryError};
use sheaf_model_score::drift_monitor::DriftMonitor;
use sheaf_model_score::existing_model_job::ExistingModelJob;
use sheaf_model_spec::task::PredictionTask;

use super::table_versions::pin_table_versions;
use super::{
    ValidatedJobPlan, ValidationSources, describe_plan, metric_errors, output_sections, threshold_path, validate_data_checks,
};
use crate::catalog::follow_moved_tables;
use crate::jobs::evaluation_view::evaluation_encoding;

/// Plans a job with the model that `reference` names, or with `pinned` if the model was already resolved.
pub async fn plan_with_existing_model(
    sources: &ValidationSources<'_>,
    job: &Job,
    reference: &str,
    pinned: Option<ExistingModelJob>,
    now_ns: i64,
) -> Result<ValidatedJobPlan, ExecutionError> {
    let existing = match pinned {
        Some(existing) => existing,
        None => resolve(sources, job, reference).await?,
    };
    let artifact = ModelArtifact::load(sources.documents, &existing.model.artifact, &existing.model.sha256).await?;
    let merged_job = &existing.job;
    let mut errors = static_errors(job, &artifact);
    errors.extend(check_evaluable(&existing, &artifact));
    errors.extend(output_sections::check_output_directories(&sources.execution.stores, merged_job).await);
    let dataset_plan = match plan(merged_job, sources.execution, now_ns).await {
        Ok(dataset_plan) => dataset_plan,
        Err(DataError::Job(error)) => {
            errors.insert(0, attribute_to_model(job, reference, error));
            return Err(ExecutionError::job(errors));
        }
        Err(other) => return Err(other.into()),
    };
    errors.extend(validate_data_checks(sources.execution, merged_job, &dataset_plan, now_ns).await?);
    errors.extend(check_input_columns(sources, &existing, &artifact, &dataset_plan, now_ns).err());
    if !errors.is_empty() {
        return Err(ExecutionError::job(errors));
    }
    match existing.is_monitoring_job {
        true => super::monitor::check_monitoring_job(sources, &existing, &artifact, &dataset_plan).await?,
        false => super::evaluation::check(sources, merged_job, task_of(&artifact), &dataset_plan).await?,
    }
    let scoring_plan = plan_scoring(sources, &existing, artifact.clone(), now_ns).await?;
    let mut plan = describe_plan(merged_job, &dataset_plan, describe_column_use(&artifact, &dataset_plan), scoring_plan);
    // `describe_plan` lists the `evaluate` phase only for training jobs, so insert it here, before the phases that
    // follow it.
    if existing.evaluates_model() {
        let index = plan
            .phases
            .iter()
            .position(|phase| ["assess", "explain", "predict"].contains(&phase.as_str()))
            .unwrap_or(plan.phases.len());
        plan.phases.insert(index, "evaluate".to_owned());
    }
    plan.phases.extend(existing.is_monitoring_job.then(|| "monitor".to_owned()));
    Ok(ValidatedJobPlan { existing_model: Some(existing), dataset_plan: Some(dataset_plan), ..plan })
}

/// Looks up the model in the registry, and merges the job with the settings in the model's record.
pub(super) async fn resolve(
    sources: &ValidationSources<'_>,
    job: &Job,
    reference: &str,
) -> Result<ExistingModelJob, ExecutionError> {
    match sources.registry.resolve(reference).await {
        Ok(record) if job.refresh && record.job.request_table().is_none() => {
            let error = JobError::at("refresh", format!("{reference} carries no tables"));
            Err(error.hint("train it with `publish: {request_table: NAME}`").into())
        }
        Ok(record) => match check_prediction_details(job, &record) {
            None => {
                let artifact = ModelArtifact::load(sources.documents, &record.artifact, &record.sha256).await?;
                let mut existing = ExistingModelJob::new(job, reference, &record, &artifact.pipeline);
                let replaced = job.tables.iter().filter(|table| {
                    !record.job.tables.iter().any(|trained| trained.path == table.path && trained.sql == table.sql)
                });
                existing.job.check_holidays_kept(replaced.map(|table| &table.name))?;
                Box::pin(follow_moved_tables(&sources.execution.stores, sources.registry, &mut existing.job)).await?;
                Box::pin(pin_table_versions(&sources.execution.stores, &mut existing.job)).await?;
                Ok(existing)
            }
            Some(error) => Err(error.into()),
        },
        Err(RegistryError::Store(store_error)) => Err(store_error),
        Err(other) => Err(JobError::at("model", other.to_string()).into()),
    }
}

/// Returns an error if the job requests prediction details that the model's learner does not provide.
fn check_prediction_details(job: &Job, record: &ModelRecord) -> Option<JobError> {
    job.predict.as_ref()?.details.unsupported_error(&record.job.train.as_ref()?.algorithm)
}

/// Redirects an error to the `model` key if it concerns a setting that was inherited from the model's record.
fn attribute_to_model(job: &Job, reference: &str, error: JobError) -> JobError {
    let is_in_job_file = match error.path.split('.').collect::<Vec<_>>().as_slice() {
        ["prepare", ..] => job.prepare.is_some(),
        ["tables", name, ..] => job.tables.iter().any(|t| t.name == *name),
        ["columns", "key"] => !job.columns.key.is_empty(),
        _ => true,
    };
    match is_in_job_file {
        true => error,
        false => {
            JobError { message: format!("{} of {reference}: {}", error.path, error.message), path: "model".to_owned(), ..error }
        }
    }
}

/// Returns an error if the job evaluates a model that was trained without a target.
fn check_evaluable(existing: &ExistingModelJob, artifact: &ModelArtifact) -> Option<JobError> {
    let error = || JobError::at("model", "the model was trained without a target, so it cannot be evaluated");
    let lacks_target =
        existing.evaluates_model() && artifact.pipeline.target.is_none() && !task_of(artifact).is_evaluated_without_target();
    lacks_target.then(|| error().hint("to score rows, add `predict` and remove `evaluate`"))
}

/// Returns the errors that can be found without data.
fn static_errors(job: &Job, artifact: &ModelArtifact) -> Vec<JobError> {
    let training_only = [
        ("split", job.split.is_some()),
        ("features", !job.features.is_empty()),
        ("train", job.train.is_some()),
        ("publish", job.publish.is_some()),
        ("columns.positive", job.columns.positive.is_some()),
        ("columns.user", job.columns.user.is_some()),
        ("columns.item", job.columns.item.is_some()),
        ("columns.items", job.columns.items.is_some()),
        ("columns.source", job.columns.source.is_some()),
        ("columns.destination", job.columns.destination.is_some()),
        ("columns.event", job.columns.event.is_some()),
        ("columns.offset", job.columns.offset.is_some()),
        ("columns.target_transform", job.columns.target_transform.is_some()),
    ];
    let conflict_error = |path: &str| {
        JobError::at(
            path,
            format!("`{path}` cannot be combined with `model`: the existing model is used unchanged, and every row is `test`"),
        )
    };
    let mut errors: Vec<JobError> =
        training_only.iter().filter(|(_, is_set)| *is_set).map(|(path, _)| conflict_error(path)).collect();
    errors.extend(metric_errors(job, task_of(artifact)));
    if !job.evaluate.evaluates_split("test") {
        let error = JobError::at("evaluate.segments", "there is nothing to evaluate: with `model` every row is `test`");
        errors.push(error.hint("remove `splits`"));
    }
    for threshold in job.evaluate.metric_thresholds.iter().filter(|threshold| threshold.split != "test") {
        let message = format!("there is no {} split: with `model` every row is `test`", threshold.split);
        errors.push(JobError::at(threshold_path(threshold), message).hint(format!("use `test.{}`", threshold.metric)));
    }
    errors
}

/// Returns the task of a model.
fn task_of(artifact: &ModelArtifact) -> PredictionTask {
    artifact.model.task()
}

/// Checks that the prepared rows have the columns needed to evaluate the model and to write its features.
fn check_input_columns(
    sources: &ValidationSources<'_>,
    existing: &ExistingModelJob,
    artifact: &ModelArtifact,
    dataset_plan: &DatasetPlan,
    now_ns: i64,
) -> Result<(), JobError> {
    if !existing.evaluates_model() && existing.job.write.features.is_none() {
        return Ok(());
    }
    let session = sources.execution.create_session(now_ns);
    let encoding_spec = evaluation_encoding(&existing.job, artifact, existing.evaluates_model());
    let compiled = encoding_spec.compile(dataset_plan.schema.clone(), &session);
    compiled.map(drop).map_err(|error| JobError::at("model", ExecutionError::from(error).message))
}

/// Plans the rows of the `predict` section, and checks that the model can read them.
async fn plan_scoring(
    sources: &ValidationSources<'_>,
    existing: &ExistingModelJob,
    artifact: ModelArtifact,
    now_ns: i64,
) -> Result<Option<DatasetPlan>, ExecutionError> {
    let Some(section) = &existing.job.predict else { return Ok(None) };
    let dataset_plan = output_sections::plan_rows_to_score(sources.execution, &existing.job, section, now_ns).await?;
    let request = predict_request_for_section(&existing.job, section, existing.model.clone())?;
    let session = sources.execution.create_session(now_ns);
    let drift_monitor = DriftMonitor::for_request(sources.registry, &request, &artifact).await?;
    match sheaf_model_score::scored_output(artifact, &request, drift_monitor.as_ref(), &dataset_plan.schema)
        .compile(dataset_plan.schema.clone(), &session)
        .map_err(ExecutionError::from)
    {
        Ok(_) => Ok(Some(dataset_plan)),
        Err(error) if error.kind == ExecutionErrorKind::Data => Err(JobError::at("predict", error.message).into()),
        Err(error) => Err(error),
    }
}

/// Describes each prepared column and whether the model reads it.
pub(super) fn describe_column_use(artifact: &ModelArtifact, dataset_plan: &DatasetPlan) -> Vec<ColumnUse> {
    let target = artifact.pipeline.target.as_ref().map(|target| target.column.as_str());
    let describe_column = |column: &ColumnSpec| {
        let name = &column.name;
        let is_input = artifact.pipeline.inputs.iter().any(|(input, _)| input == name);
        let is_target = target == Some(name.as_str()) || artifact.pipeline.raw_target_inputs().any(|(input, _)| input == name);
        let (role, reason) = match (is_input, is_target) {
            (true, _) => ("feature", "the model reads it"),
            (_, true) => ("target", "the model is evaluated against it"),
            _ => ("", "the model does not read it"),
        };
        let data_type = column.kind.clone();
        ColumnUse {
            name: name.clone(),
            data_type,
            role: role.into(),
            used: is_input || is_target,
            encoded: None,
            reason: reason.into(),
        }
    };
    dataset_plan.dataset.columns.iter().map(describe_column).collect()
}

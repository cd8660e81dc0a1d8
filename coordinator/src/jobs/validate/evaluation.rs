//! Validation of the `evaluate` section against the task, the prepared columns and the model registry.

use sheaf_data_features::custom_metrics::CustomMetricPlan;
use sheaf_data_features::encoding::EncodingSpec;
use sheaf_data_features::features::FeatureType;
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_errors::suggest::suggest_name;
use sheaf_errors::{ExecutionError, JobError};
use sheaf_job_spec::Job;
use sheaf_learn::metrics::MetricDefinition;
use sheaf_model_spec::task::{PredictionTask, TaskOption};

use super::{ValidationSources, baseline, prediction_intervals, threshold_path, unknown_metric};

/// Checks everything in `evaluate` except the names of its metrics.
pub async fn check(
    sources: &ValidationSources<'_>,
    job: &Job,
    task: PredictionTask,
    dataset_plan: &DatasetPlan,
) -> Result<(), ExecutionError> {
    let evaluate = &job.evaluate;
    let binary_only = [
        ("calibrate", evaluate.calibrate.is_some()),
        ("threshold", evaluate.threshold.is_some()),
        ("fairness", evaluate.fairness.is_some()),
    ];
    let mut errors: Vec<JobError> = CustomMetricPlan::plan(job, &dataset_plan.schema, task).err().into_iter().collect();
    for (key, _) in binary_only.into_iter().filter(|(_, is_set)| *is_set && !task.info().has_decision_threshold) {
        let error = JobError::at(
            format!("evaluate.{key}"),
            format!("`{key}` requires binary classification, but the task is {}", task.name()),
        );
        errors.push(error.hint(if key == "fairness" { "use `slices` to evaluate any model by group" } else { "remove it" }));
    }
    errors.extend(prediction_intervals::check(job, task));
    if job.columns.user.is_some() && evaluate.explain.is_some() {
        errors.push(JobError::at("evaluate.explain", "a recommender has no features to explain").hint("remove `explain`"));
    }
    let options = [
        ("evaluate.metrics", TaskOption::CustomMetrics, !evaluate.custom_metrics.is_empty()),
        ("evaluate.explain", TaskOption::Explain, evaluate.explain.is_some()),
    ];
    for (path, option, is_set) in options {
        let unsupported = task.find_unsupported(option).filter(|_| is_set);
        errors.extend(unsupported.map(|error| JobError::at(path, error.message).hint(error.hint)));
    }
    if let Some(name) = evaluate
        .explain
        .as_ref()
        .and_then(|explain| explain.metric.as_ref())
        .filter(|name| MetricDefinition::parse(task, name).is_err())
    {
        errors.push(unknown_metric("evaluate.explain.metric".to_owned(), name, task));
    }
    errors.extend(slicing_columns(job).filter_map(|(path, column)| check_slice_column(path, column, dataset_plan)));
    // Each baseline must have the same task as the job, and must be able to read the prepared columns.
    for name in evaluate.baselines() {
        let Some((model, artifact)) = baseline::load_baseline(sources.registry, sources.documents, job, name).await? else {
            continue;
        };
        let compiled = EncodingSpec::scoring(&artifact.pipeline)
            .compile(dataset_plan.schema.clone(), &sources.execution.create_session(dataset_plan.now_ns));
        let task_mismatch = (artifact.model.task() != task).then(|| format!("its task is {}", artifact.model.task().name()));
        if let Some(reason) = task_mismatch.or_else(|| compiled.err().map(|error| ExecutionError::from(error).message)) {
            let (path, alternative) = match evaluate.promotion.as_ref().is_some_and(|rule| rule.alias == *name) {
                true => ("publish.promote", "remove `promote` for this run"),
                false => ("evaluate.limits", "use a numeric limit instead"),
            };
            let error = JobError::at(path, format!("{} cannot be evaluated on these rows: {reason}", model.pinned_reference()));
            errors.push(
                error.hint(format!("keep its columns in `prepare` and list them under `columns.ignore`, or {alternative}")),
            );
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(ExecutionError::job(errors)) }
}

/// Returns the columns that are used for slicing, each with its path in the job file.
fn slicing_columns(job: &Job) -> impl Iterator<Item = (String, &String)> {
    let slices = job.evaluate.slices.iter().enumerate().map(|(i, columns)| (format!("evaluate.slices[{i}]"), columns));
    let fairness_columns = job
        .evaluate
        .fairness
        .iter()
        .flat_map(|fairness| &fairness.columns)
        .map(|columns| ("evaluate.fairness.columns".to_owned(), columns));
    let thresholds = job.evaluate.metric_thresholds.iter().map(|threshold| (threshold_path(threshold), &threshold.slice));
    slices
        .chain(fairness_columns)
        .chain(thresholds)
        .flat_map(|(path, columns)| columns.iter().map(move |column| (path.clone(), column)))
}

/// Returns an error if a column does not exist or cannot be used for slicing.
pub(super) fn check_slice_column(path: String, column: &str, dataset_plan: &DatasetPlan) -> Option<JobError> {
    let Ok(field) = dataset_plan.schema.field_with_name(column) else {
        let names = dataset_plan.schema.fields().iter().map(|field| field.name().as_str());
        return Some(JobError::at(path, format!("column `{column}` not found")).hint(suggest_name(
            column,
            names,
            "available columns:",
        )));
    };
    let error = || {
        JobError::at(path, format!("cannot slice by column `{column}` because it is not a scalar column"))
            .hint("derive a grouping column from it in `prepare`")
    };
    matches!(
        FeatureType::from_arrow(field.data_type()),
        None | Some(FeatureType::Vector | FeatureType::Binary | FeatureType::TextList)
    )
    .then(error)
}

//! Validation of a job's `monitor` section, which sets thresholds on data drift, predictions, fairness and quality,
//! against the task and the prepared columns (the output of the `prepare` query).

use sheaf_data_features::pipeline::ColumnUse;
use sheaf_data_features::pipeline::artifact::ModelArtifact;
use sheaf_data_features::plan::plan;
use sheaf_data_features::score::ScorerSpec;
use sheaf_data_features::score::output_rows::OutputRows;
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_data_storage::error::DataError;
use sheaf_errors::{ExecutionError, JobError};
use sheaf_job_spec::{Job, MonitorThreshold};
use sheaf_learn::metrics::MetricDefinition;
use sheaf_model_registry::models::ModelRegistry;
use sheaf_model_score::drift_monitor::{DriftMonitor, is_monitored_type};
use sheaf_model_score::existing_model_job::ExistingModelJob;
use sheaf_model_spec::task::{OutputKind, PredictionTask};

use super::evaluation::{self, check_slice_column};
use super::{ValidationSources, unknown_metric};
use crate::jobs::evaluation_view::evaluation_encoding;

/// Runs the checks that do not need a trained model.
pub(super) fn check(job: &Job, task: PredictionTask, dataset_plan: &DatasetPlan) -> Result<(), ExecutionError> {
    let Some(monitor) = &job.monitor else { return Ok(()) };
    let threshold_columns = |thresholds: &[MonitorThreshold]| {
        thresholds.iter().flat_map(|threshold| threshold.columns.iter().chain(&threshold.except)).cloned().collect::<Vec<_>>()
    };
    let columns_by_key = [
        ("drift", threshold_columns(&monitor.drift)),
        ("fairness", threshold_columns(&monitor.fairness)),
        ("quality", threshold_columns(&monitor.quality)),
        ("slices", monitor.slices.clone()),
    ];
    let mut errors = Vec::new();
    for (key, threshold_columns) in columns_by_key {
        errors.extend(
            threshold_columns.iter().filter_map(|column| check_slice_column(format!("monitor.{key}"), column, dataset_plan)),
        );
    }
    // Drift is not measured for predicted text.
    let columns = || task.info().outputs.iter().filter(|column| column.kind != OutputKind::Text);
    let outputs: Vec<&str> = columns().map(|column| column.name).collect();
    let is_output = |name: &str| {
        columns().any(|column| match column.kind {
            OutputKind::ClassProbabilities => name.starts_with(column.name.trim_end_matches("CLASS")),
            _ => name == column.name,
        })
    };
    for name in threshold_columns(&monitor.prediction).iter().filter(|name| !is_output(name)) {
        errors.push(
            JobError::at("monitor.prediction", format!("the model has no output column `{name}`"))
                .hint(format!("its outputs are {}", outputs.join(" and "))),
        );
    }
    let unknown_metrics = monitor.quality.iter().filter(|threshold| {
        job.evaluate.is_built_in(&threshold.metric) && MetricDefinition::parse(task, &threshold.metric).is_err()
    });
    errors.extend(unknown_metrics.map(|threshold| unknown_metric("monitor.quality".to_owned(), &threshold.metric, task)));
    if !task.info().has_decision_threshold && !monitor.fairness.is_empty() {
        let error = JobError::at(
            "monitor.fairness",
            format!("`fairness` requires binary classification, but the task is {}", task.name()),
        );
        errors.push(error.hint("use `slices` to monitor any model by group"));
    }
    if errors.is_empty() { Ok(()) } else { Err(ExecutionError::job(errors)) }
}

/// Checks that drift thresholds name only columns that the model reads as numeric or categorical features.
pub(super) fn check_drift_columns(job: &Job, columns: &[ColumnUse]) -> Result<(), JobError> {
    let is_monitored_feature = |name: &String| {
        columns.iter().any(|column| {
            column.name == *name
                && column.used
                && super::output_sections::is_feature(column)
                && is_monitored_type(&column.data_type)
        })
    };
    let unused_column = job
        .monitor
        .iter()
        .flat_map(|monitor| &monitor.drift)
        .flat_map(|threshold| &threshold.columns)
        .find(|name| !is_monitored_feature(name));
    unused_column.map_or(Ok(()), |name| {
        Err(JobError::at("monitor.drift", format!("the model does not use `{name}` as a numeric or categorical feature"))
            .hint("use `slices` to track the value frequencies of any column"))
    })
}

/// Validates a job that monitors an existing model.
pub(super) async fn check_monitoring_job(
    sources: &ValidationSources<'_>,
    existing: &ExistingModelJob,
    artifact: &ModelArtifact,
    dataset_plan: &DatasetPlan,
) -> Result<(), ExecutionError> {
    let (task, session) = (artifact.model.task(), sources.execution.create_session(dataset_plan.now_ns));
    check(&existing.job, task, dataset_plan)?;
    let (_, output_rows) = open_monitor(sources.registry, existing, artifact, dataset_plan).await?;
    output_rows.compile(dataset_plan.schema.clone(), &session)?;
    // If labels are available, quality is evaluated on the labeled rows, so that evaluation must be valid too.
    let Some(job) = labeled_job(existing, artifact, dataset_plan)? else { return Ok(()) };
    let dataset_plan = plan(&job, sources.execution, dataset_plan.now_ns).await.map_err(|error| match error {
        DataError::Job(error) if !error.path.starts_with("tables.") => {
            let required = job.columns.key.iter().chain(&job.columns.target).cloned().collect::<Vec<_>>().join(", ");
            JobError::at("monitor.labels", error.message)
                .hint(format!("the labels table must have the columns {required}"))
                .into()
        }
        other => ExecutionError::from(other),
    })?;
    evaluation_encoding(&job, artifact, /* with_labels */ true).compile(dataset_plan.schema.clone(), &session)?;
    evaluation::check(sources, &job, task, &dataset_plan).await
}

/// Returns the monitor of a monitoring job, and the scoring operation that collects its counts.
pub async fn open_monitor(
    registry: &ModelRegistry,
    existing: &ExistingModelJob,
    artifact: &ModelArtifact,
    dataset_plan: &DatasetPlan,
) -> Result<(DriftMonitor, OutputRows), ExecutionError> {
    let record = registry.resolve(&existing.model.pinned_reference()).await?;
    let drift_monitor = DriftMonitor::open(registry, &record, artifact, existing.job.monitor.as_deref()).await?;
    let scorer = ScorerSpec::new(artifact.pipeline.clone(), artifact.model.clone())
        .with_monitoring(Some(drift_monitor.drift_spec.clone()), &dataset_plan.schema);
    Ok((drift_monitor, OutputRows::Scores(Box::new(scorer))))
}

/// Returns the job restricted to its labeled rows, or `None` if there can be no labels.
pub fn labeled_job(
    existing: &ExistingModelJob,
    artifact: &ModelArtifact,
    dataset_plan: &DatasetPlan,
) -> Result<Option<Job>, JobError> {
    let columns: Vec<&str> = dataset_plan.schema.fields().iter().map(|field| field.name().as_str()).collect();
    Ok(existing.labeled_rows_job(&columns)?.filter(|_| artifact.pipeline.target.is_some()))
}

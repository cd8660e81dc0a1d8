//! Validation of the `monitor` section against the task and the prepared columns.

use sheaf_dataflow::output_rows::OutputRows;
use sheaf_dataflow::pipeline::ColumnUse;
use sheaf_dataflow::plan::{DatasetPlan, plan};
use sheaf_dataflow::score::ScorerSpec;
use sheaf_job::{Job, JobError, MonitorThreshold};
use sheaf_learn::metrics::MetricDefinition;
use sheaf_learn::model::PredictionTask;
use sheaf_records::artifact::ModelArtifact;
use sheaf_records::error::ExecutionError;
use sheaf_records::job_request::ExistingModelJob;
use sheaf_records::registry::ModelRegistry;
use sheaf_score::watcher::{DriftMonitor, is_monitored_type};
use sheaf_sql::session::create_session;
use sheaf_storage::error::DataError;

use super::evaluation::{self, check_slice_column};
use super::{ValidationSources, unknown_metric};
use crate::driver::evaluation_view;

/// Runs the checks that do not need a trained model.
pub(super) fn check(job: &Job, task: PredictionTask, planned: &DatasetPlan) -> Result<(), ExecutionError> {
    let Some(monitor) = &job.monitor else { return Ok(()) };
    let columns = |bounds: &[MonitorThreshold]| {
        bounds.iter().flat_map(|bound| bound.columns.iter().chain(&bound.except)).cloned().collect::<Vec<_>>()
    };
    let named = [
        ("drift", columns(&monitor.drift)),
        ("fairness", columns(&monitor.fairness)),
        ("quality", columns(&monitor.quality)),
        ("slices", monitor.slices.clone()),
    ];
    let mut errors = Vec::new();
    for (key, columns) in named {
        errors.extend(columns.iter().filter_map(|column| check_slice_column(format!("monitor.{key}"), column, planned)));
    }
    let outputs: &[&str] = match task {
        PredictionTask::Binary => &["prediction", "probability"],
        PredictionTask::Multiclass => &["prediction", "probability_CLASS"],
        PredictionTask::Cluster => &["cluster", "distance"],
        _ => &["prediction"],
    };
    let is_output =
        |name: &str| outputs.contains(&name) || (task == PredictionTask::Multiclass && name.starts_with("probability_"));
    for name in columns(&monitor.prediction).iter().filter(|name| !is_output(name)) {
        errors.push(
            JobError::at("monitor.prediction", format!("the model has no output column `{name}`"))
                .hint(format!("its outputs are {}", outputs.join(" and "))),
        );
    }
    let unknown = monitor
        .quality
        .iter()
        .filter(|bound| job.evaluate.is_built_in(&bound.metric) && MetricDefinition::parse(task, &bound.metric).is_err());
    errors.extend(unknown.map(|bound| unknown_metric("monitor.quality".to_owned(), &bound.metric, task)));
    if task != PredictionTask::Binary && !monitor.fairness.is_empty() {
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
    let is_read = |name: &String| {
        columns.iter().any(|column| {
            column.name == *name && column.used && super::sections::is_feature(column) && is_monitored_type(&column.data_type)
        })
    };
    let unread =
        job.monitor.iter().flat_map(|monitor| &monitor.drift).flat_map(|bound| &bound.columns).find(|name| !is_read(name));
    unread.map_or(Ok(()), |name| {
        Err(JobError::at("monitor.drift", format!("the model does not use `{name}` as a numeric or categorical feature"))
            .hint("use `slices` to track the value frequencies of any column"))
    })
}

/// Validates a job that monitors an existing model.
pub(super) async fn check_monitoring_job(
    sources: &ValidationSources<'_>,
    existing: &ExistingModelJob,
    artifact: &ModelArtifact,
    planned: &DatasetPlan,
) -> Result<(), ExecutionError> {
    let (task, session) = (artifact.model.task(), create_session(sources.stores, planned.now_ns));
    check(&existing.job, task, planned)?;
    let (_, rows) = open_monitor(sources.registry, existing, artifact, planned).await?;
    rows.compile(planned.schema.clone(), &session)?;
    let Some(job) = labeled_job(existing, artifact, planned)? else { return Ok(()) };
    let planned = plan(&job, sources.stores, planned.now_ns).await.map_err(|error| match error {
        DataError::Job(error) if !error.path.starts_with("tables.") => {
            let required = job.columns.key.iter().chain(&job.columns.target).cloned().collect::<Vec<_>>().join(", ");
            JobError::at("monitor.labels", error.message)
                .hint(format!("the labels table must have the columns {required}"))
                .into()
        }
        other => ExecutionError::from(other),
    })?;
    evaluation_view(&job, artifact, true).compile(planned.schema.clone(), &session)?;
    evaluation::check(sources, &job, task, &planned).await
}

/// Returns the monitor of a monitoring job, and the scoring operation that collects its counts.
pub async fn open_monitor(
    registry: &ModelRegistry,
    existing: &ExistingModelJob,
    artifact: &ModelArtifact,
    planned: &DatasetPlan,
) -> Result<(DriftMonitor, OutputRows), ExecutionError> {
    let record = registry.resolve(&existing.model.pinned_reference()).await?;
    let watcher = DriftMonitor::open(registry, &record, artifact, existing.job.monitor.as_deref()).await?;
    let scorer = ScorerSpec::new(artifact.pipeline.clone(), artifact.model.clone())
        .with_monitoring(Some(watcher.watch.clone()), &planned.schema);
    Ok((watcher, OutputRows::Scores(Box::new(scorer))))
}

/// Returns the job restricted to its labeled rows, or `None` if there can be no labels.
pub fn labeled_job(
    existing: &ExistingModelJob,
    artifact: &ModelArtifact,
    planned: &DatasetPlan,
) -> Result<Option<Job>, JobError> {
    let columns: Vec<&str> = planned.schema.fields().iter().map(|field| field.name().as_str()).collect();
    Ok(existing.labeled_rows_job(&columns)?.filter(|_| artifact.pipeline.target.is_some()))
}

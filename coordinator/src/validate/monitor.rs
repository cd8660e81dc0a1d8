//! Validation of the `monitor` section against the task and the prepared columns.

use sheaf_dataflow::error::DataError;
use sheaf_dataflow::pipeline::ColumnUse;
use sheaf_dataflow::plan::{Planned, plan};
use sheaf_dataflow::rows::Rows;
use sheaf_dataflow::score::Scorer;
use sheaf_dataflow::session::create_session;
use sheaf_job::{Bound, Job, JobError};
use sheaf_learn::metrics::Metric;
use sheaf_learn::model::Task;
use sheaf_records::artifact::Artifact;
use sheaf_records::fault::Fault;
use sheaf_records::order::Existing;
use sheaf_records::registry::Registry;
use sheaf_score::watcher::{Watcher, is_watched};

use super::evaluation::{self, unsliceable};
use super::{Sources, unknown_metric};
use crate::driver::evaluated;

/// Runs the checks that do not need a trained model.
pub(super) fn check(job: &Job, task: Task, planned: &Planned) -> Result<(), Fault> {
    let Some(monitor) = &job.monitor else { return Ok(()) };
    let columns =
        |bounds: &[Bound]| bounds.iter().flat_map(|bound| bound.columns.iter().chain(&bound.except)).cloned().collect::<Vec<_>>();
    let named = [
        ("drift", columns(&monitor.drift)),
        ("fairness", columns(&monitor.fairness)),
        ("quality", columns(&monitor.quality)),
        ("slices", monitor.slices.clone()),
    ];
    let mut errors = Vec::new();
    for (key, columns) in named {
        errors.extend(columns.iter().filter_map(|column| unsliceable(format!("monitor.{key}"), column, planned)));
    }
    let gives: &[&str] = match task {
        Task::Binary => &["prediction", "probability"],
        Task::Multiclass => &["prediction", "probability_CLASS"],
        Task::Cluster => &["cluster", "distance"],
        _ => &["prediction"],
    };
    let is_given = |name: &str| gives.contains(&name) || (task == Task::Multiclass && name.starts_with("probability_"));
    for name in columns(&monitor.prediction).iter().filter(|name| !is_given(name)) {
        errors.push(
            JobError::at("monitor.prediction", format!("the model has no output column `{name}`"))
                .hint(format!("its outputs are {}", gives.join(" and "))),
        );
    }
    let unknown = monitor
        .quality
        .iter()
        .filter(|bound| job.evaluate.is_built_in(&bound.metric) && Metric::parse(task, &bound.metric).is_err());
    errors.extend(unknown.map(|bound| unknown_metric("monitor.quality".to_owned(), &bound.metric, task)));
    if task != Task::Binary && !monitor.fairness.is_empty() {
        let error = JobError::at("monitor.fairness", format!("`fairness` requires binary classification, but the task is {}", task.name()));
        errors.push(error.hint("use `slices` to monitor any model by group"));
    }
    if errors.is_empty() { Ok(()) } else { Err(Fault::job(errors)) }
}

/// Checks that drift thresholds name only columns that the model reads as numeric or categorical features.
pub(super) fn check_read(job: &Job, columns: &[ColumnUse]) -> Result<(), JobError> {
    let is_read = |name: &String| {
        columns.iter().any(|column| {
            column.name == *name && column.used && super::sections::is_feature(column) && is_watched(&column.data_type)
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
pub(super) async fn check_look(
    sources: &Sources<'_>,
    existing: &Existing,
    artifact: &Artifact,
    planned: &Planned,
) -> Result<(), Fault> {
    let (task, session) = (artifact.model.task(), create_session(sources.stores, planned.now_ns));
    check(&existing.job, task, planned)?;
    let (_, rows) = watched(sources.registry, existing, artifact, planned).await?;
    rows.compile(planned.schema.clone(), &session)?;
    let Some(job) = labelled(existing, artifact, planned)? else { return Ok(()) };
    let planned = plan(&job, sources.stores, planned.now_ns).await.map_err(|error| match error {
        DataError::Job(error) if !error.path.starts_with("tables.") => {
            let wanted = job.columns.key.iter().chain(&job.columns.target).cloned().collect::<Vec<_>>().join(", ");
            JobError::at("monitor.labels", error.message).hint(format!("the labels table must have the columns {wanted}")).into()
        }
        other => Fault::from(other),
    })?;
    evaluated(&job, artifact, true).compile(planned.schema.clone(), &session)?;
    evaluation::check(sources, &job, task, &planned).await
}

/// Returns the monitor of a monitoring job, and the scoring operation that collects its counts.
pub async fn watched(
    registry: &Registry,
    existing: &Existing,
    artifact: &Artifact,
    planned: &Planned,
) -> Result<(Watcher, Rows), Fault> {
    let record = registry.resolve(&existing.model.pinned()).await?;
    let watcher = Watcher::open(registry, &record, artifact, existing.job.monitor.as_deref()).await?;
    let scorer =
        Scorer::new(artifact.pipeline.clone(), artifact.model.clone()).watching(Some(watcher.watch.clone()), &planned.schema);
    Ok((watcher, Rows::Scores(Box::new(scorer))))
}

/// Returns the job restricted to its labeled rows, or `None` if there can be no labels.
pub fn labelled(existing: &Existing, artifact: &Artifact, planned: &Planned) -> Result<Option<Job>, JobError> {
    let columns: Vec<&str> = planned.schema.fields().iter().map(|field| field.name().as_str()).collect();
    Ok(existing.labelled(&columns)?.filter(|_| artifact.pipeline.target.is_some()))
}

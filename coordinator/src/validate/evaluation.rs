//! Validation of the `evaluate` section against the task, the prepared columns and the model registry.

use sheaf_dataflow::features::Type;
use sheaf_dataflow::measures::Own;
use sheaf_dataflow::plan::Planned;
use sheaf_dataflow::session::create_session;
use sheaf_dataflow::view::View;
use sheaf_job::features::frame::meant;
use sheaf_job::{Job, JobError};
use sheaf_learn::metrics::Metric;
use sheaf_learn::model::Task;
use sheaf_records::fault::Fault;

use super::{Sources, baseline, place_of, unknown_metric};

/// Checks everything in `evaluate` except the names of its metrics.
pub async fn check(sources: &Sources<'_>, job: &Job, task: Task, planned: &Planned) -> Result<(), Fault> {
    let evaluate = &job.evaluate;
    let of_two = [
        ("calibrate", evaluate.calibrate.is_some()),
        ("threshold", evaluate.threshold.is_some()),
        ("fairness", evaluate.fairness.is_some()),
    ];
    let mut errors: Vec<JobError> = Own::plan(job, &planned.schema, task).err().into_iter().collect();
    for (key, _) in of_two.into_iter().filter(|(_, is_asked)| *is_asked && task != Task::Binary) {
        let error =
            JobError::at(format!("evaluate.{key}"), format!("`{key}` requires binary classification, but the task is {}", task.name()));
        errors.push(error.hint(if key == "fairness" { "use `slices` to evaluate any model by group" } else { "remove it" }));
    }
    if task == Task::Cluster && evaluate.explain.is_some() {
        let message = "`explain` is not supported for clustering, because a row with a permuted feature just joins another cluster and scores as well as before";
        errors.push(JobError::at("evaluate.explain", message).hint("compare the cluster centers with `sheaf models show`"));
    }
    if let Some(name) =
        evaluate.explain.as_ref().and_then(|explain| explain.metric.as_ref()).filter(|name| Metric::parse(task, name).is_err())
    {
        errors.push(unknown_metric("evaluate.explain.metric".to_owned(), name, task));
    }
    errors.extend(sliced(job).filter_map(|(place, column)| unsliceable(place, column, planned)));
    for name in evaluate.baselines() {
        let Some((model, artifact)) = baseline::find(sources.registry, sources.documents, job, name).await? else { continue };
        let compiled =
            View::scoring(&artifact.pipeline).compile(planned.schema.clone(), &create_session(sources.stores, planned.now_ns));
        let other_task = (artifact.model.task() != task).then(|| format!("its task is {}", artifact.model.task().name()));
        if let Some(why) = other_task.or_else(|| compiled.err().map(|error| Fault::from(error).message)) {
            let (place, instead) = match evaluate.contest.as_ref().is_some_and(|contest| contest.alias == *name) {
                true => ("publish.promote", "remove `promote` for this run"),
                false => ("evaluate.limits", "use a numeric limit instead"),
            };
            let error = JobError::at(place, format!("{} cannot be evaluated on these rows: {why}", model.pinned()));
            errors.push(error.hint(format!("keep its columns in `prepare` and list them under `columns.ignore`, or {instead}")));
        }
    }
    if errors.is_empty() { Ok(()) } else { Err(Fault::job(errors)) }
}

/// Returns the columns that are used for slicing, each with its path in the job file.
fn sliced(job: &Job) -> impl Iterator<Item = (String, &String)> {
    let asked = job.evaluate.slices.iter().enumerate().map(|(i, columns)| (format!("evaluate.slices[{i}]"), columns));
    let fair = job
        .evaluate
        .fairness
        .iter()
        .flat_map(|fairness| &fairness.columns)
        .map(|columns| ("evaluate.fairness.columns".to_owned(), columns));
    let limited = job.evaluate.limits.iter().map(|limit| (place_of(limit), &limit.slice));
    asked.chain(fair).chain(limited).flat_map(|(place, columns)| columns.iter().map(move |column| (place.clone(), column)))
}

/// Returns an error if a column does not exist or cannot be used for slicing.
pub(super) fn unsliceable(place: String, column: &str, planned: &Planned) -> Option<JobError> {
    let Ok(field) = planned.schema.field_with_name(column) else {
        let names = planned.schema.fields().iter().map(|field| field.name().as_str());
        return Some(JobError::at(place, format!("column `{column}` not found")).hint(meant(
            column,
            names,
            "available columns:",
        )));
    };
    let error = || {
        JobError::at(place, format!("cannot slice by column `{column}` because it is not a scalar column")).hint("derive a grouping column from it in `prepare`")
    };
    matches!(Type::of(field.data_type()), None | Some(Type::Vector)).then(error)
}

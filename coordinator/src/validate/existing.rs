//! Validation of a job that uses an existing model. The model is resolved once, and the job is checked against it and
//! the data.

use sheaf_dataflow::error::DataError;
use sheaf_dataflow::pipeline::ColumnUse;
use sheaf_dataflow::plan::{Planned, plan};
use sheaf_dataflow::session::create_session;
use sheaf_dataflow::types::ColumnSpec;
use sheaf_job::{Job, JobError};
use sheaf_learn::model::Task;
use sheaf_records::artifact::Artifact;
use sheaf_records::fault::{Fault, Kind};
use sheaf_records::order::{Existing, of_section};
use sheaf_records::registry::{Record, RegistryError};
use sheaf_score::watcher::Watcher;

use super::{Plan, Sources, check_errors, describe, metric_errors, place_of, sections};
use crate::driver::evaluated;

/// Plans a job with the model that `reference` names, or with `pinned` if the model was already resolved.
pub async fn plan_with(
    sources: &Sources<'_>,
    job: &Job,
    reference: &str,
    known: Option<Existing>,
    now_ns: i64,
) -> Result<Plan, Fault> {
    let existing = match known {
        Some(existing) => existing,
        None => resolve(sources, job, reference).await?,
    };
    let artifact = Artifact::load(sources.documents, &existing.model.artifact, &existing.model.sha256).await?;
    let merged = &existing.job;
    let mut errors = static_errors(job, &artifact);
    errors.extend(measurable(&existing, &artifact));
    errors.extend(sections::folders(sources.stores, merged).await);
    let planned = match plan(merged, sources.stores, now_ns).await {
        Ok(planned) => planned,
        Err(DataError::Job(error)) => {
            errors.insert(0, of_model(job, reference, error));
            return Err(Fault::job(errors));
        }
        Err(other) => return Err(other.into()),
    };
    errors.extend(check_errors(sources.stores, merged, &planned, now_ns).await?);
    errors.extend(fits(sources, &existing, &artifact, &planned, now_ns).err());
    if !errors.is_empty() {
        return Err(Fault::job(errors));
    }
    match existing.monitors {
        true => super::monitor::check_look(sources, &existing, &artifact, &planned).await?,
        false => super::evaluation::check(sources, merged, task_of(&artifact), &planned).await?,
    }
    let scored = scored(sources, &existing, artifact.clone(), now_ns).await?;
    let mut plan = describe(merged, &planned, uses(&artifact, &planned), scored);
    if existing.evaluates() {
        let at = plan
            .phases
            .iter()
            .position(|phase| ["assess", "explain", "predict"].contains(&phase.as_str()))
            .unwrap_or(plan.phases.len());
        plan.phases.insert(at, "evaluate".to_owned());
    }
    plan.phases.extend(existing.monitors.then(|| "monitor".to_owned()));
    Ok(Plan { existing: Some(existing), planned: Some(planned), ..plan })
}

async fn resolve(sources: &Sources<'_>, job: &Job, reference: &str) -> Result<Existing, Fault> {
    match sources.registry.resolve(reference).await {
        Ok(record) => match refused(job, &record) {
            None => {
                let artifact = Artifact::load(sources.documents, &record.artifact, &record.sha256).await?;
                Ok(Existing::new(job, reference, &record, &artifact.pipeline))
            }
            Some(error) => Err(error.into()),
        },
        Err(RegistryError::Store(fault)) => Err(fault),
        Err(other) => Err(JobError::at("model", other.to_string()).into()),
    }
}

/// Returns an error if the job requests prediction details that the model's learner does not provide.
fn refused(job: &Job, record: &Record) -> Option<JobError> {
    job.predict.as_ref()?.details.refused_by(&record.job.train.as_ref()?.algorithm)
}

/// Redirects an error to the `model` key if it concerns a setting that was inherited from the model's record.
fn of_model(job: &Job, reference: &str, error: JobError) -> JobError {
    let own = match error.path.split('.').collect::<Vec<_>>().as_slice() {
        ["prepare", ..] => job.prepare.is_some(),
        ["tables", name, ..] => job.tables.iter().any(|t| t.name == *name),
        ["columns", "key"] => !job.columns.key.is_empty(),
        _ => true,
    };
    match own {
        true => error,
        false => {
            JobError { message: format!("{} of {reference}: {}", error.path, error.message), path: "model".to_owned(), ..error }
        }
    }
}

/// Returns an error if the job evaluates a model that was trained without a target.
fn measurable(existing: &Existing, artifact: &Artifact) -> Option<JobError> {
    let error = || JobError::at("model", "the model was trained without a target, so it cannot be evaluated");
    let missing = existing.evaluates() && artifact.pipeline.target.is_none() && task_of(artifact) != Task::Cluster;
    missing.then(|| error().hint("to score rows, add `predict` and remove `evaluate`"))
}

/// Returns the errors that can be found without data.
fn static_errors(job: &Job, artifact: &Artifact) -> Vec<JobError> {
    let beside = [
        ("split", job.split.is_some()),
        ("features", !job.features.is_empty()),
        ("train", job.train.is_some()),
        ("publish", job.publish.is_some()),
        ("columns.positive", job.columns.positive.is_some()),
        ("columns.offset", job.columns.offset.is_some()),
        ("columns.target_transform", job.columns.target_transform.is_some()),
    ];
    let refused =
        |path: &str| JobError::at(path, format!("`{path}` cannot be combined with `model`: the existing model is used unchanged, and every row is `test`"));
    let mut errors: Vec<JobError> = beside.iter().filter(|(_, there)| *there).map(|(path, _)| refused(path)).collect();
    errors.extend(metric_errors(job, task_of(artifact)));
    if !job.evaluate.measures("test") {
        let error = JobError::at("evaluate.segments", "there is nothing to evaluate: with `model` every row is `test`");
        errors.push(error.hint("remove `segments`"));
    }
    for limit in job.evaluate.limits.iter().filter(|limit| limit.segment != "test") {
        let message = format!("there is no {} split: with `model` every row is `test`", limit.segment);
        errors.push(JobError::at(place_of(limit), message).hint(format!("use `test.{}`", limit.metric)));
    }
    errors
}

/// Returns the task of a model.
fn task_of(artifact: &Artifact) -> Task {
    artifact.model.task()
}

/// Checks that the prepared rows have the columns needed to evaluate the model and to write its features.
fn fits(sources: &Sources<'_>, existing: &Existing, artifact: &Artifact, planned: &Planned, now_ns: i64) -> Result<(), JobError> {
    if !existing.evaluates() && existing.job.write.features.is_none() {
        return Ok(());
    }
    let session = create_session(sources.stores, now_ns);
    let view = evaluated(&existing.job, artifact, existing.evaluates());
    let compiled = view.compile(planned.schema.clone(), &session);
    compiled.map(drop).map_err(|error| JobError::at("model", Fault::from(error).message))
}

/// Plans the rows of the `predict` section, and checks that the model can read them.
async fn scored(sources: &Sources<'_>, existing: &Existing, artifact: Artifact, now_ns: i64) -> Result<Option<Planned>, Fault> {
    let Some(section) = &existing.job.predict else { return Ok(None) };
    let planned = sections::plan_rows(sources.stores, &existing.job, section, now_ns).await?;
    let order = of_section(&existing.job, section, existing.model.clone())?;
    let session = create_session(sources.stores, now_ns);
    let watcher = Watcher::of_order(sources.registry, &order, &artifact).await?;
    match sheaf_score::rows(artifact, &order, watcher.as_ref(), &planned.schema)
        .compile(planned.schema.clone(), &session)
        .map_err(Fault::from)
    {
        Ok(_) => Ok(Some(planned)),
        Err(fault) if fault.kind == Kind::Data => Err(JobError::at("predict", fault.message).into()),
        Err(fault) => Err(fault),
    }
}

/// Describes each prepared column and whether the model reads it.
pub(super) fn uses(artifact: &Artifact, planned: &Planned) -> Vec<ColumnUse> {
    let target = artifact.pipeline.target.as_ref().map(|target| target.column.as_str());
    let of = |column: &ColumnSpec| {
        let name = &column.name;
        let read = artifact.pipeline.inputs.iter().any(|(input, _)| input == name);
        let is_target = target == Some(name.as_str());
        let (role, why) = match (read, is_target) {
            (true, _) => ("feature", "the model reads it"),
            (_, true) => ("target", "the model is evaluated against it"),
            _ => ("", "the model does not read it"),
        };
        let data_type = column.kind.clone();
        ColumnUse { name: name.clone(), data_type, role: role.into(), used: read || is_target, why: why.into() }
    };
    planned.dataset.columns.iter().map(of).collect()
}

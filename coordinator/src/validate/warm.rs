//! Warm start validation, for a job that continues training from an earlier model (`train.warm_start`).
//!
//! The model is resolved once. Its features, columns and classes are reused unchanged, and any setting that would
//! change them is rejected before the job runs.

use sheaf_dataflow::error::DataError;
use sheaf_dataflow::pipeline::Fitting;
use sheaf_dataflow::plan::{Planned, plan};
use sheaf_dataflow::session::create_session;
use sheaf_dataflow::view::View;
use sheaf_job::{Job, JobError, Train};
use sheaf_learn::algorithm::LearnError;
use sheaf_learn::algorithms::warm_start;
use sheaf_learn::model::Model;
use sheaf_records::artifact::Artifact;
use sheaf_records::fault::Fault;
use sheaf_records::order::ModelId;
use sheaf_records::registry::{Record, RegistryError};

use super::existing::uses;
use super::{Plan, Sources, check_errors, describe, sections, static_errors, unfit};

/// The path of the warm-start model in the job file.
const PLACE: &str = "train.warm_start";

/// Plans a job that continues from the model that `reference` names, or from `pinned_model` if it was already resolved.
pub async fn plan_with(
    sources: &Sources<'_>,
    job: &Job,
    reference: &str,
    known: Option<ModelId>,
    now_ns: i64,
) -> Result<Plan, Fault> {
    let mut errors = static_errors(job);
    errors.extend(sections::folders(sources.stores, job).await);
    let wanted = known.as_ref().map_or_else(|| reference.to_owned(), ModelId::pinned);
    let record = match sources.registry.resolve(&wanted).await {
        Ok(record) => record,
        Err(RegistryError::Store(fault)) => return Err(fault),
        Err(other) => {
            errors.push(JobError::at(PLACE, other.to_string()));
            return Err(Fault::job(errors));
        }
    };
    let artifact = Artifact::load(sources.documents, &record.artifact, &record.sha256).await?;
    errors.extend(job.train.iter().flat_map(|train| of_training(train, &record, &artifact, reference)));
    errors.extend(of_columns(job, &record, &artifact, reference));
    let planned = match plan(job, sources.stores, now_ns).await {
        Ok(planned) => planned,
        Err(DataError::Job(error)) => {
            errors.insert(0, error);
            return Err(Fault::job(errors));
        }
        Err(other) => return Err(other.into()),
    };
    errors.extend(check_errors(sources.stores, job, &planned, now_ns).await?);
    match Fitting::frozen(job, &planned.schema, &artifact.pipeline) {
        Ok(fitting) => errors.extend(unfit(job, &fitting)),
        Err(more) => errors.extend(more),
    }
    if errors.is_empty() {
        errors.extend(fits(sources, job, &artifact, &planned, now_ns).err());
    }
    if !errors.is_empty() {
        return Err(Fault::job(errors));
    }
    super::evaluation::check(sources, job, artifact.model.task(), &planned).await?;
    let columns = uses(&artifact, &planned);
    let scored = match &job.predict {
        Some(section) => Some(sections::plan_scored(sources.stores, job, section, &planned, &columns, now_ns).await?),
        None => None,
    };
    let plan = describe(job, &planned, columns, scored);
    Ok(Plan { earlier: Some(ModelId::of(reference, &record)), planned: Some(planned), ..plan })
}

/// Returns an error unless the job's learner and parameters can continue the earlier model.
fn of_training(train: &Train, record: &Record, artifact: &Artifact, reference: &str) -> Option<JobError> {
    let before = record.job.train.as_ref();
    let algorithm = before.map_or("no algorithm", |before| before.algorithm.as_str());
    if algorithm != train.algorithm || !matches!(artifact.model.bare(), Model::Trees(_)) {
        let message = format!("{reference} was trained with `{algorithm}`, so `{}` cannot continue from it", train.algorithm);
        return Some(JobError::at(PLACE, message).hint("use a model of the same algorithm, or remove `warm_start`"));
    }
    match warm_start::may_continue(&train.params, &before?.params) {
        Ok(()) => None,
        Err(LearnError::Param { message, .. }) => Some(JobError::at(PLACE, format!("{reference}: {message}"))),
        Err(other) => Some(JobError::at(PLACE, format!("{reference}: {other}"))),
    }
}

/// Returns an error for each column role or feature setting that differs from the earlier model.
fn of_columns(job: &Job, record: &Record, artifact: &Artifact, reference: &str) -> Vec<JobError> {
    let (own, before) = (&job.columns, &record.job.columns);
    let target = artifact.pipeline.target.as_ref().map(|target| &target.column);
    let mut errors = Vec::new();
    let mut refuse = |path: &str, message: String| errors.push(JobError::at(path, message));
    if own.target.is_some() && own.target.as_ref() != target {
        let (own, target) = (own.target.as_deref().unwrap_or_default(), target.map_or("nothing", String::as_str));
        refuse("columns.target", format!("the target is `{own}`, but that of {reference} is `{target}`; it must stay the same"));
    }
    if own.offset != artifact.pipeline.offset {
        let name = |offset: &Option<String>| offset.as_ref().map_or_else(|| "none".to_owned(), |name| format!("`{name}`"));
        let (own, offset) = (name(&own.offset), name(&artifact.pipeline.offset));
        refuse("columns.offset", format!("the offset is {own}, but that of {reference} is {offset}; it must stay the same"));
    }
    if own.target_transform != artifact.model.target_transform() {
        let [own, earlier] = [own.target_transform, artifact.model.target_transform()].map(|t| t.map_or("none", |t| t.name()));
        let message = format!("the target transform is {own}, but that of {reference} is {earlier}; it must stay the same");
        refuse("columns.target_transform", message);
    }
    // Unchanged settings may be repeated, so that the model's original job file can be rerun with `warm_start`.
    let changed = [
        ("features", !job.features.is_empty() && job.features != record.job.features),
        ("columns.positive", own.positive.is_some() && own.positive != before.positive),
        ("columns.categorical", !own.categorical.is_empty() && own.categorical != before.categorical),
        ("columns.ignore", !own.ignore.is_empty() && own.ignore != before.ignore),
    ];
    for (path, _) in changed.into_iter().filter(|(_, changed)| *changed) {
        refuse(path, format!("`{path}` differs from that of {reference}; remove it, because a warm start uses the earlier model's setting"));
    }
    errors
}

/// Checks that the prepared rows have the source columns of the model's features, target and weights.
fn fits(sources: &Sources<'_>, job: &Job, artifact: &Artifact, planned: &Planned, now_ns: i64) -> Result<(), JobError> {
    let session = create_session(sources.stores, now_ns);
    let compiled = View::features(job, &artifact.pipeline).compile(planned.schema.clone(), &session);
    compiled.map(drop).map_err(|error| JobError::at(PLACE, Fault::from(error).message))
}

//! Job completion: stores the result, logs the outcome, deletes temporary files, and notifies the scheduler and
//! watchers.

use std::collections::BTreeSet;

use sheaf_cluster::Event;
use sheaf_cluster::durable::{Entry, FailKind, JobRecord, JobState, Outcome};
use sheaf_cluster::id::JobId;
use sheaf_proto::v1::{self, watch_job_response::Event as Watch};
use sheaf_records::documents::join;
use sheaf_records::fault::{Fault, Kind, short};
use sheaf_records::needs::{NEEDS, RUNNING};
use sheaf_records::retry;
use tracing::{error, info, warn};

use super::{Finish, checkpoint};
use crate::context::{Context, now};
use crate::crash;
use crate::event_loop::{Input, Stop};
use crate::joblog;

/// Completes a job with the given result.
pub async fn end(context: &Context, job: &JobId, result: Result<Finish, Stop>) {
    let (outcome, mut ended) = match settle(context, result).await {
        Ok(settled) => settled,
        Err(fault) => {
            error!(%job, error = %fault, "the job's result could not be stored");
            failed(fault)
        }
    };
    store_log(context, job).await;
    crash::point("before-end");
    if let Err(fault) = context.propose(Entry::JobEnded { job: job.clone(), outcome, now: now() }).await {
        error!(%job, error = %fault, "could not record the job's end in the log");
        ended = failed(fault.context("record the job's end")).1;
    }
    context.metrics.job_ended(job, &ended.state);
    info!(%job, state = ended.state, "job ended");
    clean(context, job).await;
    context.events.send(Input::Event(Event::JobEnded { job: job.clone() }));
    context.feeds.of(job).send(Watch::Ended(ended));
    // Store the job log again, now including its final line.
    store_log(context, job).await;
}

/// Deletes the checkpoints and intermediate data of a job.
async fn clean(context: &Context, job: &JobId) {
    checkpoint::forget(context, job).await;
    for kind in ["prepared", "exchange"] {
        let area = join(&context.base, &format!("jobs/{job}/{kind}"));
        if let Err(error) = retry::store(|| context.stores.delete_folder(&area)).await {
            warn!(%job, area, %error, "could not delete the job's intermediate data");
        }
    }
    if let Err(error) = release(context, job).await {
        warn!(%job, %error, "could not mark the job as ended in the store; it counts as running until the coordinator restarts");
    }
}

/// Updates the garbage collection roots of a job whose end is logged, and removes its running marker.
async fn release(context: &Context, job: &JobId) -> Result<(), Fault> {
    let record = context.read(|jobs| jobs.0.jobs.get(job).cloned()).await?;
    let Some(JobRecord { spec, state: JobState::Ended(outcome), .. }) = record else { return Ok(()) };
    let result = match outcome {
        Outcome::Succeeded { result } => Some(result),
        Outcome::Failed { result, .. } => result,
        Outcome::Cancelled => None,
    };
    context.needs(job, [spec].into_iter().chain(result).collect(), true).await?;
    context.registry.shelf().remove(&format!("jobs/{job}/{RUNNING}")).await
}

/// Deletes the temporary files of jobs that a previous leader ended but did not clean up.
pub async fn sweep(context: Context, ended: BTreeSet<JobId>) {
    // An embedded cluster has no ended jobs in its log, and its store may hold thousands of other jobs, so skip the
    // listing.
    if ended.is_empty() {
        return;
    }
    let jobs = join(&context.base, "jobs");
    let objects = match context.stores.list(&jobs).await {
        Ok(objects) => objects,
        Err(error) => return warn!(jobs, error = %Fault::from(error), "could not list the store to clean up after ended jobs"),
    };
    // Older releases did not write garbage collection roots, so jobs without them are cleaned up too.
    let told: BTreeSet<&str> = objects.iter().filter_map(|object| object.strip_suffix(NEEDS)?.rsplit('/').nth(1)).collect();
    let left = |object: &String| {
        let mut parts = object.rsplit_once("/jobs/")?.1.split('/');
        let (job, kind) = (JobId(parts.next()?.to_owned()), parts.next()?);
        ((matches!(kind, "prepared" | "exchange" | "checkpoints" | RUNNING) || !told.contains(job.0.as_str()))
            && ended.contains(&job))
        .then_some(job)
    };
    let jobs: BTreeSet<JobId> = objects.iter().filter_map(left).collect();
    for job in jobs {
        info!(%job, "removing the job's leftover files");
        clean(&context, &job).await;
    }
}

/// Stores the job log. A failure is only logged, and does not change the job's outcome.
async fn store_log(context: &Context, job: &JobId) {
    if let Err(fault) = joblog::store(context, job).await {
        warn!(%job, error = %fault, "the job's log lines cannot be stored");
    }
}

/// Stores the job's result, and returns its outcome for the log and its final event for watchers.
async fn settle(context: &Context, result: Result<Finish, Stop>) -> Result<(Outcome, v1::JobEnded), Fault> {
    let mut ended = v1::JobEnded::default();
    match result {
        Ok(Finish { result, broken: None }) => {
            let document = context.documents.put(&result).await?;
            ended.state = "succeeded".into();
            ended.result = crate::service::jobs::told(context, result);
            Ok((Outcome::Succeeded { result: document }, ended))
        }
        Ok(Finish { result, broken: Some(message) }) => {
            let message = short(message);
            let document = context.documents.put(&result).await?;
            ended.state = "failed".into();
            ended.kind = v1::FailKind::Limit.into();
            ended.message = message.clone();
            ended.result = crate::service::jobs::told(context, result);
            Ok((Outcome::Failed { kind: FailKind::Limit, message, result: Some(document) }, ended))
        }
        Err(Stop::Cancel) => {
            ended.state = "cancelled".into();
            Ok((Outcome::Cancelled, ended))
        }
        Err(Stop::Fail(fault)) => Ok(failed(fault)),
    }
}

fn failed(fault: Fault) -> (Outcome, v1::JobEnded) {
    let kind = log_kind(fault.kind);
    let ended = v1::JobEnded {
        state: "failed".into(),
        kind: crate::service::jobs::wire_kind(kind).into(),
        message: fault.message.clone(),
        error: fault.errors.first().map(crate::service::jobs::wire_error),
        result: String::new(),
    };
    (Outcome::Failed { kind, message: fault.message, result: None }, ended)
}

fn log_kind(kind: Kind) -> FailKind {
    match kind {
        Kind::Job => FailKind::Job,
        Kind::Data => FailKind::Data,
        Kind::Limit => FailKind::Limit,
        Kind::Deadline => FailKind::Deadline,
        Kind::Internal => FailKind::Internal,
    }
}

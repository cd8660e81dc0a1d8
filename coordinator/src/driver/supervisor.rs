//! The supervisor of the job drivers: starts and stops them, and decides what follows when one ends.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::panic::AssertUnwindSafe;

use futures::{FutureExt as _, TryFutureExt as _};
use sheaf_cluster_scheduler::SchedulerEvent;
use sheaf_cluster_scheduler::id::JobId;
use sheaf_cluster_scheduler::replicated_state::{FailKind, JobOutcome, JobRecord};
use sheaf_data_storage::stores::meter::{RequestCounts, RequestMeter};
use sheaf_errors::{ErrorCode, ExecutionError};
use sheaf_model_registry::job_result::StoreRequests;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;
use tracing::{Instrument as _, debug, error_span, info};

use super::commit_decision::StopGate;
use super::completion::{self, JobEnd};
use super::effects::JobEffects;
use super::outage::{OutageWatch, UnconfirmedOutages};
use super::{DriverOutput, JobDriver};
use crate::context::CoordinatorContext;
use crate::event_loop::{DriverCommand, DriverStopReason, LoopInput};
use crate::jobs::stored_outcome::find_stored_outcome;
use crate::tenancy;

/// Starts and stops drivers as the event loop commands, until the event loop ends. `inherited_jobs` were unfinished when
/// the term began.
///
/// Dropping this future aborts all drivers. Their jobs resume from the log under the next leader.
pub async fn supervise(
    context: CoordinatorContext,
    mut commands: mpsc::UnboundedReceiver<DriverCommand>,
    inherited_jobs: BTreeSet<JobId>,
) {
    let mut drivers: JoinSet<Option<JobId>> = JoinSet::new();
    let mut stop_senders: BTreeMap<JobId, oneshot::Sender<DriverStopReason>> = BTreeMap::new();
    let unconfirmed_outages = UnconfirmedOutages::default();
    loop {
        let command = tokio::select! {
            command = commands.recv() => command,
            Some(ended) = drivers.join_next() => {
                if let Ok(Some(interrupted_job)) = ended {
                    stop_senders.remove(&interrupted_job);
                    drivers.spawn(queue_again(context.clone(), interrupted_job).map(|()| None).boxed());
                }
                continue;
            }
        };
        let (stop, stop_receiver) = oneshot::channel();
        let job = match command {
            None => return,
            Some(DriverCommand::Start(job)) => {
                stop_senders.insert(job.clone(), stop);
                job
            }
            Some(DriverCommand::Stop(job, reason)) => match stop_senders.remove(&job) {
                Some(stop) => {
                    // A driver that has just finished no longer receives the signal, which is harmless.
                    drop(stop.send(reason));
                    continue;
                }
                // A job that is stopped in the queue still gets a driver, because it may have a commit to complete.
                None => {
                    drop(stop.send(reason));
                    job
                }
            },
        };
        let span = error_span!("job", %job, phase = tracing::field::Empty);
        let is_inherited = inherited_jobs.contains(&job);
        let driver = drive_job(context.clone(), job, is_inherited, stop_receiver, unconfirmed_outages.clone());
        drivers.spawn(driver.instrument(span).boxed());
    }
}

/// Gives the scheduler an unfinished job from the log.
pub fn queue_job(context: &CoordinatorContext, job: JobId, record: JobRecord) {
    tokio::spawn(report_short_statement(context.clone(), job.clone(), record.clone()));
    let JobRecord { namespace, priority, deadline, submitted, .. } = record;
    context.events.send(LoopInput::Event(SchedulerEvent::JobQueued {
        job: job.clone(),
        namespace,
        priority,
        deadline,
        submitted,
    }));
    if record.cancel_requested {
        context.events.send(LoopInput::Event(SchedulerEvent::CancelRequested { job }));
    }
}

/// Tells the scheduler if a job is a short statement, which only its specification in the store shows.
async fn report_short_statement(context: CoordinatorContext, job: JobId, record: JobRecord) {
    // The job's driver reports a specification that cannot be read.
    if tenancy::load_spec(&context, &record).await.is_ok_and(|spec| spec.is_short_statement()) {
        context.events.send(LoopInput::Event(SchedulerEvent::ShortStatementFound { job }));
    }
}

/// Makes the scheduler forget the failure of an interrupted job, and start it again.
async fn queue_again(context: CoordinatorContext, job: JobId) {
    // The record is read after this event, so that it shows any cancellation that the scheduler has missed. A read fails
    // only if the term has ended.
    context.events.send(LoopInput::Event(SchedulerEvent::JobEnded { job: job.clone() }));
    if let Ok(Some(record)) = context.read(|jobs| jobs.0.jobs.get(&job).filter(|record| !record.has_ended()).cloned()).await {
        queue_job(&context, job, record);
    }
}

/// Runs a job. Then discards any uncommitted output and records the outcome, unless the term has ended. Returns the job
/// instead if an outage has interrupted it.
async fn drive_job(
    context: CoordinatorContext,
    job: JobId,
    is_inherited: bool,
    stop_receiver: oneshot::Receiver<DriverStopReason>,
    unconfirmed_outages: UnconfirmedOutages,
) -> Option<JobId> {
    let (effects, outages) = (JobEffects::default(), OutageWatch::new(&context, &job));
    let (context, end) = match load_job(&context, &job).await {
        Ok((context, record)) => {
            let run = async {
                // The log of a restored cluster does not know the jobs that have ended since its backup.
                if is_inherited && let Some(outcome) = find_stored_outcome(context.registry.json_store(), &job).await? {
                    info!("the store shows that the job has already ended");
                    return JobEnd::from_outcome(&context, outcome).await;
                }
                let result = run_until_stopped(&context, (&job, record), (&effects, &outages), stop_receiver).await;
                JobEnd::store_result(&context, &job, result).await
            };
            let end = tokio::select! {
                end = run => end.unwrap_or_else(JobEnd::from_failure),
                never = outages.run() => match never {},
            };
            (context, end)
        }
        Err(error) => (context, JobEnd::from_failure(error)),
    };
    let may_be_outage = matches!(end.outcome, JobOutcome::Failed { kind, result: None, .. } if kind != FailKind::Deadline);
    let code = ErrorCode::from_name(&end.event.code);
    let is_interrupted = may_be_outage && outages.wait_if_interrupted(code, &unconfirmed_outages).await;
    if context.has_term_ended().await {
        debug!("the job is left to the next leader");
        return None;
    }
    effects.discard_staged().await;
    if is_interrupted {
        info!(error = end.event.message, "the job failed during an outage of a store, and is resumed");
        return Some(job);
    }
    unconfirmed_outages.remove(&job);
    completion::complete_job(&context, &job, end.extend_error(&effects.describe_published())).await;
    None
}

/// Returns the context in which a job runs, and its record.
async fn load_job(context: &CoordinatorContext, job: &JobId) -> Result<(CoordinatorContext, JobRecord), ExecutionError> {
    let record = context.read(|jobs| jobs.0.jobs.get(job).cloned()).await?;
    let record = record.ok_or_else(|| ExecutionError::internal(format!("job {job} not found in the log")))?;
    Ok((tenancy::enter_job_namespace(context, &record).await?, record))
}

/// Runs a job until it finishes, panics or is stopped.
async fn run_until_stopped(
    context: &CoordinatorContext,
    (job, record): (&JobId, JobRecord),
    (effects, outages): (&JobEffects, &OutageWatch),
    stop_receiver: oneshot::Receiver<DriverStopReason>,
) -> Result<DriverOutput, DriverStopReason> {
    let _documents = tenancy::share_documents(context, job);
    let stop_gate = StopGate::new(record.is_committing());
    let meter = RequestMeter::default();
    let metered = context.with_stores(context.execution.stores.with_meter(meter.clone()));
    let run = JobDriver::run(metered, (job.clone(), record), effects.clone(), stop_gate.clone(), outages).boxed();
    let run = meter.scope(run).map_ok(|mut output| {
        let mut counts = meter.read();
        counts.add_later(context.feeds.timelines.count_query_requests(job));
        let RequestCounts { requests, bytes, rounds } = counts;
        output.result.store_requests = (requests > 0).then_some(StoreRequests { requests, bytes, rounds });
        output
    });
    let memory = context.memory.open_account();
    // The scheduler stops the job, because it must not be interrupted during a commit.
    let fail_on_eviction = async {
        let message = memory.wait_for_eviction().await;
        context.events.send(LoopInput::Event(SchedulerEvent::LimitReached { job: job.clone(), message }));
        std::future::pending::<Infallible>().await
    };
    tokio::select! {
        // A job that is already stopped must not start.
        biased;
        Some(reason) = stop_gate.wait_for_stop(stop_receiver) => Err(reason),
        never = fail_on_eviction => match never {},
        result = AssertUnwindSafe(memory.track(Box::pin(run))).catch_unwind() => {
            result.unwrap_or_else(|_| Err(ExecutionError::internal("the job's driver panicked"))).map_err(DriverStopReason::Fail)
        }
    }
}

//! The job service: the gRPC API with which clients submit, watch, list and cancel jobs, and inspect the cluster.
//!
//! A job's durable record is in the Raft log, and its request is in the document store. Its progress events and log
//! lines are in its *feed*, an in-memory list that the streaming calls follow.
//!
//! Some protobuf names are kept for compatibility: `order` is the job request, `fresh` means newly created, a
//! `question` is an ad-hoc SQL query, and `trouble` describes a problem with a worker.

mod history;
mod lookup;
mod summary;
mod timings;
mod usage;

use std::pin::Pin;
use std::sync::Arc;

use sheaf_cluster_scheduler::SchedulerEvent;
use sheaf_cluster_scheduler::id::{JobId, WorkerId};
use sheaf_cluster_scheduler::replicated_state::{ClusterLogEntry, JobOutcome, JobRecord, JobState, LogEntryReply};
use sheaf_errors::{ErrorCode, NO_ROWS};
use sheaf_proto::v1;
use sheaf_proto::v1::job_service_server::JobService;
use sheaf_proto::v1::watch_job_response::Event as WatchEvent;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use self::summary::JobSummarizer;
use crate::access::{ALL_NAMESPACES, AuditAction, Caller, NamespaceRole};
use crate::clock::now;
use crate::context::{AcceptedJobSpec, CoordinatorContext, stopping_status};
use crate::event_loop::LoopInput;
use crate::job_events::{JobFeed, TRACE, describe_end, is_end_line};
use crate::jobs::job_activity::{describe_wait, state_name};
use crate::jobs::job_log;
use crate::jobs::submit::{self, SubmitLocks, SubmitOptions, list_workers};
use crate::monitoring::program_usage::ProgramAction;
use crate::monitoring::query_registry::is_query_id;
use crate::tenancy::{self, can_view, end_on_revocation};
use crate::wire::{fail_kind_to_proto, internal_status, unavailable_status};

/// Implements [`JobService`] using the Raft log and the event loop.
pub struct JobServiceImpl {
    context: CoordinatorContext,
    summaries: JobSummarizer,
    index: history::JobIndex,
    submit_locks: SubmitLocks,
    started_ms: u64,
}

type JobEventStream = Pin<Box<dyn Stream<Item = Result<v1::WatchJobResponse, Status>> + Send>>;
type LogLineStream = Pin<Box<dyn Stream<Item = Result<v1::GetJobLogResponse, Status>> + Send>>;

/// Every call is answered only while this coordinator is the leader.
#[tonic::async_trait]
impl JobService for JobServiceImpl {
    type WatchJobStream = JobEventStream;
    type GetJobLogStream = LogLineStream;

    async fn submit_job(&self, request: Request<v1::SubmitJobRequest>) -> Result<Response<v1::SubmitJobResponse>, Status> {
        self.context.serve_as_leader(self.handle_submit_job(request)).await
    }

    async fn retry_job(&self, request: Request<v1::RetryJobRequest>) -> Result<Response<v1::RetryJobResponse>, Status> {
        self.context.serve_as_leader(self.handle_retry_job(request)).await
    }

    async fn watch_job(&self, request: Request<v1::WatchJobRequest>) -> Result<Response<JobEventStream>, Status> {
        self.context.serve_as_leader(self.handle_watch_job(request)).await
    }

    async fn get_job_log(&self, request: Request<v1::GetJobLogRequest>) -> Result<Response<LogLineStream>, Status> {
        self.context.serve_as_leader(self.handle_get_job_log(request)).await
    }

    async fn get_job(&self, request: Request<v1::GetJobRequest>) -> Result<Response<v1::GetJobResponse>, Status> {
        self.context.serve_as_leader(self.handle_get_job(request)).await
    }

    async fn list_jobs(&self, request: Request<v1::ListJobsRequest>) -> Result<Response<v1::ListJobsResponse>, Status> {
        self.context.serve_as_leader(self.handle_list_jobs(request)).await
    }

    async fn search_jobs(&self, request: Request<v1::SearchJobsRequest>) -> Result<Response<v1::SearchJobsResponse>, Status> {
        self.context.serve_as_leader(self.index.search(&self.context, request)).await
    }

    async fn get_job_activity(
        &self,
        request: Request<v1::GetJobActivityRequest>,
    ) -> Result<Response<v1::GetJobActivityResponse>, Status> {
        self.context.serve_as_leader(history::get_activity(&self.context, request)).await
    }

    async fn cancel_job(&self, request: Request<v1::CancelJobRequest>) -> Result<Response<v1::CancelJobResponse>, Status> {
        self.context.serve_as_leader(self.handle_cancel_job(request)).await
    }

    async fn get_cluster(&self, request: Request<v1::GetClusterRequest>) -> Result<Response<v1::GetClusterResponse>, Status> {
        self.context.serve_as_leader(self.handle_get_cluster(request)).await
    }

    async fn get_cluster_history(
        &self,
        request: Request<v1::GetClusterHistoryRequest>,
    ) -> Result<Response<v1::GetClusterHistoryResponse>, Status> {
        self.context.serve_as_leader(usage::get_history(&self.context, request)).await
    }

    async fn get_usage(&self, request: Request<v1::GetUsageRequest>) -> Result<Response<v1::GetUsageResponse>, Status> {
        self.context.serve_as_leader(usage::get_usage(&self.context, &self.summaries, request)).await
    }

    async fn drain_worker(&self, request: Request<v1::DrainWorkerRequest>) -> Result<Response<v1::DrainWorkerResponse>, Status> {
        self.context.serve_as_leader(self.handle_drain_worker(request)).await
    }
}

impl JobServiceImpl {
    /// Creates the service for a leader that has just started.
    pub fn new(context: CoordinatorContext) -> Self {
        Self {
            context,
            summaries: JobSummarizer::default(),
            index: Default::default(),
            submit_locks: SubmitLocks::default(),
            started_ms: now().0,
        }
    }

    async fn handle_submit_job(&self, request: Request<v1::SubmitJobRequest>) -> Result<Response<v1::SubmitJobResponse>, Status> {
        let caller = Caller::from_request(&request)?;
        let request = request.into_inner();
        caller.require(tenancy::resolve_namespace(&request.namespace), NamespaceRole::Editor)?;
        let job_request = serde_json::from_slice(request.order.as_bytes())
            .map_err(|e| Status::invalid_argument(format!("malformed job request: {e}")))?;
        let deadline_ms = (request.deadline_ms > 0).then_some(request.deadline_ms);
        let options = SubmitOptions::new(request.idempotency_key, request.namespace, request.priority, deadline_ms)?;
        let mut spec = AcceptedJobSpec::unvalidated(job_request, caller.name());
        spec.origin = request.origin.as_ref().map(ProgramAction::from_proto);
        let outcome = submit::submit(&self.context, &self.submit_locks, spec, options).await?;
        Ok(Response::new(v1::SubmitJobResponse {
            job: outcome.job,
            fresh: outcome.is_new,
            errors: outcome.errors,
            estimate: outcome.estimate,
            ui_url: self.context.ui_url.clone(),
        }))
    }

    async fn handle_retry_job(&self, request: Request<v1::RetryJobRequest>) -> Result<Response<v1::RetryJobResponse>, Status> {
        let caller = Caller::from_request(&request)?;
        let request = request.into_inner();
        let (job, record) = lookup::find_job(&self.context, &caller, &request.job).await?;
        caller.require(&record.namespace, NamespaceRole::Editor)?;
        match &record.state {
            JobState::Ended(JobOutcome::Failed { .. } | JobOutcome::Cancelled) => {}
            other => {
                let message = format!("job {job} is {}; only a failed or cancelled job can be retried", state_name(other));
                return Err(Status::failed_precondition(message));
            }
        }
        let original_spec = tenancy::load_spec(&self.context, &record).await.map_err(internal_status)?;
        // Keep the job's fixed current time (`now_ns`), so that the retry produces the same model as the first attempt
        // would have.
        let first_job = original_spec.first_job.clone().or_else(|| Some(job.0.clone()));
        let submitted_by = Some(caller.name().to_owned());
        let spec = AcceptedJobSpec { retry_of: Some(job.0.clone()), first_job, submitted_by, ..original_spec };
        let deadline_ms = record.deadline.map(|deadline| deadline.since(record.submitted).0);
        let options = SubmitOptions::new(request.idempotency_key, record.namespace, record.priority, deadline_ms)?;
        let outcome = submit::submit(&self.context, &self.submit_locks, spec, options).await?;
        Ok(Response::new(v1::RetryJobResponse {
            job: outcome.job,
            fresh: outcome.is_new,
            errors: outcome.errors,
            estimate: outcome.estimate,
            retry_of: job.0,
        }))
    }

    async fn handle_watch_job(&self, request: Request<v1::WatchJobRequest>) -> Result<Response<JobEventStream>, Status> {
        let caller = Caller::from_request(&request)?;
        let (job, record) = lookup::find_job(&self.context, &caller, &request.into_inner().job).await?;
        let feed = self.context.feeds.for_job(&job);
        if record.has_ended() && feed.is_empty() {
            // The job ended under a previous leader, so its feed is gone, but the Raft log has its outcome. Leave the
            // feed empty, so that a later request for the job's log lines still loads them from the store.
            let end = v1::WatchJobResponse { event: Some(WatchEvent::Ended(self.build_end_event(&record).await?)) };
            return Ok(Response::new(Box::pin(tokio_stream::once(Ok::<_, Status>(end)))));
        }
        let (events, stream) = mpsc::channel(64);
        tokio::spawn(forward_events(feed, events, self.context.clone()));
        Ok(Response::new(Box::pin(end_on_revocation(ReceiverStream::new(stream), caller.revoked()))))
    }

    async fn handle_get_job_log(&self, request: Request<v1::GetJobLogRequest>) -> Result<Response<LogLineStream>, Status> {
        let caller = Caller::from_request(&request)?;
        let request = request.into_inner();
        let (job, record) = lookup::find_job(&self.context, &caller, &request.job).await?;
        let feed = self.context.feeds.for_job(&job);
        if record.has_ended() && feed.is_empty() {
            // The job ended under a previous leader. Its lines are in the store, and its outcome is in the Raft log.
            let store = tenancy::open_job_store(&self.context, &record).map_err(internal_status)?;
            let mut lines = job_log::load_log(store.registry.json_store(), &job).await.map_err(internal_status)?;
            // The final line is added below, whether or not the previous leader managed to store it.
            let stored_line = lines.pop_if(|line| is_end_line(line));
            let end_event = self.build_end_event(&record).await?;
            let last_line =
                stored_line.unwrap_or_else(|| describe_end(&end_event, record.ended.map_or(0, |end_time| end_time.0)));
            feed.restore(lines);
            feed.end_with_line(end_event, last_line);
        }
        let (lines, stream) = mpsc::channel(64);
        let follow = request.follow.then(|| self.context.clone());
        tokio::spawn(forward_lines(feed, lines, follow, request.tail as usize, request.trace));
        Ok(Response::new(Box::pin(end_on_revocation(ReceiverStream::new(stream), caller.revoked()))))
    }

    async fn handle_get_job(&self, request: Request<v1::GetJobRequest>) -> Result<Response<v1::GetJobResponse>, Status> {
        let caller = Caller::from_request(&request)?;
        if is_query_id(&request.get_ref().job) {
            let query = lookup::find_query(&self.context, &caller, &request.get_ref().job)?;
            return Ok(Response::new(v1::GetJobResponse { job: None, question: Some(query) }));
        }
        let (job, record) = lookup::find_job(&self.context, &caller, &request.into_inner().job).await?;
        let mut summary = self.summaries.summary(&self.context, &job, &record).await?;
        summary.result = summary::load_result_json(&self.context, &record).await?;
        summary.stages = self.context.query_registry.stages(&job);
        timings::add_timings(&self.context, &job, &mut summary).await?;
        Ok(Response::new(v1::GetJobResponse { job: Some(summary), question: None }))
    }

    async fn handle_list_jobs(&self, request: Request<v1::ListJobsRequest>) -> Result<Response<v1::ListJobsResponse>, Status> {
        let caller = Caller::from_request(&request)?;
        tenancy::require_any_role(&caller)?;
        let queries = lookup::list_queries(&self.context, &caller, request.get_ref());
        let (records, matched) = lookup::list_jobs(&self.context, &caller, request.into_inner()).await?;
        let mut jobs = Vec::with_capacity(records.len());
        for (job, record) in &records {
            jobs.push(self.summaries.summary_for_listing(&self.context, job, record).await?);
        }
        Ok(Response::new(v1::ListJobsResponse { jobs, matched, questions: queries }))
    }

    async fn handle_cancel_job(&self, request: Request<v1::CancelJobRequest>) -> Result<Response<v1::CancelJobResponse>, Status> {
        let caller = Caller::from_request(&request)?;
        if is_query_id(&request.get_ref().job) {
            return self.cancel_query(&caller, &request.get_ref().job).await.map(Response::new);
        }
        let (job, mut record) = lookup::find_job(&self.context, &caller, &request.into_inner().job).await?;
        caller.require(&record.namespace, NamespaceRole::Editor)?;
        if !record.has_ended() {
            // The record precedes the request, so that no failover can leave a job cancelled by an unknown user.
            let audit =
                tenancy::record_action(&self.context, caller.name(), &record.namespace, AuditAction::JobCancelled, &job.0);
            audit.await.map_err(internal_status)?;
            let (context, job_id) = (self.context.clone(), job.clone());
            // Use a separate task, so that a client disconnect cannot leave a cancellation logged but not carried out.
            let cancel_task = tokio::spawn(async move {
                let reply = context.log.propose(ClusterLogEntry::CancelRequested { job: job_id.clone(), now: now() }).await;
                reply.inspect(|_| context.events.send(LoopInput::Event(SchedulerEvent::CancelRequested { job: job_id })))
            });
            let reply = cancel_task.await.map_err(unavailable_status)?.map_err(unavailable_status)?;
            // The entry is rejected only if the job has ended in the meantime. Report that, as a repeated call would.
            if matches!(reply, LogEntryReply::Rejected(_)) {
                record = lookup::find_job(&self.context, &caller, &job.0).await?.1;
            }
        }
        Ok(Response::new(v1::CancelJobResponse { job: job.0, state: state_name(&record.state).to_owned(), question: false }))
    }

    /// Cancels an ad-hoc query, and returns its state from before the cancellation.
    async fn cancel_query(&self, caller: &Caller, id_prefix: &str) -> Result<v1::CancelJobResponse, Status> {
        let query = lookup::find_query(&self.context, caller, id_prefix)?;
        // A query outside the created namespaces has no namespace, and needs a role in all of them.
        let namespace = if query.namespace.is_empty() { ALL_NAMESPACES } else { query.namespace.as_str() };
        caller.require(namespace, NamespaceRole::Editor)?;
        if query.ended_ms == 0 {
            let audit =
                tenancy::record_action(&self.context, caller.name(), namespace, AuditAction::JobCancelled, &query.question);
            audit.await.map_err(internal_status)?;
            self.context.query_registry.cancel(&query);
        }
        Ok(v1::CancelJobResponse { job: query.question, state: query.state, question: true })
    }

    async fn handle_get_cluster(
        &self,
        request: Request<v1::GetClusterRequest>,
    ) -> Result<Response<v1::GetClusterResponse>, Status> {
        let caller = Caller::from_request(&request)?;
        tenancy::require_any_role(&caller)?;
        let (mut workers, running_tasks) =
            (list_workers(&self.context).await?, self.context.query_registry.count_running_tasks());
        let excluded = self.context.queries.scheduler().excluded_workers();
        for worker in &mut workers {
            worker.query_tasks = running_tasks.get(&worker.worker).copied().unwrap_or_default();
            if let Some(reason) = excluded.get(&worker.worker) {
                worker.trouble = format!("worker {} is excluded from queries: {reason}", worker.worker);
            }
            // The reason can name the jobs and files of any namespace.
            if !worker.trouble.is_empty() && !tenancy::can_view_all(&caller) {
                worker.trouble =
                    format!("worker {} was excluded after a failure; ask an administrator for details", worker.worker);
            }
        }
        let count_jobs = |jobs: &crate::replicated_state::ReplicatedJobs| {
            let count_in_state = |state: JobState| {
                jobs.0.jobs.values().filter(|job| job.state == state && can_view(&caller, &job.namespace)).count() as u64
            };
            (count_in_state(JobState::Queued), count_in_state(JobState::Running))
        };
        let (queued_jobs, running_jobs) = self.context.log.read(count_jobs).await.map_err(unavailable_status)?;
        Ok(Response::new(v1::GetClusterResponse {
            workers,
            term: self.context.log.term(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            started_ms: self.started_ms,
            queued_jobs,
            running_jobs,
            store: self.context.store_root.clone(),
            autoscaler: self.context.fleet.describe_autoscaler(tenancy::can_view_all(&caller)),
        }))
    }

    async fn handle_drain_worker(
        &self,
        request: Request<v1::DrainWorkerRequest>,
    ) -> Result<Response<v1::DrainWorkerResponse>, Status> {
        Caller::from_request(&request)?.require_cluster_admin()?;
        let worker = request.into_inner().worker;
        let Some(summary) = list_workers(&self.context).await?.into_iter().find(|summary| summary.worker == worker) else {
            return Err(Status::not_found(format!("worker {worker} not found")));
        };
        self.context.fleet.lock().drained_workers.push(summary.name);
        self.context.events.send(LoopInput::Event(SchedulerEvent::DrainRequested { worker: WorkerId(worker) }));
        Ok(Response::new(v1::DrainWorkerResponse {}))
    }

    /// Builds the final event of a job that has ended, from its record in the Raft log.
    async fn build_end_event(&self, record: &JobRecord) -> Result<v1::JobEnded, Status> {
        let (kind, message) = match &record.state {
            JobState::Ended(JobOutcome::Failed { kind, message, .. }) => (fail_kind_to_proto(*kind), message.clone()),
            _ => (v1::FailKind::Unspecified, String::new()),
        };
        let result = summary::load_result_json(&self.context, record).await?;
        // The log has no codes. Clients continue after this error, and no data can precede its key and its sentence.
        let has_no_rows = kind == v1::FailKind::Job && message.starts_with(&format!("prepare: {NO_ROWS}"));
        let code = ErrorCode::encode(has_no_rows.then_some(ErrorCode::NoRows));
        Ok(v1::JobEnded { state: state_name(&record.state).to_owned(), kind: kind.into(), message, error: None, result, code })
    }
}

/// Streams a job's events until the job ends, the client disconnects or the term ends.
async fn forward_events(
    feed: Arc<JobFeed>,
    events: mpsc::Sender<Result<v1::WatchJobResponse, Status>>,
    context: CoordinatorContext,
) {
    let mut changes = feed.subscribe();
    let mut cursor = 0;
    loop {
        changes.borrow_and_update();
        let (new_events, next_cursor) = feed.events_since(cursor);
        cursor = next_cursor;
        for event in new_events {
            let is_last = matches!(event.event, Some(WatchEvent::Ended(_)));
            if events.send(Ok(event)).await.is_err() || is_last {
                return;
            }
        }
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = events.closed() => return,
            // The client may already have disconnected.
            () = context.closing.cancelled() => return drop(events.send(Err(context.step_down_status())).await),
        }
    }
}

/// Streams a job's log lines. With `follow`, continues until the job ends or that context's term does. A nonzero `tail`
/// keeps only that many of the existing lines, and `trace` includes trace-level lines.
async fn forward_lines(
    feed: Arc<JobFeed>,
    lines: mpsc::Sender<Result<v1::GetJobLogResponse, Status>>,
    follow: Option<CoordinatorContext>,
    tail: usize,
    trace: bool,
) {
    let mut changes = feed.subscribe();
    let (mut cursor, mut is_first_batch) = (0, true);
    loop {
        changes.borrow_and_update();
        let (mut new_lines, next_cursor, ended) = feed.lines_since(cursor);
        cursor = next_cursor;
        new_lines.retain(|line| trace || line.level != TRACE);
        if is_first_batch && tail > 0 {
            new_lines.drain(..new_lines.len().saturating_sub(tail));
        }
        is_first_batch = false;
        for line in new_lines {
            if lines.send(Ok(v1::GetJobLogResponse { line: Some(line) })).await.is_err() {
                return;
            }
        }
        let Some(context) = follow.as_ref().filter(|_| !ended) else { return };
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = lines.closed() => return,
            () = context.closing.cancelled() => return drop(lines.send(Err(context.step_down_status())).await),
        }
    }
}

/// Returns the reason why a job is waiting, or an empty string if it is not.
async fn waiting_reason(context: &CoordinatorContext, job: &JobId) -> Result<String, Status> {
    Ok(describe_wait(context, job).await.map_err(|_| stopping_status())?.unwrap_or_default())
}

//! The worker service: the gRPC API with which workers join the cluster, fetch their inputs and push their partial
//! results (partials).
//!
//! Most calls are forwarded to the coordinator's event loop. Workers also use this service to join the distributed
//! query engine and to receive schema inference tasks.
//!
//! Some protobuf names are kept for compatibility: a `message` is the input of one step of a distributed algorithm, a
//! `chapter` is a broadcast variable, `spent` holds a worker's timings, and a `Piece` requests at most `most` bytes
//! starting at offset `from`.

use std::pin::Pin;
use std::sync::{Arc, LazyLock, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use sheaf_cluster_runtime::auth::{ConnectionOrigin, LogDecision, LogRateLimiter};
use sheaf_cluster_runtime::broadcast::is_transient_key;
use sheaf_cluster_runtime::compatibility::{BuildVersions, check_compatibility, qualify_kernel_hash};
use sheaf_cluster_runtime::hold;
use sheaf_cluster_runtime::leader::{TERM_CONFIRMED_KEY, not_leader_status};
use sheaf_cluster_scheduler::exchange::{ExchangeEvent, ExchangeMessage};
use sheaf_cluster_scheduler::id::{Step, WorkerId};
use sheaf_cluster_scheduler::{SchedulerEvent, WorkerCapabilities};
use sheaf_data_storage::documents::slice_clamped;
use sheaf_errors::{DiagnosticCode, ErrorCode, ExecutionError, ExecutionErrorKind};
use sheaf_model_spec::rate_limiter::RateLimiter;
use sheaf_proto::convert::{DecodedBlock, DecodedStage, DecodedToken, MissingFieldError};
use sheaf_proto::v1;
use sheaf_proto::v1::join_cluster_request::Report;
use sheaf_proto::v1::worker_service_server::WorkerService;
use sheaf_sql_distributed::{QueryScheduler, QuerySignal, QueryWorker};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming};
use tracing::{debug, warn};

use super::reassembly::PartialAssembler;
use super::schema_pool::SchemaPool;
use crate::context::{CoordinatorContext, stopping_status};
use crate::event_loop::{LoopHandle, LoopInput, LoopProgress, PushedPartials, PushedValue, ValueLabel};
use crate::stages::merge_pool::{QueueTicket, SMALL_PARTIAL_BYTES};

/// The time without a new piece after which an incomplete partial loses its reservation in the merge queue.
const STALLED_AFTER: Duration = Duration::from_secs(5);

/// Limits the warnings about rejected workers, which keep asking to join during a rolling upgrade.
static REJECTION_LOG_LIMITER: LazyLock<LogRateLimiter> = LazyLock::new(LogRateLimiter::default);

/// Implements [`WorkerService`] using the event loop.
pub struct WorkerServiceImpl {
    /// The coordinator's shared state.
    pub context: CoordinatorContext,
    /// The hash of the coordinator's kernel self-test. A worker with a different hash would not give bit-for-bit
    /// identical results.
    pub kernel_hash: String,
    /// Reassembles partials that arrive in several pieces.
    pub assembler: PartialAssembler,
    /// The workers that accept schema inference tasks.
    pub schema_pool: Arc<SchemaPool>,
    /// The turns of the Python functions that have a rate limit.
    pub rate_limiter: Mutex<RateLimiter>,
}

impl WorkerServiceImpl {
    /// Returns the reason why a worker with these versions and this kernel self-test may not join, if there is one.
    fn check_worker_build(&self, versions: Option<&BuildVersions>, kernels: &str) -> Result<(), String> {
        check_compatibility(versions, Some(&BuildVersions::current())).map_err(|mismatch| mismatch.to_string())?;
        let expected = qualify_kernel_hash(&self.kernel_hash);
        if kernels != expected {
            return Err(format!(
                "the worker's numerical kernels give different results than the coordinator's (self-test {kernels} instead \
                 of {expected}); use the same build and a supported processor"
            ));
        }
        Ok(())
    }

    /// Asks a quorum whether this node is still the leader.
    async fn confirm_leadership(&self) -> Result<(), Status> {
        let leadership = &self.context.leadership;
        leadership.confirm().await.map_err(|error| {
            debug!(%error, "a worker has served a later term, and no quorum confirms this one");
            not_leader_status(leadership.leader_address().as_deref())
        })
    }

    /// Waits until the merge queue has capacity for the partials that begin with this request, and reserves it.
    ///
    /// Returns `None` without waiting if the partials are small, or if the request continues a partial that was already
    /// admitted.
    async fn admit(&self, request: &v1::PushBlocksRequest) -> Option<QueueTicket> {
        // The partition results of a reduce-scatter step are all retained until the step ends, so they must not wait
        // for each other.
        let partials = request.blocks.iter().filter(|block| block.partition.is_none());
        // `more` is the number of bytes that later requests will carry.
        let bytes =
            partials.fold(0, |bytes: u64, block| bytes.saturating_add(block.more).saturating_add(block.value.len() as u64));
        if bytes <= SMALL_PARTIAL_BYTES as u64 || self.assembler.is_continued_by(request) {
            return None;
        }
        let mut admission = std::pin::pin!(self.context.merge_pool.admit(bytes));
        loop {
            match tokio::time::timeout(STALLED_AFTER, &mut admission).await {
                Ok(ticket) => return ticket,
                Err(_) => self.assembler.release_stalled(STALLED_AFTER),
            }
        }
    }

    /// Returns a byte range of the step input, reduce request or broadcast variable with this content key.
    async fn fetch_payload(&self, key: String, piece: Option<v1::Piece>) -> Result<v1::FetchDocumentResponse, Status> {
        let (reply, payload) = oneshot::channel();
        self.context.events.send(LoopInput::FetchPayload(key, reply));
        let payload = payload.await.map_err(|_| stopping_status())?.ok_or_else(|| Status::not_found("the step is over"))?;
        let document =
            slice_clamped(&payload, piece.map_or(0..u64::MAX, |piece| piece.from..piece.from.saturating_add(piece.most)));
        self.context.metrics.step_input_sent(document.len());
        Ok(v1::FetchDocumentResponse { document, size: payload.len() as u64 })
    }
}

type CommandStream = Pin<Box<dyn Stream<Item = Result<v1::JoinClusterResponse, Status>> + Send>>;

#[tonic::async_trait]
impl WorkerService for WorkerServiceImpl {
    type JoinClusterStream = CommandStream;

    async fn join_cluster(&self, request: Request<Streaming<v1::JoinClusterRequest>>) -> Result<Response<CommandStream>, Status> {
        self.context.check_accepting()?;
        let address = request.extensions().get::<ConnectionOrigin>().map_or_else(String::new, |origin| origin.address.clone());
        let versions = BuildVersions::read_from(request.metadata());
        let mut reports = request.into_inner();
        let Some(Report::Hello(hello)) = reports.message().await?.and_then(|r| r.report) else {
            return Err(Status::invalid_argument("the first message from a worker must be a hello"));
        };
        if let Err(reason) = self.check_worker_build(versions.as_ref(), &hello.kernels) {
            if REJECTION_LOG_LIMITER.record_event() != LogDecision::Suppress {
                warn!(code = %DiagnosticCode::WorkerRejected, name = hello.name, from = address, reason, "worker rejected");
            }
            let mut status = Status::failed_precondition(reason);
            BuildVersions::current().write_to(status.metadata_mut());
            return Err(status);
        }
        // If the worker has served a later term, this node was deposed, or the cluster was restored or created again.
        let needs_confirmation = hello.last_term > self.context.epoch;
        if needs_confirmation {
            self.confirm_leadership().await?;
        }
        // Its work has ended with the previous leader, so an incompatible worker can leave at once.
        if self.context.fleet.lock().incompatible_launches.contains(&hello.name) {
            let leave = v1::Leave { reason: "the worker's settings or version are outdated".to_owned(), rejoin: false };
            let command =
                Ok::<_, Status>(v1::JoinClusterResponse { command: Some(v1::join_cluster_response::Command::Leave(leave)) });
            let mut response = Response::new(Box::pin(tokio_stream::once(command)) as CommandStream);
            BuildVersions::current().write_to(response.metadata_mut());
            return Ok(response);
        }
        let (commands, outgoing) = mpsc::unbounded_channel();
        let (reply, assigned_id) = oneshot::channel();
        let events = self.context.events.clone();
        events.send(LoopInput::WorkerJoined { hello, address, commands, reply });
        let worker = assigned_id.await.map_err(|_| Status::unavailable("the coordinator is stopping"))?;
        let assembler = self.assembler.clone();
        tokio::spawn(async move {
            forward_reports(worker, reports, events).await;
            assembler.discard_worker(worker.0);
        });
        // End the stream at shutdown, or it would keep the coordinator from stopping.
        let outgoing = UnboundedReceiverStream::new(outgoing);
        let until_closing = futures::StreamExt::take_until(outgoing, self.context.closing.clone().cancelled_owned());
        let mut response = Response::new(Box::pin(until_closing) as CommandStream);
        BuildVersions::current().write_to(response.metadata_mut());
        if needs_confirmation {
            response.metadata_mut().insert(TERM_CONFIRMED_KEY, MetadataValue::from_static("1"));
        }
        Ok(response)
    }

    async fn fetch_document(
        &self,
        request: Request<v1::FetchDocumentRequest>,
    ) -> Result<Response<v1::FetchDocumentResponse>, Status> {
        let v1::FetchDocumentRequest { hash, piece } = request.into_inner();
        // A transient key refers to a payload in the event loop's memory, not to a stored document.
        if is_transient_key(&hash) {
            return self.fetch_payload(hash, piece).await.map(Response::new);
        }
        if hold::is_enabled() {
            let held = tokio::task::spawn_blocking(|| hold::wait_while_held("fetch", 0)).await;
            held.map_err(|error| Status::internal(error.to_string()))?.map_err(|error| Status::internal(error.message))?;
        }
        let documents = crate::tenancy::find_worker_documents(&self.context, &hash).await;
        let document = match piece {
            // A worker that fetches pieces verifies the hash of the whole document itself.
            Some(v1::Piece { from, most }) => documents.get_range(&hash, from..from.saturating_add(most)).await,
            None => documents.get_bytes(&hash).await.map(|document| (document, 0)),
        };
        let (document, size) = document.map_err(|error| Status::internal(error.message))?;
        self.context.metrics.document_sent(document.len());
        Ok(Response::new(v1::FetchDocumentResponse { document, size }))
    }

    async fn fetch_message(
        &self,
        request: Request<v1::FetchMessageRequest>,
    ) -> Result<Response<v1::FetchMessageResponse>, Status> {
        let request = request.into_inner();
        let DecodedStage(stage) = request.stage.try_into()?;
        let (reply, step_input) = oneshot::channel();
        self.context.events.send(LoopInput::FetchStepInput { stage, step: Step(request.step), reply });
        let step_input = step_input.await.map_err(|_| Status::unavailable("the coordinator is stopping"))?;
        let step_input = step_input.ok_or_else(|| Status::not_found("the step is over"))?;
        let (step_input, size) = match request.piece {
            Some(v1::Piece { from, most }) => {
                (slice_clamped(&step_input, from..from.saturating_add(most)), step_input.len() as u64)
            }
            None => (step_input, 0),
        };
        Ok(Response::new(v1::FetchMessageResponse { message: step_input, size }))
    }

    async fn fetch_chapters(
        &self,
        request: Request<v1::FetchChaptersRequest>,
    ) -> Result<Response<v1::FetchChaptersResponse>, Status> {
        let request = request.into_inner();
        let DecodedStage(stage) = request.stage.try_into()?;
        let (reply, variables) = oneshot::channel();
        let (range, accepts_keys) = (request.from..request.to, request.accepts_keys);
        self.context.events.send(LoopInput::FetchBroadcastVariables { stage, range, accepts_keys, reply });
        let variables = variables.await.map_err(|_| Status::unavailable("the coordinator is stopping"))?;
        let variables =
            variables.ok_or_else(|| Status::not_found("the stage is over or does not have the requested broadcast variables"))?;
        self.context.metrics.broadcast_variables_sent(variables.chapters.iter().map(Bytes::len).sum());
        Ok(Response::new(variables))
    }

    async fn fetch_vended_keys(
        &self,
        request: Request<v1::FetchVendedKeysRequest>,
    ) -> Result<Response<v1::FetchVendedKeysResponse>, Status> {
        let keys = self.context.execution.stores.find_vended_keys(&request.get_ref().location).await;
        let keys = serde_json::to_vec(&keys.map_err(|error| Status::unavailable(error.to_string()))?);
        Ok(Response::new(v1::FetchVendedKeysResponse { keys: keys.map_err(|error| Status::internal(error.to_string()))? }))
    }

    async fn reserve_call(&self, request: Request<v1::ReserveCallRequest>) -> Result<Response<v1::ReserveCallResponse>, Status> {
        static CLOCK_START: LazyLock<Instant> = LazyLock::new(Instant::now);
        self.context.check_accepting()?;
        let v1::ReserveCallRequest { function, interval_ns } = request.into_inner();
        let mut limiter = self.rate_limiter.lock().unwrap_or_else(PoisonError::into_inner);
        let turn = limiter.reserve(&function, Duration::from_nanos(interval_ns), CLOCK_START.elapsed());
        Ok(Response::new(v1::ReserveCallResponse { is_granted: turn.is_granted, wait_ns: turn.wait.as_nanos() as u64 }))
    }

    type FollowQueriesStream = Pin<Box<dyn Stream<Item = Result<v1::FollowQueriesResponse, Status>> + Send>>;

    async fn follow_queries(
        &self,
        request: Request<v1::FollowQueriesRequest>,
    ) -> Result<Response<Self::FollowQueriesStream>, Status> {
        self.context.check_accepting()?;
        let v1::FollowQueriesRequest { name, threads, memory_bytes, python, pool } = request.into_inner();
        let scheduler = self.context.queries.scheduler().clone();
        let signals = scheduler.subscribe_signals();
        let capabilities = WorkerCapabilities { pool, ..WorkerCapabilities::from(python.unwrap_or_default()) };
        scheduler.add_worker_with_capabilities(&name, QueryWorker { threads, memory: memory_bytes }, capabilities).await;
        let membership = QueryEngineMembership { name, scheduler };
        let signals = tokio_stream::wrappers::BroadcastStream::new(signals).map(move |signal| {
            // The stream owns the membership, so the worker leaves the query engine when the stream is dropped.
            let _member = &membership;
            // A lagging worker gets a signal to poll for tasks in place of the signals that it missed.
            Ok(v1::FollowQueriesResponse {
                signal: Some(signal.map_or(signal_to_proto(QuerySignal::TasksAvailable), signal_to_proto)),
            })
        });
        let until_closing = futures::StreamExt::take_until(signals, self.context.closing.clone().cancelled_owned());
        Ok(Response::new(Box::pin(until_closing)))
    }

    async fn leave_queries(
        &self,
        request: Request<v1::LeaveQueriesRequest>,
    ) -> Result<Response<v1::LeaveQueriesResponse>, Status> {
        let name = request.into_inner().name;
        tokio::select! {
            () = self.context.queries.scheduler().drain_worker(&name) => Ok(Response::new(v1::LeaveQueriesResponse {})),
            () = self.context.closing.cancelled() => Err(stopping_status()),
        }
    }

    type InferSchemasStream = Pin<Box<dyn Stream<Item = Result<v1::InferSchemasResponse, Status>> + Send>>;

    async fn infer_schemas(
        &self,
        request: Request<Streaming<v1::InferSchemasRequest>>,
    ) -> Result<Response<Self::InferSchemasStream>, Status> {
        self.context.check_accepting()?;
        let (commands, outgoing) = mpsc::unbounded_channel();
        Arc::clone(&self.schema_pool).accept(request.into_inner(), commands).await?;
        let outgoing = UnboundedReceiverStream::new(outgoing);
        let until_closing = futures::StreamExt::take_until(outgoing, self.context.closing.clone().cancelled_owned());
        Ok(Response::new(Box::pin(until_closing)))
    }

    async fn push_blocks(&self, request: Request<v1::PushBlocksRequest>) -> Result<Response<v1::PushBlocksResponse>, Status> {
        let request = request.into_inner();
        let ticket = self.admit(&request).await;
        let is_small = request.blocks.iter().map(|block| block.value.len()).sum::<usize>() <= SMALL_PARTIAL_BYTES;
        let can_run_inline = is_small && !self.assembler.is_continued_by(&request);
        let (assembler, events) = (self.assembler.clone(), self.context.events.clone());
        let receive = move || {
            if let Some(request) = assembler.add_piece(request, ticket)? {
                events.send(LoopInput::Partials(decode_partials(request)?));
            }
            Ok::<(), Status>(())
        };
        // Copying and hashing megabytes would delay the heartbeats that this runtime reads.
        if can_run_inline {
            receive()?;
        } else {
            tokio::task::spawn_blocking(receive).await.map_err(|error| Status::internal(error.to_string()))??;
        }
        Ok(Response::new(v1::PushBlocksResponse {}))
    }
}

/// A worker's membership in the query engine. Dropping it reports the worker as lost.
struct QueryEngineMembership {
    name: String,
    scheduler: QueryScheduler,
}

impl Drop for QueryEngineMembership {
    fn drop(&mut self) {
        let (name, scheduler) = (std::mem::take(&mut self.name), self.scheduler.clone());
        tokio::spawn(async move { scheduler.remove_worker(&name).await });
    }
}

fn signal_to_proto(signal: QuerySignal) -> v1::follow_queries_response::Signal {
    use v1::follow_queries_response::Signal as WireSignal;
    match signal {
        QuerySignal::TasksAvailable => WireSignal::Work(v1::QueryWork {}),
        QuerySignal::Cancel(query) => WireSignal::Cancelled(query),
        QuerySignal::Ended(query) => WireSignal::Ended(query),
    }
}

/// Converts a complete push request to an event loop input, and hashes each value.
fn decode_partials(request: v1::PushBlocksRequest) -> Result<PushedPartials, MissingFieldError> {
    let DecodedStage(stage) = request.stage.try_into()?;
    let DecodedToken(token) = request.token.try_into()?;
    let mut values = Vec::with_capacity(request.blocks.len());
    for value in request.blocks {
        // A value is the result of a reduce-scatter partition, a sum over a range of shards, or a block (a subtree of
        // the fixed reduction tree over the shards).
        let label = match (value.partition, value.range) {
            (Some(partition), _) => ValueLabel::Partition(partition),
            (None, Some(range)) => ValueLabel::Sum(range.start..range.end),
            (None, None) => ValueLabel::Block(DecodedBlock::try_from(value.block)?.0),
        };
        let digest =
            if value.present { xxhash_rust::xxh3::xxh3_64(&value.value) } else { sheaf_cluster_scheduler::EMPTY_PARTIAL_DIGEST };
        values.push(PushedValue { label, value: value.present.then_some(value.value), digest });
    }
    let worker_times = request.spent.unwrap_or_default();
    Ok(PushedPartials { worker: WorkerId(request.worker), stage, step: Step(request.step), token, values, worker_times })
}

/// Forwards a worker's reports until its stream ends, and then reports the worker as lost.
async fn forward_reports(worker: WorkerId, mut reports: Streaming<v1::JoinClusterRequest>, events: LoopHandle) {
    let reason = loop {
        match reports.next().await {
            Some(Ok(report)) => match report.report.map(|r| decode_report(worker, r)) {
                Some(Ok(input)) => events.send(input),
                Some(Err(missing)) => break missing.to_string(),
                None => break "the worker sent an empty report".to_owned(),
            },
            Some(Err(status)) => {
                debug!(worker = worker.0, %status, "a worker's control stream broke");
                break match status.code() {
                    // These codes come from decoding a report, and not from the transport.
                    tonic::Code::OutOfRange | tonic::Code::Internal => format!("its control stream broke: {}", status.message()),
                    _ => "its connection broke: its process was killed, or its machine or network failed".to_owned(),
                };
            }
            None => break "the worker closed its control stream".to_owned(),
        }
    };
    events.send(LoopInput::Event(SchedulerEvent::WorkerLost { worker, reason }));
}

/// Converts a worker's report to an event loop input.
fn decode_report(worker: WorkerId, report: Report) -> Result<LoopInput, MissingFieldError> {
    Ok(match report {
        Report::Hello(_) => return Err(MissingFieldError("a valid report (the worker sent a second hello)")),
        Report::Heartbeat(heartbeat) => LoopInput::Heartbeat(worker, heartbeat),
        Report::JobOutput(output) => LoopInput::JobOutput(worker, output),
        Report::NodeReport(report) => LoopInput::NodeReport(worker, report),
        Report::SmallBlocks(blocks) => LoopInput::Partials(decode_partials(blocks)?),
        Report::Leaving(_) => LoopInput::Event(SchedulerEvent::DrainRequested { worker }),
        Report::Prepared(prepared) => {
            let DecodedStage(stage) = prepared.stage.try_into()?;
            let DecodedToken(token) = prepared.token.try_into()?;
            LoopInput::Event(SchedulerEvent::Prepared { worker, stage, token })
        }
        Report::ShardFailed(failure) => {
            let kind = failure.kind();
            let DecodedStage(stage) = failure.stage.try_into()?;
            let DecodedToken(token) = failure.token.try_into()?;
            // `own` means that the error may be specific to this worker, so that another one could succeed.
            let error = ExecutionError {
                retry: failure.retry,
                own: failure.own,
                code: ErrorCode::from_name(&failure.code),
                ..ExecutionError::new(decode_error_kind(kind), failure.message)
            };
            LoopInput::ShardFailed { worker, stage, token, shard: failure.shard, error }
        }
        Report::ReduceFailed(failure) => {
            let DecodedStage(stage) = failure.stage.try_into()?;
            let DecodedToken(token) = failure.token.try_into()?;
            let body = ExchangeEvent::Failed { worker, token, message: failure.message };
            LoopInput::Event(SchedulerEvent::Exchange(ExchangeMessage { stage, step: Step(failure.step), body }))
        }
        Report::LoopProgress(progress) => LoopInput::LoopProgress(Box::new(decode_loop_progress(worker, progress)?)),
        Report::ShardsReturned(returned) => {
            let DecodedStage(stage) = returned.stage.try_into()?;
            let DecodedToken(token) = returned.token.try_into()?;
            let ranges = returned.ranges.iter().map(|r| r.start..r.end).collect();
            LoopInput::Event(SchedulerEvent::ShardsReturned { worker, stage, token, ranges })
        }
    })
}

fn decode_loop_progress(worker: WorkerId, progress: v1::LoopProgress) -> Result<LoopProgress, MissingFieldError> {
    let status = progress.status();
    let DecodedStage(stage) = progress.stage.try_into()?;
    let DecodedToken(token) = progress.token.try_into()?;
    let reports = postcard::from_bytes(&progress.reports).map_err(|_| MissingFieldError("valid reports of a step loop"))?;
    let error = (!progress.error.is_empty()).then(|| serde_json::from_slice(progress.error.as_bytes())).transpose();
    let error = error.map_err(|_| MissingFieldError("a valid error of a step loop"))?;
    let worker_times = progress.spent.unwrap_or_default();
    Ok(LoopProgress {
        worker,
        stage,
        step: Step(progress.step),
        token,
        status,
        steps: progress.steps,
        reports,
        worker_times,
        error,
    })
}

fn decode_error_kind(kind: v1::FailKind) -> ExecutionErrorKind {
    match kind {
        v1::FailKind::Job => ExecutionErrorKind::Job,
        v1::FailKind::Data => ExecutionErrorKind::Data,
        v1::FailKind::Limit => ExecutionErrorKind::Limit,
        v1::FailKind::Deadline => ExecutionErrorKind::Deadline,
        v1::FailKind::Unspecified | v1::FailKind::Internal => ExecutionErrorKind::Internal,
    }
}

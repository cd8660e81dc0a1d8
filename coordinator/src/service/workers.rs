//! The worker service: the gRPC API with which workers join the cluster, fetch inputs and push partials.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sheaf_cluster::SchedulerEvent;
use sheaf_cluster::exchange::{ExchangeEvent, ExchangeMessage};
use sheaf_cluster::id::{Step, WorkerId};
use sheaf_proto::convert::{DecodedBlock, DecodedStage, DecodedToken, MissingFieldError};
use sheaf_proto::v1::{self, join_cluster_request::Report, worker_service_server::WorkerService};
use sheaf_query::{QueryScheduler, QuerySignal, QueryWorker};
use sheaf_records::documents::slice_clamped;
use sheaf_records::error::{ExecutionError, ExecutionErrorKind};
use sheaf_runtime::auth::ConnectionOrigin;
use sheaf_runtime::broadcast::is_transient_key;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Response, Status, Streaming};

use super::reassembly::PartialAssembler;
use super::schema_pool::SchemaPool;
use crate::context::{CoordinatorContext, stopping_status};
use crate::event_loop::{LoopHandle, LoopInput, PushedPartials, PushedValue, ValueLabel};
use crate::merge_pool::{QueueTicket, SMALL_PARTIAL_BYTES};

/// The time without a further piece after which a partial no longer keeps other senders waiting.
const STALLED_AFTER: Duration = Duration::from_secs(5);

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
}

impl WorkerServiceImpl {
    /// Waits until the merge queue has room for the partials that begin with this request.
    async fn admit(&self, request: &v1::PushBlocksRequest) -> Option<QueueTicket> {
        // Results of partitions are all kept until the step ends, so they must not wait for each other.
        let partials = request.blocks.iter().filter(|block| block.partition.is_none());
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

    /// Returns a piece of the step input, reduce request or broadcast variable with this content key.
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

type Commands = Pin<Box<dyn Stream<Item = Result<v1::JoinClusterResponse, Status>> + Send>>;

#[tonic::async_trait]
impl WorkerService for WorkerServiceImpl {
    type JoinClusterStream = Commands;

    async fn join_cluster(&self, request: Request<Streaming<v1::JoinClusterRequest>>) -> Result<Response<Commands>, Status> {
        self.context.check_accepting()?;
        let address = request.extensions().get::<ConnectionOrigin>().map_or_else(String::new, |origin| origin.address.clone());
        let mut reports = request.into_inner();
        let Some(Report::Hello(hello)) = reports.message().await?.and_then(|r| r.report) else {
            return Err(Status::invalid_argument("the first message from a worker must be a hello"));
        };
        if hello.kernels != self.kernel_hash {
            return Err(Status::failed_precondition(format!(
                "the worker's numerical kernels give different results than the coordinator's (self-test {} instead of \
                 {}); use the same build and a supported processor",
                hello.kernels, self.kernel_hash
            )));
        }
        let (commands, outgoing) = mpsc::unbounded_channel();
        let (reply, assigned_id) = oneshot::channel();
        let events = self.context.events.clone();
        events.send(LoopInput::Joined { hello, address, commands, reply });
        let worker = assigned_id.await.map_err(|_| Status::unavailable("the coordinator is stopping"))?;
        let assembler = self.assembler.clone();
        tokio::spawn(async move {
            forward_reports(worker, reports, events).await;
            assembler.discard_worker(worker.0);
        });
        // End the stream at shutdown, or it would keep the coordinator from stopping.
        let outgoing = UnboundedReceiverStream::new(outgoing);
        let until_closing = futures::StreamExt::take_until(outgoing, self.context.closing.clone().cancelled_owned());
        Ok(Response::new(Box::pin(until_closing)))
    }

    async fn fetch_document(
        &self,
        request: Request<v1::FetchDocumentRequest>,
    ) -> Result<Response<v1::FetchDocumentResponse>, Status> {
        let v1::FetchDocumentRequest { hash, piece } = request.into_inner();
        if is_transient_key(&hash) {
            return self.fetch_payload(hash, piece).await.map(Response::new);
        }
        let documents = &self.context.documents;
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
        let (reply, message) = oneshot::channel();
        self.context.events.send(LoopInput::FetchStepInput { stage, step: Step(request.step), reply });
        let message = message.await.map_err(|_| Status::unavailable("the coordinator is stopping"))?;
        let message = message.ok_or_else(|| Status::not_found("the step is over"))?;
        let (message, size) = match request.piece {
            Some(v1::Piece { from, most }) => (slice_clamped(&message, from..from.saturating_add(most)), message.len() as u64),
            None => (message, 0),
        };
        Ok(Response::new(v1::FetchMessageResponse { message, size }))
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

    type FollowQueriesStream = Pin<Box<dyn Stream<Item = Result<v1::FollowQueriesResponse, Status>> + Send>>;

    async fn follow_queries(
        &self,
        request: Request<v1::FollowQueriesRequest>,
    ) -> Result<Response<Self::FollowQueriesStream>, Status> {
        self.context.check_accepting()?;
        let v1::FollowQueriesRequest { name, threads, memory_bytes } = request.into_inner();
        let scheduler = self.context.queries.scheduler().clone();
        let signals = scheduler.subscribe_signals();
        scheduler.add_worker(&name, QueryWorker { threads, memory: memory_bytes }).await;
        let membership = QueryEngineMembership { name, scheduler };
        let signals = tokio_stream::wrappers::BroadcastStream::new(signals).map(move |signal| {
            // The stream owns the membership, so the worker leaves the query engine when the stream is dropped.
            let _member = &membership;
            // A lagging worker gets a signal to poll for tasks in place of the signals that it missed.
            Ok(v1::FollowQueriesResponse { signal: Some(signal.map_or(wire_signal(QuerySignal::TasksAvailable), wire_signal)) })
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
                events.send(LoopInput::Blocks(decode_partials(request)?));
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

fn wire_signal(signal: QuerySignal) -> v1::follow_queries_response::Signal {
    use v1::follow_queries_response::Signal as Wire;
    match signal {
        QuerySignal::TasksAvailable => Wire::Work(v1::QueryWork {}),
        QuerySignal::Cancel(query) => Wire::Cancelled(query),
        QuerySignal::Ended(query) => Wire::Ended(query),
    }
}

fn decode_partials(request: v1::PushBlocksRequest) -> Result<PushedPartials, MissingFieldError> {
    let DecodedStage(stage) = request.stage.try_into()?;
    let DecodedToken(token) = request.token.try_into()?;
    let mut blocks = Vec::with_capacity(request.blocks.len());
    for value in request.blocks {
        let label = match (value.partition, value.range) {
            (Some(partition), _) => ValueLabel::Partition(partition),
            (None, Some(range)) => ValueLabel::Sum(range.start..range.end),
            (None, None) => ValueLabel::Block(DecodedBlock::try_from(value.block)?.0),
        };
        // Seed the hash with `present`, so that an empty leaf and a value of zero bytes have different digests.
        let digest = xxhash_rust::xxh3::xxh3_64_with_seed(&value.value, u64::from(value.present));
        blocks.push(PushedValue { label, value: value.present.then_some(value.value), digest });
    }
    let spent = request.spent.unwrap_or_default();
    Ok(PushedPartials {
        worker: WorkerId(request.worker),
        stage,
        step: Step(request.step),
        token,
        values: blocks,
        worker_times: spent,
    })
}

/// Forwards a worker's reports until its stream ends, and then reports the worker as lost.
async fn forward_reports(worker: WorkerId, mut reports: Streaming<v1::JoinClusterRequest>, events: LoopHandle) {
    let reason = loop {
        match reports.next().await {
            Some(Ok(report)) => match report.report.map(|r| decode_report(worker, r)) {
                Some(Ok(input)) => events.send(input),
                Some(Err(missing)) => break missing.to_string(),
                None => break "it sent an empty report".to_owned(),
            },
            Some(Err(status)) => break format!("its control stream broke: {}", status.message()),
            None => break "it closed its control stream".to_owned(),
        }
    };
    events.send(LoopInput::Event(SchedulerEvent::WorkerLost { worker, reason }));
}

fn decode_report(worker: WorkerId, report: Report) -> Result<LoopInput, MissingFieldError> {
    Ok(match report {
        Report::Hello(_) => return Err(MissingFieldError("a valid report (the worker sent a second hello)")),
        Report::Heartbeat(heartbeat) => LoopInput::Heartbeat(worker, heartbeat),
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
            let error = ExecutionError {
                retry: failure.retry,
                own: failure.own,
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
        Report::ShardsReturned(returned) => {
            let DecodedStage(stage) = returned.stage.try_into()?;
            let DecodedToken(token) = returned.token.try_into()?;
            let ranges = returned.ranges.iter().map(|r| r.start..r.end).collect();
            LoopInput::Event(SchedulerEvent::ShardsReturned { worker, stage, token, ranges })
        }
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

//! Command dispatch: executes the coordinator's commands during one session (one connection to the coordinator).
//!
//! The coordinator opens a *stage*, which is a distributed algorithm or a set of independent tasks, and sends a
//! `Compute` command for each of its steps. The worker responds with the *partials* (partial results) of its shards. In
//! a reduce-scatter step, workers keep their partials, and a `Reduce` command tells a worker to merge one partition of
//! them. A `Compute` command may also lease many steps at once (see [`crate::stage::step_loop`]).
//!
//! When the session ends, all work in progress is canceled. The shard cache is retained for the next session.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures::FutureExt;
use sheaf_cluster_runtime::connect::ClusterCredentials;
use sheaf_cluster_scheduler::id::{FencingToken, StageId};
use sheaf_data_features::stage_spec::StageSpecification;
use sheaf_errors::{DiagnosticCode, ErrorCode, ExecutionError, ExecutionErrorKind};
use sheaf_proto::convert::{DecodedStage, DecodedToken};
use sheaf_proto::v1;
use sheaf_proto::v1::join_cluster_request::Report;
use sheaf_proto::v1::join_cluster_response::Command;
use tokio::sync::{OnceCell, mpsc, watch};
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument as _, Span, debug, error_span, warn};

use crate::control_client::{CoordinatorClient, wrap_report};
use crate::error::ShardFault;
use crate::exchange::{HeldPartials, WorkerExchange, fetch, lock};
use crate::resources::WorkerResources;
use crate::script_nodes::ScriptNodes;
use crate::stage::StageRunner;
use crate::stage::file_pages::PageCache;
use crate::stage::iterative_stage::FetchedStepInput;
use crate::stage::push::{PushChannels, PushHeader, push_partials, push_result};
use crate::stage::step_loop::{LoopRequest, RetainedReplica};
use crate::stage::timing::elapsed_nanos;

/// Tracks the open stages of a session and spawns a task for each command.
pub(crate) struct CommandDispatcher {
    /// The number that the coordinator assigned to this worker.
    worker: u64,
    client: CoordinatorClient,
    /// The sender for reports on the control stream to the coordinator.
    reports: mpsc::Sender<v1::JoinClusterRequest>,
    resources: WorkerResources,
    exchange: Arc<WorkerExchange>,
    /// The cached pages of input file lists, which stage specifications refer to.
    pages: Arc<PageCache>,
    stages: BTreeMap<StageId, Arc<OpenStage>>,
    script_nodes: ScriptNodes,
}

impl Drop for CommandDispatcher {
    fn drop(&mut self) {
        for (stage, stage_state) in std::mem::take(&mut self.stages) {
            self.exchange.close_stage(&stage);
            stage_state.close();
        }
    }
}

/// An open stage. Its specification is fetched on first use.
struct OpenStage {
    /// The content hash of the stage specification.
    spec_hash: String,
    /// The scope of the stage's Python calls as JSON, if it may make any.
    user_code_scope: Option<String>,
    /// The worker's resources, with the threads of the job's namespace.
    resources: WorkerResources,
    runner: OnceCell<Arc<StageRunner>>,
    /// Canceled when the stage is closed.
    closed: tokio_util::sync::CancellationToken,
    /// The latest step for which a `Compute` command has arrived.
    latest_step: watch::Sender<u64>,
    /// The partials of reduce-scatter steps, which other workers fetch.
    held_partials: Arc<HeldPartials>,
    /// The algorithm's state at the end of the last step loop, while the next command may be another loop.
    replica: RetainedReplica,
}

impl OpenStage {
    /// Runs the work of a step until it is done, the stage is closed, or a later step begins.
    async fn run_step(&self, step: u64, step_future: impl Future<Output = ()>) {
        let mut latest_step = self.latest_step.subscribe();
        tokio::select! {
            () = step_future => {}
            () = self.closed.cancelled() => {}
            // Other workers finished these shards first and the stage has advanced, so the result is no longer needed.
            _ = latest_step.wait_for(|latest_step| *latest_step > step) => debug!(step, "step abandoned because the stage has advanced"),
        }
    }

    /// Cancels the work in progress and drops the per-shard state.
    fn close(&self) {
        self.closed.cancel();
        if let Some(runner) = self.runner.get() {
            runner.close();
        }
    }
}

/// A decoded `Compute` command.
struct ComputeRequest {
    stage: StageId,
    step: u64,
    token: FencingToken,
    ranges: Vec<Range<u32>>,
    /// The encoded step input, unless it must be fetched.
    step_input: Bytes,
    /// Whether the step input must be fetched separately.
    needs_fetch: bool,
    /// The key under which the step input is fetched through other workers that relay it. If the key is empty, the
    /// input is fetched from the coordinator by stage and step.
    step_input_key: String,
    /// In a reduce-scatter step, tells the algorithm how to split its partials.
    routing: Option<Bytes>,
    /// The number of broadcast variables that the step uses.
    broadcast_count: u32,
    /// Present if the worker runs many steps. `step_input` is then the algorithm's state.
    step_loop: Option<v1::StepLoop>,
}

impl CommandDispatcher {
    /// Creates the dispatcher for the worker number that the coordinator assigned.
    pub(crate) fn new(
        worker: u64,
        client: CoordinatorClient,
        reports: mpsc::Sender<v1::JoinClusterRequest>,
        resources: WorkerResources,
        credentials: ClusterCredentials,
    ) -> Self {
        let exchange = resources.exchange.begin_session(worker, client.clone(), credentials);
        let pages = Arc::new(PageCache::new(client.clone(), resources.piece_bytes()));
        Self {
            worker,
            client,
            reports,
            resources,
            exchange,
            pages,
            stages: BTreeMap::new(),
            script_nodes: ScriptNodes::default(),
        }
    }

    /// Starts executing a command. Returns an error if the command violates the protocol.
    pub(crate) fn dispatch(&mut self, command: Command) -> anyhow::Result<()> {
        match command {
            Command::OpenStage(open) => {
                let DecodedStage(stage) = open.stage.try_into()?;
                let DecodedToken(token) = open.token.try_into()?;
                let resources = self.resources.in_lane(&open.claim.clone().map(Into::into).unwrap_or_default())?;
                // The protocol field `work` holds the hash of the stage specification. Its name is kept for
                // compatibility.
                let create_stage = || {
                    let (runner, closed, latest_step) = (OnceCell::new(), Default::default(), watch::Sender::new(0));
                    Arc::new(OpenStage {
                        spec_hash: open.work.clone(),
                        user_code_scope: open.user_code_scope.clone(),
                        resources,
                        runner,
                        closed,
                        latest_step,
                        held_partials: self.exchange.open_stage(&stage),
                        replica: RetainedReplica::default(),
                    })
                };
                let stage_state = Arc::clone(self.stages.entry(stage.clone()).or_insert_with(create_stage));
                let ranges = open.prepare.iter().map(|r| r.start..r.end).collect();
                self.spawn_prepare(stage, token, stage_state, ranges);
            }
            Command::Compute(compute) => {
                let DecodedStage(stage) = compute.stage.try_into()?;
                let DecodedToken(token) = compute.token.try_into()?;
                let ranges = compute.ranges.iter().map(|r| r.start..r.end).collect();
                // For compatibility, the protocol calls the step input `message` and the broadcast variables
                // `chapters`.
                let v1::Compute { step, message, fetch, message_key, routing, chapters, step_loop, .. } = compute;
                let request = ComputeRequest {
                    stage,
                    step,
                    token,
                    ranges,
                    step_input: message,
                    needs_fetch: fetch,
                    step_input_key: message_key,
                    routing,
                    broadcast_count: chapters,
                    step_loop,
                };
                match self.stages.get(&request.stage) {
                    Some(stage_state) => {
                        stage_state.latest_step.send_if_modified(|latest_step| {
                            let is_newer = *latest_step < request.step;
                            *latest_step = request.step.max(*latest_step);
                            is_newer
                        });
                        stage_state.held_partials.advance_to(step);
                        self.spawn_compute(request, Arc::clone(stage_state));
                    }
                    None => anyhow::bail!("the coordinator asked for stage {} before opening it", request.stage),
                }
            }
            Command::CloseStage(close) => {
                let DecodedStage(stage) = close.stage.try_into()?;
                self.exchange.close_stage(&stage);
                if let Some(stage_state) = self.stages.remove(&stage) {
                    stage_state.close();
                }
            }
            Command::EndJob(end) => self.resources.python.end_job(&end.job),
            Command::NodeCommand(message) => self.script_nodes.dispatch(message, &self.resources, &self.reports)?,
            Command::Peers(list) => self.exchange.peers.replace(list.peers),
            Command::Reduce(reduce) => {
                let DecodedStage(stage) = reduce.stage.clone().try_into()?;
                let DecodedToken(token) = reduce.token.try_into()?;
                let Some(stage_state) = self.stages.get(&stage).cloned() else {
                    anyhow::bail!("the coordinator asked for stage {stage} before opening it");
                };
                let (context, span) = (self.task_context(&stage_state), stage_span(self.worker, &stage));
                let header = PushHeader { worker: self.worker, stage, step: reduce.step, token };
                let task = async move { stage_state.run_step(header.step, context.reduce(&header, &reduce, &stage_state)).await };
                self.resources.network_runtime.spawn(task.instrument(span).boxed());
            }
            Command::Welcome(_) | Command::Leave(_) => anyhow::bail!("received an unexpected Welcome or Leave command"),
        }
        Ok(())
    }

    /// Spawns a task that opens the stage, preloads `ranges`, and reports the outcome.
    fn spawn_prepare(&self, stage: StageId, token: FencingToken, stage_state: Arc<OpenStage>, ranges: Vec<Range<u32>>) {
        let (context, span) = (self.task_context(&stage_state), stage_span(self.worker, &stage));
        let closed = stage_state.closed.clone();
        let task = closed.run_until_cancelled_owned(async move {
            match context.prepare(&stage_state, ranges).await {
                Ok(()) => {
                    context
                        .send_report(Report::Prepared(v1::Prepared { stage: Some((&stage).into()), token: Some(token.into()) }))
                        .await
                }
                Err(shard_fault) => context.handle_shard_failure(&stage, token, shard_fault).await,
            }
        });
        self.resources.network_runtime.spawn(task.instrument(span).boxed());
    }

    fn spawn_compute(&self, request: ComputeRequest, stage_state: Arc<OpenStage>) {
        let context = self.task_context(&stage_state);
        let span = stage_span(self.worker, &request.stage);
        let task = async move { stage_state.run_step(request.step, context.compute(request, &stage_state)).await };
        self.resources.network_runtime.spawn(task.instrument(span).boxed());
    }

    fn task_context(&self, stage_state: &OpenStage) -> CommandContext {
        let (client, reports, exchange) = (self.client.clone(), self.reports.clone(), Arc::clone(&self.exchange));
        CommandContext {
            worker: self.worker,
            client,
            reports,
            resources: stage_state.resources.clone(),
            exchange,
            pages: Arc::clone(&self.pages),
        }
    }
}

/// Returns the tracing span of a stage. It has the error level, so that no log filter removes its fields.
fn stage_span(worker: u64, stage: &StageId) -> Span {
    error_span!("stage", job = %stage.job, stage = stage.number, worker)
}

/// The handles that a spawned command task needs.
struct CommandContext {
    worker: u64,
    client: CoordinatorClient,
    reports: mpsc::Sender<v1::JoinClusterRequest>,
    resources: WorkerResources,
    exchange: Arc<WorkerExchange>,
    pages: Arc<PageCache>,
}

impl CommandContext {
    /// Reduces a partition and sends its result, or reports why that failed.
    async fn reduce(mut self, header: &PushHeader, command: &v1::Reduce, stage_state: &OpenStage) {
        let Err(fault) = self.send_reduced(header, command, stage_state).await else { return };
        debug!(step = command.step, partition = command.partition, error = %fault, "a partition could not be reduced");
        let report =
            v1::ReduceFailed { stage: command.stage.clone(), step: command.step, token: command.token, message: fault.message };
        self.send_report(Report::ReduceFailed(report)).await;
    }

    async fn send_reduced(
        &mut self,
        header: &PushHeader,
        command: &v1::Reduce,
        stage_state: &OpenStage,
    ) -> Result<(), ExecutionError> {
        let iterative_stage = self
            .runner(stage_state)
            .await?
            .iterative_stage()
            .ok_or_else(|| ExecutionError::internal("a stage of one-off tasks has no partitions"))?;
        let result = self.exchange.reduce(command, iterative_stage, &stage_state.held_partials, &self.resources).await?;
        let channels = PushChannels { data_client: &mut self.client, control_stream: &self.reports };
        let timings = v1::Spent { peer_bytes: self.exchange.peers.take_received_bytes(), ..Default::default() };
        let push_status = push_result(channels, header, command.partition, result, Some(timings), &self.resources).await;
        push_status.map_err(|status| rpc_fault("send the result", &status))
    }

    /// Executes a `Compute` command and reports a failure to the coordinator.
    async fn compute(mut self, mut request: ComputeRequest, stage_state: &OpenStage) {
        if let Some(lease) = request.step_loop.take() {
            return self.run_loop(request, lease, stage_state).await;
        }
        lock(&stage_state.replica).take();
        let (stage, token, ranges) = (request.stage.clone(), request.token, request.ranges.clone());
        let first_shard = ranges.first().map_or(0, |r| r.start);
        let result = match self.runner(stage_state).await {
            Ok(runner) => self.compute_and_push(request, runner, &stage_state.held_partials).await,
            Err(fault) => Err(ShardFault { shard: first_shard, fault: fault.context("open the stage") }),
        };
        let Err(shard_fault) = result else { return };
        // Nothing was sent for this command, so return the other shards without counting them as failed. Do that before
        // reporting the failure, which may close the stage.
        let remaining_ranges = remove_shard(ranges, shard_fault.shard);
        if shard_fault.fault.retry && !remaining_ranges.is_empty() {
            let ranges = remaining_ranges.into_iter().map(|r| v1::ShardRange { start: r.start, end: r.end }).collect();
            let (stage, token) = (Some((&stage).into()), Some(token.into()));
            self.send_report(Report::ShardsReturned(v1::ShardsReturned { stage, token, ranges })).await;
        }
        self.handle_shard_failure(&stage, token, shard_fault).await;
    }

    /// Executes a `Compute` command that leases many steps.
    async fn run_loop(mut self, mut request: ComputeRequest, lease: v1::StepLoop, stage_state: &OpenStage) {
        let loop_request = LoopRequest {
            header: PushHeader { worker: self.worker, stage: request.stage.clone(), step: request.step, token: request.token },
            lease,
            ranges: request.ranges.clone(),
            exchange: Arc::clone(&self.exchange),
            held_partials: Arc::clone(&stage_state.held_partials),
            control_stream: self.reports.clone(),
        };
        let open = async {
            let runner = self.runner(stage_state).await?;
            let state = self.fetch_step_input(&mut request, &runner).await?.step_input;
            Ok((runner, state))
        };
        loop_request.run(open, &stage_state.replica).await;
    }

    /// Opens the stage and preloads the shards that this worker is about to take over.
    async fn prepare(&self, stage_state: &OpenStage, ranges: Vec<Range<u32>>) -> Result<(), ShardFault> {
        let first_shard = ranges.first().map_or(0, |r| r.start);
        let runner = self.runner(stage_state).await;
        let runner = runner.map_err(|fault| ShardFault { shard: first_shard, fault: fault.context("open the stage") })?;
        if ranges.is_empty() {
            return Ok(());
        }
        let preload_task = AbortOnDropHandle::new(self.resources.io_runtime.spawn(async move { runner.prepare(&ranges).await }));
        preload_task
            .await
            .map_err(|e| ShardFault { shard: first_shard, fault: retryable(format!("the preload task was aborted: {e}")) })?
    }

    /// Fetches the missing broadcast variables and, unless the command included it, the step input.
    async fn fetch_step_input(
        &mut self,
        request: &mut ComputeRequest,
        runner: &StageRunner,
    ) -> Result<FetchedStepInput, ExecutionError> {
        let missing = runner.missing_broadcasts(request.broadcast_count).await;
        // Fetch the broadcast variables, which the protocol calls chapters. A response may hold only some of them.
        let (first_missing, mut fetched) = (missing.start, Vec::new());
        loop {
            let (from, to) = (first_missing + fetched.len() as u32, request.broadcast_count);
            if from >= to {
                break;
            }
            let fetch = v1::FetchChaptersRequest { stage: Some((&request.stage).into()), from, to, accepts_keys: true };
            let response =
                self.client.fetch_chapters(fetch).await.map_err(|s| rpc_fault("fetch broadcast variables", &s))?.into_inner();
            if response.chapters.is_empty() {
                return Err(retryable(format!(
                    "fetch broadcast variables: the coordinator sent none in the range {from} to {to}"
                )));
            }
            for (index, variable) in response.chapters.into_iter().enumerate() {
                // A large variable is sent as a key, and fetched through other workers that relay it.
                fetched.push(match response.keys.get(index).filter(|key| !key.is_empty()) {
                    Some(key) => self.fetch_broadcast(key).await.map_err(|s| rpc_fault("fetch a broadcast variable", &s))?,
                    None => variable,
                });
            }
        }
        let mut step_input = std::mem::take(&mut request.step_input);
        if request.needs_fetch {
            let fetched = match request.step_input_key.as_str() {
                "" => fetch::step_input(&self.client, &request.stage, request.step, self.resources.piece_bytes()).await,
                key => self.fetch_broadcast(key).await,
            };
            step_input = fetched.map_err(|s| rpc_fault("fetch the step input", &s))?;
        }
        Ok(FetchedStepInput {
            step_input,
            broadcast_count: request.broadcast_count,
            first_broadcast_index: first_missing,
            fetched_broadcasts: fetched,
            routing: request.routing.take(),
        })
    }

    async fn fetch_broadcast(&self, key: &str) -> Result<Bytes, tonic::Status> {
        self.exchange.fetch_broadcast(key, self.resources.piece_bytes()).await
    }

    /// Computes the partials for a request and sends them to the coordinator.
    async fn compute_and_push(
        &mut self,
        mut request: ComputeRequest,
        runner: Arc<StageRunner>,
        held_partials: &HeldPartials,
    ) -> Result<(), ShardFault> {
        let first_shard = request.ranges.first().map_or(0, |r| r.start);
        let start_time = Instant::now();
        let input =
            self.fetch_step_input(&mut request, &runner).await.map_err(|fault| ShardFault { shard: first_shard, fault })?;
        let fetch_ns = if request.needs_fetch || !input.fetched_broadcasts.is_empty() { elapsed_nanos(start_time) } else { 0 };
        let ranges = request.ranges;
        // Compute on another runtime, because the network runtime must stay free to serve other workers.
        let compute_task = self.resources.io_runtime.spawn(async move { runner.compute(&ranges, input).await });
        let join_result = AbortOnDropHandle::new(compute_task).await;
        let mut result = join_result
            .map_err(|e| ShardFault { shard: first_shard, fault: retryable(format!("the compute task was aborted: {e}")) })??;
        result.fetch_ns = fetch_ns;
        result.peer_bytes = self.exchange.peers.take_received_bytes();
        result.split_partials.drain(..).for_each(|partial| held_partials.insert(request.step, partial, &self.resources.cache));
        self.resources.metrics.record_result(&result);
        debug!(step = request.step, blocks = result.blocks.len(), "step computed");
        let header = PushHeader { worker: self.worker, stage: request.stage, step: request.step, token: request.token };
        let channels = PushChannels { data_client: &mut self.client, control_stream: &self.reports };
        let push_status = push_partials(channels, &header, result, &self.resources).await;
        push_status.map_err(|s| ShardFault { shard: first_shard, fault: rpc_fault("send partials", &s) })
    }

    /// Returns the stage's runner, fetching and compiling the stage specification on first use.
    async fn runner(&self, stage_state: &OpenStage) -> Result<Arc<StageRunner>, ExecutionError> {
        let open = || async {
            let document =
                self.fetch_broadcast(&stage_state.spec_hash).await.map_err(|s| rpc_fault("fetch the stage specification", &s))?;
            let resources = match &stage_state.user_code_scope {
                Some(scope) => self.resources.with_user_code(scope, stage_state.closed.clone())?,
                None => self.resources.clone(),
            };
            let (pages, exchange) = (Arc::clone(&self.pages), Arc::clone(&self.exchange));
            let open_task = self.resources.io_runtime.spawn(async move {
                let spec: StageSpecification = serde_json::from_slice(&document)
                    .map_err(|e| ExecutionError::internal(format!("parse the stage specification: {e}")))?;
                let (spec, pages) = pages.resolve(spec, &exchange).await?;
                StageRunner::open(spec, pages, resources).await
            });
            let runner = AbortOnDropHandle::new(open_task)
                .await
                .map_err(|e| retryable(format!("the task that opens the stage was aborted: {e}")))??;
            debug!("stage opened");
            Ok(Arc::new(runner))
        };
        stage_state.runner.get_or_try_init(open).await.map(Arc::clone)
    }

    async fn handle_shard_failure(&self, stage: &StageId, token: FencingToken, shard_fault: ShardFault) {
        let ShardFault { shard, fault } = shard_fault;
        self.resources.metrics.record_shard_failure(fault.retry);
        let code = if fault.retry { DiagnosticCode::ShardRetried } else { DiagnosticCode::ShardFailed };
        warn!(%code, shard, retry = fault.retry, error = %fault, "shard failed");
        self.report_failure(stage, token, shard, &fault).await;
    }

    async fn report_failure(&self, stage: &StageId, token: FencingToken, shard: u32, fault: &ExecutionError) {
        let (kind, message) = (to_proto_kind(fault.kind).into(), fault.message.clone());
        // The protocol field `own` is set if the failure may be specific to this worker.
        let report = v1::ShardFailed {
            stage: Some(stage.into()),
            token: Some(token.into()),
            shard,
            retry: fault.retry,
            own: fault.own,
            code: ErrorCode::encode(fault.code),
            kind,
            message,
        };
        self.send_report(Report::ShardFailed(report)).await;
    }

    async fn send_report(&self, message: Report) {
        // The send only fails if the session has ended, and then the report is not needed.
        let _ = self.reports.send(wrap_report(message)).await;
    }
}

/// Returns `ranges` without `shard`.
fn remove_shard(ranges: Vec<Range<u32>>, shard: u32) -> Vec<Range<u32>> {
    let split_range = |r: Range<u32>| match r.contains(&shard) {
        true => [r.start..shard, shard + 1..r.end],
        false => [r.clone(), r.end..r.end],
    };
    ranges.into_iter().flat_map(split_range).filter(|r| !r.is_empty()).collect()
}

fn to_proto_kind(kind: ExecutionErrorKind) -> v1::FailKind {
    match kind {
        ExecutionErrorKind::Job => v1::FailKind::Job,
        ExecutionErrorKind::Data => v1::FailKind::Data,
        ExecutionErrorKind::Limit => v1::FailKind::Limit,
        ExecutionErrorKind::Deadline => v1::FailKind::Deadline,
        ExecutionErrorKind::Internal => v1::FailKind::Internal,
    }
}

/// Converts a failed RPC into a retryable error.
fn rpc_fault(action: &str, status: &tonic::Status) -> ExecutionError {
    retryable(format!("{action}: {}", status.message()))
}

fn retryable(message: String) -> ExecutionError {
    ExecutionError { retry: true, ..ExecutionError::internal(message) }
}

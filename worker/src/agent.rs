//! Command dispatch: executes the coordinator's commands during one session.
//!
//! When the session ends, all work in progress is canceled. The shard cache is retained for the next session.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use sheaf_cluster::id::{Stage, Token};
use sheaf_proto::convert::{StageOf, TokenOf};
use sheaf_proto::v1::{self, join_cluster_request::Report, join_cluster_response::Command};
use sheaf_records::fault::{Fault, Kind};
use sheaf_records::work::Work;
use sheaf_runtime::connect::Trust;
use tokio::sync::{OnceCell, mpsc, watch};
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument as _, Span, debug, error_span, warn};

use crate::control_client::{Client, report};
use crate::error::ShardFault;
use crate::exchange::{HeldPartials, WorkerExchange};
use crate::fetch;
use crate::file_pages::PageCache;
use crate::push::{Address, push, push_result};
use crate::stage::{Bench, StageRunner};
use crate::steps::Told;
use crate::timing::nanos;

/// Tracks the open stages of a session and spawns a task for each command.
pub(crate) struct Agent {
    worker: u64,
    client: Client,
    reports: mpsc::Sender<v1::JoinClusterRequest>,
    bench: Bench,
    exchange: Arc<WorkerExchange>,
    pages: Arc<PageCache>,
    stages: BTreeMap<Stage, Arc<OpenStage>>,
}

impl Drop for Agent {
    fn drop(&mut self) {
        for (stage, opened) in std::mem::take(&mut self.stages) {
            self.exchange.close_stage(&stage);
            opened.close();
        }
    }
}

/// An open stage. Its specification is fetched on first use.
struct OpenStage {
    /// The content hash of the stage specification.
    work: String,
    runner: OnceCell<Arc<StageRunner>>,
    closed: tokio_util::sync::CancellationToken,
    /// The latest step for which a `Compute` command has arrived.
    newest: watch::Sender<u64>,
    held: Arc<HeldPartials>,
}

impl OpenStage {
    /// Runs the work of a step until it is done, the stage is closed, or a later step begins.
    async fn run_step(&self, step: u64, work: impl Future<Output = ()>) {
        let mut newest = self.newest.subscribe();
        tokio::select! {
            () = work => {}
            () = self.closed.cancelled() => {}
            // Other workers finished these shards first and the stage has advanced, so the result is no longer needed.
            _ = newest.wait_for(|newest| *newest > step) => debug!(step, "step abandoned because the stage has advanced"),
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
struct Request {
    stage: Stage,
    step: u64,
    token: Token,
    ranges: Vec<Range<u32>>,
    /// The encoded step input, unless it must be fetched.
    message: Bytes,
    /// Whether the step input must be fetched separately.
    fetch: bool,
    message_key: String,
    /// In a reduce-scatter step, tells the algorithm how to split its partials.
    routing: Option<Bytes>,
    /// The number of broadcast variables that the step uses.
    chapters: u32,
}

impl Agent {
    /// Creates the dispatcher for the worker number that the coordinator assigned.
    pub(crate) fn new(
        worker: u64,
        client: Client,
        reports: mpsc::Sender<v1::JoinClusterRequest>,
        bench: Bench,
        trust: Trust,
    ) -> Self {
        let exchange = bench.exchange.begin(worker, client.clone(), trust);
        let pages = Arc::new(PageCache::new(client.clone(), bench.piece_bytes()));
        Self { worker, client, reports, bench, exchange, pages, stages: BTreeMap::new() }
    }

    /// Starts executing a command. Returns an error if the command violates the protocol.
    pub(crate) fn obey(&mut self, command: Command) -> anyhow::Result<()> {
        match command {
            Command::OpenStage(open) => {
                let StageOf(stage) = open.stage.try_into()?;
                let TokenOf(token) = open.token.try_into()?;
                let fresh = || {
                    let (runner, closed, newest) = (OnceCell::new(), Default::default(), watch::Sender::new(0));
                    Arc::new(OpenStage {
                        work: open.work.clone(),
                        runner,
                        closed,
                        newest,
                        held: self.exchange.open_stage(&stage),
                    })
                };
                let opened = Arc::clone(self.stages.entry(stage.clone()).or_insert_with(fresh));
                let ranges = open.prepare.iter().map(|r| r.start..r.end).collect();
                self.spawn_prepared(stage, token, opened, ranges);
            }
            Command::Compute(compute) => {
                let StageOf(stage) = compute.stage.try_into()?;
                let TokenOf(token) = compute.token.try_into()?;
                let ranges = compute.ranges.iter().map(|r| r.start..r.end).collect();
                let v1::Compute { step, message, fetch, message_key, routing, chapters, .. } = compute;
                let request = Request { stage, step, token, ranges, message, fetch, message_key, routing, chapters };
                match self.stages.get(&request.stage) {
                    Some(opened) => {
                        opened.newest.send_if_modified(|newest| {
                            let newer = *newest < request.step;
                            *newest = request.step.max(*newest);
                            newer
                        });
                        opened.held.advance_to(step);
                        self.spawn_compute(request, Arc::clone(opened));
                    }
                    None => anyhow::bail!("the coordinator asked for stage {} before opening it", request.stage),
                }
            }
            Command::CloseStage(close) => {
                let StageOf(stage) = close.stage.try_into()?;
                self.exchange.close_stage(&stage);
                if let Some(opened) = self.stages.remove(&stage) {
                    opened.close();
                }
            }
            Command::Peers(list) => self.exchange.peers.replace(list.peers),
            Command::Reduce(order) => {
                let StageOf(stage) = order.stage.clone().try_into()?;
                let TokenOf(token) = order.token.try_into()?;
                let Some(opened) = self.stages.get(&stage).cloned() else {
                    anyhow::bail!("the coordinator asked for stage {stage} before opening it");
                };
                let (hand, span) = (self.hand(), stage_span(self.worker, &stage));
                let address = Address { worker: self.worker, stage, step: order.step, token };
                let work = async move { opened.run_step(address.step, hand.reduce(&address, &order, &opened)).await };
                self.bench.network.spawn(work.instrument(span));
            }
            Command::Welcome(_) | Command::Leave(_) => anyhow::bail!("received an unexpected Welcome or Leave command"),
        }
        Ok(())
    }

    fn spawn_prepared(&self, stage: Stage, token: Token, opened: Arc<OpenStage>, ranges: Vec<Range<u32>>) {
        let (hand, span) = (self.hand(), stage_span(self.worker, &stage));
        let closed = opened.closed.clone();
        let work = closed.run_until_cancelled_owned(async move {
            match hand.prepare(&opened, ranges).await {
                Ok(()) => {
                    hand.tell(Report::Prepared(v1::Prepared { stage: Some((&stage).into()), token: Some(token.into()) })).await
                }
                Err(failed) => hand.fail(&stage, token, failed).await,
            }
        });
        self.bench.network.spawn(work.instrument(span));
    }

    fn spawn_compute(&self, request: Request, opened: Arc<OpenStage>) {
        let hand = self.hand();
        let span = stage_span(self.worker, &request.stage);
        let work = async move { opened.run_step(request.step, hand.compute(request, &opened)).await };
        self.bench.network.spawn(work.instrument(span));
    }

    fn hand(&self) -> Hand {
        let (client, reports, exchange) = (self.client.clone(), self.reports.clone(), Arc::clone(&self.exchange));
        Hand { worker: self.worker, client, reports, bench: self.bench.clone(), exchange, pages: Arc::clone(&self.pages) }
    }
}

/// Returns the tracing span of a stage. It has the error level, so that no log filter removes its fields.
fn stage_span(worker: u64, stage: &Stage) -> Span {
    error_span!("stage", job = %stage.job, stage = stage.number, worker)
}

/// The handles that a spawned command task needs.
struct Hand {
    worker: u64,
    client: Client,
    reports: mpsc::Sender<v1::JoinClusterRequest>,
    bench: Bench,
    exchange: Arc<WorkerExchange>,
    pages: Arc<PageCache>,
}

impl Hand {
    /// Reduces a partition and sends its result, or reports why that failed.
    async fn reduce(mut self, address: &Address, order: &v1::Reduce, opened: &OpenStage) {
        let Err(fault) = self.send_reduced(address, order, opened).await else { return };
        debug!(step = order.step, partition = order.partition, error = %fault, "a partition could not be reduced");
        let failed =
            v1::ReduceFailed { stage: order.stage.clone(), step: order.step, token: order.token, message: fault.message };
        self.tell(Report::ReduceFailed(failed)).await;
    }

    async fn send_reduced(&mut self, address: &Address, order: &v1::Reduce, opened: &OpenStage) -> Result<(), Fault> {
        let steps =
            self.runner(opened).await?.find_steps().ok_or_else(|| Fault::internal("a stage of one-off tasks has no partitions"))?;
        let result = self.exchange.reduce(order, steps, &opened.held, &self.bench).await?;
        let pushed = push_result(&mut self.client, address, order.partition, result, &self.bench).await;
        pushed.map_err(|status| lost("send the result", &status))
    }

    /// Executes a `Compute` command and reports a failure to the coordinator.
    async fn compute(mut self, request: Request, opened: &OpenStage) {
        let (stage, token, ranges) = (request.stage.clone(), request.token, request.ranges.clone());
        let first = ranges.first().map_or(0, |r| r.start);
        let result = match self.runner(opened).await {
            Ok(runner) => self.answer(request, runner, &opened.held).await,
            Err(fault) => Err(ShardFault { shard: first, fault: fault.context("open the stage") }),
        };
        let Err(failed) = result else { return };
        // Nothing was sent for this command, so return the other shards without counting them as failed. Do that before
        // reporting the failure, which may close the stage.
        let rest = without(ranges, failed.shard);
        if failed.fault.retry && !rest.is_empty() {
            let ranges = rest.into_iter().map(|r| v1::ShardRange { start: r.start, end: r.end }).collect();
            let (stage, token) = (Some((&stage).into()), Some(token.into()));
            self.tell(Report::ShardsReturned(v1::ShardsReturned { stage, token, ranges })).await;
        }
        self.fail(&stage, token, failed).await;
    }

    /// Opens the stage and preloads the shards that this worker is about to take over.
    async fn prepare(&self, opened: &OpenStage, ranges: Vec<Range<u32>>) -> Result<(), ShardFault> {
        let first = ranges.first().map_or(0, |r| r.start);
        let runner = self.runner(opened).await;
        let runner = runner.map_err(|fault| ShardFault { shard: first, fault: fault.context("open the stage") })?;
        if ranges.is_empty() {
            return Ok(());
        }
        let preparing = AbortOnDropHandle::new(self.bench.reading.spawn(async move { runner.prepare(&ranges).await }));
        preparing.await.map_err(|e| ShardFault { shard: first, fault: retryable(format!("the preload task was aborted: {e}")) })?
    }

    /// Fetches the missing broadcast variables and, unless the command included it, the step input.
    async fn told(&mut self, request: &mut Request, runner: &StageRunner) -> Result<Told, Fault> {
        let lacking = runner.lacking(request.chapters).await;
        let (first, mut fetched) = (lacking.start, Vec::new());
        loop {
            let (from, to) = (first + fetched.len() as u32, request.chapters);
            if from >= to {
                break;
            }
            let fetch = v1::FetchChaptersRequest { stage: Some((&request.stage).into()), from, to, accepts_keys: true };
            let answer = self.client.fetch_chapters(fetch).await.map_err(|s| lost("fetch broadcast variables", &s))?.into_inner();
            if answer.chapters.is_empty() {
                return Err(retryable(format!("fetch broadcast variables: the coordinator sent none in the range {from} to {to}")));
            }
            for (index, chapter) in answer.chapters.into_iter().enumerate() {
                // A large variable is sent as a key and fetched through the relays.
                fetched.push(match answer.keys.get(index).filter(|key| !key.is_empty()) {
                    Some(key) => self.fetch_broadcast(key).await.map_err(|s| lost("fetch a broadcast variable", &s))?,
                    None => chapter,
                });
            }
        }
        let mut message = std::mem::take(&mut request.message);
        if request.fetch {
            let fetched = match request.message_key.as_str() {
                "" => fetch::message(&self.client, &request.stage, request.step, self.bench.piece_bytes()).await,
                key => self.fetch_broadcast(key).await,
            };
            message = fetched.map_err(|s| lost("fetch the step input", &s))?;
        }
        Ok(Told { message, chapters: request.chapters, first, fetched, routing: request.routing.take() })
    }

    async fn fetch_broadcast(&self, key: &str) -> Result<Bytes, tonic::Status> {
        self.exchange.fetch_broadcast(key, self.bench.piece_bytes()).await
    }

    /// Computes the partials for a request and sends them to the coordinator.
    async fn answer(&mut self, mut request: Request, runner: Arc<StageRunner>, held: &HeldPartials) -> Result<(), ShardFault> {
        let first = request.ranges.first().map_or(0, |r| r.start);
        let began = Instant::now();
        let told = self.told(&mut request, &runner).await.map_err(|fault| ShardFault { shard: first, fault })?;
        let fetch_ns = if request.fetch || !told.fetched.is_empty() { nanos(began) } else { 0 };
        let ranges = request.ranges;
        // Compute on another runtime, because the network runtime must stay free to serve other workers.
        let computing = self.bench.reading.spawn(async move { runner.compute(&ranges, told).await });
        let computed = AbortOnDropHandle::new(computing).await;
        let mut answer =
            computed.map_err(|e| ShardFault { shard: first, fault: retryable(format!("the compute task was aborted: {e}")) })??;
        answer.fetch_ns = fetch_ns;
        answer.split.drain(..).for_each(|partial| held.insert(request.step, partial, &self.bench.cache));
        self.bench.metrics.answered(&answer);
        debug!(step = request.step, blocks = answer.blocks.len(), "step computed");
        let address = Address { worker: self.worker, stage: request.stage, step: request.step, token: request.token };
        let pushed = push(&mut self.client, &address, answer, &self.bench).await;
        pushed.map_err(|s| ShardFault { shard: first, fault: lost("send partials", &s) })
    }

    /// Returns the stage's runner, fetching and compiling the stage specification on first use.
    async fn runner(&self, opened: &OpenStage) -> Result<Arc<StageRunner>, Fault> {
        let open = || async {
            let document = self.fetch_broadcast(&opened.work).await.map_err(|s| lost("fetch the stage specification", &s))?;
            let (bench, pages, exchange) = (self.bench.clone(), Arc::clone(&self.pages), Arc::clone(&self.exchange));
            let opening = self.bench.reading.spawn(async move {
                let work: Work =
                    serde_json::from_slice(&document).map_err(|e| Fault::internal(format!("parse the stage specification: {e}")))?;
                let (work, pages) = pages.resolve(work, &exchange).await?;
                StageRunner::open(work, pages, bench).await
            });
            let runner = AbortOnDropHandle::new(opening).await.map_err(|e| retryable(format!("the task that opens the stage was aborted: {e}")))??;
            debug!("stage opened");
            Ok(Arc::new(runner))
        };
        opened.runner.get_or_try_init(open).await.map(Arc::clone)
    }

    async fn fail(&self, stage: &Stage, token: Token, failed: ShardFault) {
        let ShardFault { shard, fault } = failed;
        self.bench.metrics.shard_failed(fault.retry);
        warn!(shard, retry = fault.retry, error = %fault, "shard failed");
        self.report_failure(stage, token, shard, &fault).await;
    }

    async fn report_failure(&self, stage: &Stage, token: Token, shard: u32, fault: &Fault) {
        let (kind, message) = (wire_kind(fault.kind).into(), fault.message.clone());
        let failed = v1::ShardFailed {
            stage: Some(stage.into()),
            token: Some(token.into()),
            shard,
            retry: fault.retry,
            own: fault.own,
            kind,
            message,
        };
        self.tell(Report::ShardFailed(failed)).await;
    }

    async fn tell(&self, what: Report) {
        // The send only fails if the session has ended, and then the report is not needed.
        let _ = self.reports.send(report(what)).await;
    }
}

/// Returns `ranges` without `shard`.
fn without(ranges: Vec<Range<u32>>, shard: u32) -> Vec<Range<u32>> {
    let parts = |r: Range<u32>| match r.contains(&shard) {
        true => [r.start..shard, shard + 1..r.end],
        false => [r.clone(), r.end..r.end],
    };
    ranges.into_iter().flat_map(parts).filter(|r| !r.is_empty()).collect()
}

fn wire_kind(kind: Kind) -> v1::FailKind {
    match kind {
        Kind::Job => v1::FailKind::Job,
        Kind::Data => v1::FailKind::Data,
        Kind::Limit => v1::FailKind::Limit,
        Kind::Deadline => v1::FailKind::Deadline,
        Kind::Internal => v1::FailKind::Internal,
    }
}

fn lost(what: &str, status: &tonic::Status) -> Fault {
    retryable(format!("{what}: {}", status.message()))
}

fn retryable(message: String) -> Fault {
    Fault { retry: true, ..Fault::internal(message) }
}

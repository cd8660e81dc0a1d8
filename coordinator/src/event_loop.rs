//! The coordinator's event loop, which is the sole owner of the scheduler state machine.
//!
//! It translates inputs into scheduler events and executes the resulting commands in order. It never blocks or does
//! heavy computation.

mod exchanging;
mod explaining;
mod inputs;
mod watching;

pub use exchanging::{KeyedPayload, ReduceScatterMode};
pub use inputs::{Blocks, DriverOrder, Ended, Input, LoopHandle, Opening, PushedValue, ReadyStep, Stop, ValueLabel, channel};

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sheaf_cluster::exchange::{ExchangeEvent, ExchangeMessage};
use sheaf_cluster::id::{JobId, Stage, Step, Token, WorkerId};
use sheaf_cluster::{Command, Engine, Event};
use sheaf_learn::algorithm::Report;
use sheaf_learn::program::reduce_scatter::ExchangePlan;
use sheaf_proto::v1::{self, join_cluster_response::Command as Wire, watch_job_response::Event as Watch};
use sheaf_records::fault::Fault;
use tokio::sync::{mpsc, oneshot};
use tracing::{debug, info, warn};

use crate::account::{Account, StepClock};
use crate::context::now;
use crate::crash;
use crate::feed::Feeds;
use crate::host::{HostOrder, Product};
use crate::metrics::Metrics;

/// Step inputs up to this size are sent inline on the control stream. Workers fetch larger ones.
const INLINE_MESSAGE: usize = 64 << 10;

/// The maximum size of the broadcast variables in one response. A single larger variable is sent on its own.
const CHAPTERS_AT_ONCE: usize = 32 << 20;

/// A connected worker.
struct WorkerEntry {
    instance: u64,
    commands: mpsc::UnboundedSender<Result<v1::JoinClusterResponse, tonic::Status>>,
    summary: v1::WorkerSummary,
    doings: watching::Doings,
    /// The address at which other workers reach it, or empty.
    peer_address: String,
    /// The length and the highest worker id of the last peer list sent to this worker.
    known_peers: Option<(usize, WorkerId)>,
}

/// A running stage.
struct StageEntry {
    opening: Opening,
    opened: Instant,
    step: Step,
    /// The number of load units, which is the most workers that can have shards.
    units: usize,
    message: KeyedPayload,
    chapters: Vec<KeyedPayload>,
    /// Present during a reduce-scatter step.
    exchange: Option<ExchangePlan<Bytes, KeyedPayload>>,
    clock: Option<StepClock>,
    covered: u64,
    /// The number of steps that a previous leader completed.
    first: u64,
    steps: u64,
    reports: Vec<Vec<Report>>,
    account: Account,
    shown: Instant,
    fault: Option<Fault>,
}

/// The state of the event loop.
pub struct EventLoop {
    engine: Engine,
    feeds: Feeds,
    workers: BTreeMap<WorkerId, WorkerEntry>,
    stages: BTreeMap<Stage, StageEntry>,
    drivers: Option<mpsc::UnboundedSender<DriverOrder>>,
    next_worker: u64,
    heartbeat: Duration,
    reduce_scatter: ReduceScatterMode,
    metrics: Metrics,
    /// The timings of each job's finished stages, with their phase names.
    finished: BTreeMap<JobId, Vec<(String, Account)>>,
    /// The ended jobs that are still in `finished_timings`, oldest first.
    remembered: VecDeque<JobId>,
}

fn wire_ranges(ranges: Vec<Range<u32>>) -> Vec<v1::ShardRange> {
    ranges.into_iter().map(|r| v1::ShardRange { start: r.start, end: r.end }).collect()
}

/// Returns as many broadcast variables of `range` as fit in one response, and at least one. Returns `None` if `range`
/// is out of bounds.
fn some_chapters(chapters: &[KeyedPayload], range: Range<u32>, accepts_keys: bool) -> Option<v1::FetchChaptersResponse> {
    let (mut response, mut bytes) = (v1::FetchChaptersResponse::default(), 0);
    for chapter in chapters.get(range.start as usize..range.end as usize)? {
        bytes += chapter.bytes.len();
        if bytes > CHAPTERS_AT_ONCE && !response.chapters.is_empty() {
            break;
        }
        response.chapters.push(if accepts_keys { chapter.inline_bytes() } else { chapter.bytes.clone() });
        response.keys.extend(accepts_keys.then(|| chapter.key.clone()));
    }
    Some(response)
}

impl EventLoop {
    /// Creates an event loop for a scheduler state machine.
    pub fn new(engine: Engine, feeds: Feeds, heartbeat: Duration, reduce_scatter: ReduceScatterMode, metrics: Metrics) -> Self {
        Self {
            engine,
            feeds,
            workers: BTreeMap::new(),
            stages: BTreeMap::new(),
            drivers: None,
            next_worker: 1,
            heartbeat,
            reduce_scatter,
            metrics,
            finished: BTreeMap::new(),
            remembered: VecDeque::new(),
        }
    }

    /// Runs until every handle has been dropped.
    pub async fn run(mut self, mut inbox: mpsc::UnboundedReceiver<Input>) {
        let mut ticks = tokio::time::interval(Duration::from_millis(100));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                input = inbox.recv() => match input {
                    Some(input) => self.take(input),
                    None => return,
                },
                _ = ticks.tick() => self.handle(Event::Tick),
            }
        }
    }

    fn take(&mut self, input: Input) {
        match input {
            Input::Event(event) => self.event(event),
            Input::Joined { hello, address, commands, reply } => self.joined(hello, address, commands, reply),
            Input::Blocks(blocks) => self.blocks(blocks),
            Input::ShardFailed { worker, stage, token, shard, fault } => self.shard_failed(worker, stage, token, shard, fault),
            Input::OpenStage(opening) => self.open_stage(*opening),
            Input::StepReady(ready) => self.step_ready(*ready),
            Input::StageDone { stage, product, report } => self.stage_done(&stage, product, report),
            Input::StageFailed { stage, fault } => {
                self.finished(&stage);
                self.end_stage(&stage, |_| Err(fault));
            }
            Input::FetchMessage { stage, step, reply } => {
                let entry = self.stages.get(&stage).filter(|entry| entry.step == step);
                // The requester may have disconnected, which its stream reports.
                let _ = reply.send(entry.map(|entry| entry.message.bytes.clone()));
            }
            Input::FetchChapters { stage, range, accepts_keys, reply } => {
                // The requester may have disconnected, which its stream reports.
                let _ = reply.send(self.stages.get(&stage).and_then(|entry| some_chapters(&entry.chapters, range, accepts_keys)));
            }
            Input::FetchPayload(key, reply) => {
                let _ = reply.send(self.find_payload(&key));
            }
            Input::Drivers(drivers) => self.drivers = Some(drivers),
            Input::Workers(reply) => {
                let _ = reply.send(self.summaries());
            }
            Input::Beat(worker, beat) => self.beat(worker, &beat),
            Input::Observe(reply) => {
                self.metrics.observe(&self.engine);
                let _ = reply.send(());
            }
            Input::Accounts(job, reply) => {
                let _ = reply.send(self.accounts(&job));
            }
            Input::WhyWaiting(job, reply) => {
                let _ = reply.send(self.engine.waiting(&job).map(|w| w.to_string()));
            }
        }
    }

    fn event(&mut self, event: Event) {
        if let Event::WorkerLost { worker, reason } = &event
            && self.workers.remove(worker).is_some()
        {
            warn!(worker = worker.0, reason, "worker lost");
            self.gone(*worker, "stream");
        }
        if let Event::StageClosed { stage } = &event {
            self.finished(stage);
            self.stages.remove(stage);
        }
        if let Event::JobEnded { job } = &event {
            self.remember(job);
        }
        self.handle(event);
    }

    fn handle(&mut self, event: Event) {
        let mut payload = None;
        self.handle_with(event, &mut payload);
    }

    /// Passes an event to the scheduler and executes its commands. `payload` is the pushed value that an accept command
    /// consumes.
    fn handle_with(&mut self, event: Event, payload: &mut Option<(WorkerId, Option<Bytes>)>) {
        self.metrics.event(&event);
        let began = Instant::now();
        let commands = self.engine.handle(event, now());
        self.metrics.decided(began.elapsed(), &commands);
        for command in commands {
            self.execute(command, payload);
        }
    }

    fn joined(
        &mut self,
        hello: v1::Hello,
        address: String,
        commands: mpsc::UnboundedSender<Result<v1::JoinClusterResponse, tonic::Status>>,
        reply: oneshot::Sender<WorkerId>,
    ) {
        let earlier = self
            .workers
            .iter()
            .find(|(_, entry)| entry.instance != 0 && entry.instance == hello.instance)
            .map(|(worker, _)| *worker);
        if let Some(worker) = earlier {
            // The worker has reconnected. Its old stream may take a while to time out, so drop it now.
            self.event(Event::WorkerLost { worker, reason: "it reconnected".to_owned() });
        }
        let worker = WorkerId(self.next_worker);
        self.next_worker += 1;
        let (instance, pid, threads, memory_bytes) = (hello.instance, hello.pid, hello.threads, hello.memory_bytes);
        let summary = v1::WorkerSummary {
            worker: worker.0,
            pid,
            threads,
            memory_bytes,
            level: hello.level,
            name: hello.name,
            address,
            joined_ms: now().0,
            ..Default::default()
        };
        info!(worker = worker.0, pid, threads, kernels = summary.level, "worker joined");
        let (doings, peer_address) = (Default::default(), hello.peer_address);
        self.workers.insert(worker, WorkerEntry { instance, commands, summary, doings, peer_address, known_peers: None });
        let _ = reply.send(worker);
        let heartbeat_ms = self.heartbeat.as_millis() as u64;
        self.tell(worker, Wire::Welcome(v1::Welcome { worker: worker.0, term: self.engine.term().0, heartbeat_ms }));
        self.handle(Event::WorkerJoined { worker, threads });
    }

    fn blocks(&mut self, blocks: Blocks) {
        let Blocks { worker, stage, step, token, blocks, spent } = blocks;
        self.spent(worker, &stage, step, &spent);
        for PushedValue { label, value, digest } in blocks {
            self.metrics.received(value.as_ref().map_or(0, Bytes::len) as u64);
            let stage = stage.clone();
            let event = match label {
                ValueLabel::Block(block) => Event::BlockArrived { worker, stage, step, token, block, digest },
                ValueLabel::Sum(range) => Event::SumArrived { worker, stage, step, token, range, digest },
                ValueLabel::Partition(partition) => {
                    Event::Exchange(ExchangeMessage { stage, step, body: ExchangeEvent::Reduced { worker, token, partition } })
                }
            };
            self.handle_with(event, &mut Some((worker, value)));
        }
        self.show(&stage, false);
    }

    fn shard_failed(&mut self, worker: WorkerId, stage: Stage, token: Token, shard: u32, fault: Fault) {
        let (retry, own, message) = (fault.retry, fault.own, fault.message.clone());
        self.metrics.shard_failed(retry);
        if let Some(entry) = self.stages.get_mut(&stage) {
            entry.fault = Some(fault);
        }
        let event = Event::ShardFailed { worker, stage: stage.clone(), token, shard, retry, own, message };
        self.handle(event);
        // The stored error gives the kind of a job failure caused by this event, and must not apply to later ones.
        if let Some(entry) = self.stages.get_mut(&stage) {
            entry.fault = None;
        }
    }

    fn open_stage(&mut self, opening: Opening) {
        let (stage, plan) = (opening.stage.clone(), opening.plan.clone());
        let taken = opening.position.as_ref().map(|position| position.borrow().clone()).unwrap_or_default();
        let entry = StageEntry {
            opening,
            opened: Instant::now(),
            step: Step(0),
            // The scheduler reports an invalid plan itself.
            units: plan.cuts().map_or(0, |cuts| cuts.len() - 1),
            message: KeyedPayload::default(),
            chapters: Vec::new(),
            exchange: None,
            clock: None,
            covered: 0,
            first: taken.step,
            steps: taken.step,
            reports: taken.reports,
            account: Account::default(),
            shown: Instant::now(),
            fault: None,
        };
        self.stages.insert(stage.clone(), entry);
        self.handle(Event::StageOpened { stage: stage.clone(), plan });
        if let Some(entry) = self.stages.get(&stage) {
            entry.opening.host.send(HostOrder::Begin(self.create_offer(&stage)));
        }
    }

    fn step_ready(&mut self, ready: ReadyStep) {
        let ReadyStep { stage, step, completed, message, chapters, exchange, state, report } = ready;
        self.end_step(&stage);
        let Some(entry) = self.stages.get_mut(&stage) else { return };
        let event = match &exchange {
            None => Event::StepReady { stage: stage.clone(), step },
            Some(plan) => {
                let partitions =
                    plan.tasks.iter().zip(0..).filter(|(task, _)| task.is_some()).map(|(_, partition)| partition).collect();
                Event::Exchange(ExchangeMessage { stage: stage.clone(), step, body: ExchangeEvent::StepReady { partitions } })
            }
        };
        (entry.step, entry.message, entry.exchange) = (step, message, exchange);
        entry.chapters.extend(chapters);
        entry.clock = Some(StepClock::begin(Instant::now()));
        entry.covered = 0;
        if let Some(report) = report {
            if let Some(position) = &entry.opening.position {
                position.send_if_modified(|position| position.advance(completed, state, &report));
            }
            self.note_report(&stage, report);
        }
        self.handle(event);
        if let Some(clock) = self.clock(&stage) {
            clock.sent(Instant::now());
        }
    }

    fn stage_done(&mut self, stage: &Stage, product: Product, report: Vec<Report>) {
        self.end_step(stage);
        self.note_report(stage, report);
        self.show(stage, true);
        let account = self.finished(stage);
        self.end_stage(stage, |entry| {
            Ok(Ended { product, steps: entry.steps, reports: std::mem::take(&mut entry.reports), account })
        });
    }

    fn end_stage(&mut self, stage: &Stage, result: impl FnOnce(&mut StageEntry) -> Result<Ended, Fault>) {
        let Some(mut entry) = self.stages.remove(stage) else { return };
        let result = result(&mut entry);
        // A stopped driver no longer waits for the reply.
        let _ = entry.opening.reply.send(result);
        self.handle(Event::StageClosed { stage: stage.clone() });
    }

    fn note_report(&mut self, stage: &Stage, report: Vec<Report>) {
        let Some(entry) = self.stages.get_mut(stage) else { return };
        // The first training step only collects statistics and reports no loss, but it still counts as a step.
        let trains = entry.opening.position.is_some() && entry.steps > entry.first;
        if report.is_empty() && !trains {
            return;
        }
        let values = report.iter().map(|r| (r.name.clone(), r.value)).collect();
        let finished = v1::StepFinished { phase: entry.opening.phase.clone(), step: entry.steps, report: values };
        if !report.is_empty() {
            entry.reports.push(report);
        }
        if !entry.opening.beside {
            self.feeds.of(&stage.job).send(Watch::StepFinished(finished));
        }
    }

    fn execute(&mut self, command: Command, payload: &mut Option<(WorkerId, Option<Bytes>)>) {
        match command {
            Command::StartJob { job } => {
                self.metrics.job_started(&job, now());
                self.order(DriverOrder::Start(job));
            }
            Command::FailJob { job, kind, message, shard } => {
                let message = self.with_place(message, shard);
                let fault = self.fault_of(&job, kind, message);
                self.order(DriverOrder::Stop(job, Stop::Fail(fault)));
            }
            Command::CancelJob { job } => self.order(DriverOrder::Stop(job, Stop::Cancel)),
            Command::OpenStage { worker, stage, token, prepare } => {
                self.send_peers(worker);
                let Some(entry) = self.stages.get(&stage) else { return };
                let (work, prepare) = (entry.opening.work.clone(), wire_ranges(prepare));
                let (stage, token) = (Some((&stage).into()), Some(token.into()));
                self.tell(worker, Wire::OpenStage(v1::OpenStage { stage, token, work, prepare }));
            }
            Command::Note(note) => self.note(note),
            Command::Compute { worker, stage, step, token, ranges } => self.compute(worker, &stage, step, token, ranges),
            Command::CloseStage { worker, stage } => {
                self.tell(worker, Wire::CloseStage(v1::CloseStage { stage: Some((&stage).into()) }))
            }
            Command::Accept { stage, block, .. } => {
                let shards = self.stages.get(&stage).map_or(0, |entry| entry.opening.plan.shards);
                self.accept(&stage, block.range(shards), payload.take());
            }
            Command::AcceptSum { stage, range, .. } => self.accept(&stage, range, payload.take()),
            Command::RefuseSum { worker, stage, step, range, reason } => {
                *payload = None;
                self.metrics.refused(&reason);
                debug!(job = %stage.job, stage = stage.number, step = step.0, worker = worker.0, ?range, reason, "sum rejected");
            }
            Command::Exchange(message) => self.execute_exchange(message, payload.take()),
            Command::Refuse { worker, stage, step, block, reason } => {
                *payload = None;
                self.metrics.refused(&reason);
                debug!(job = %stage.job, stage = stage.number, step = step.0, worker = worker.0, ?block, reason, "block rejected");
            }
            Command::CompleteStep { stage, .. } => {
                let offer = self.create_offer(&stage);
                if let Some(entry) = self.stages.get_mut(&stage) {
                    entry.steps += 1;
                    entry.clock.iter_mut().for_each(|clock| clock.complete(Instant::now()));
                    entry.opening.host.send(HostOrder::Complete(offer));
                }
            }
            Command::Disconnect { worker, reason } => {
                self.gone(worker, "silent");
                self.dismiss(worker, reason, true);
            }
            Command::DrainDone { worker } => {
                self.gone(worker, "drained");
                self.dismiss(worker, "drained".to_owned(), false);
            }
        }
    }

    fn compute(&mut self, worker: WorkerId, stage: &Stage, step: Step, token: Token, ranges: Vec<Range<u32>>) {
        self.send_peers(worker);
        let Some(entry) = self.stages.get_mut(stage) else { return };
        entry.clock.iter_mut().for_each(|clock| clock.ordered(worker.0, Instant::now()));
        // A step input with a content key is counted piece by piece as workers fetch it.
        self.metrics.message_sent(entry.message.inline_bytes().len());
        let fetch = entry.message.bytes.len() > INLINE_MESSAGE;
        let compute = v1::Compute {
            stage: Some(stage.into()),
            step: step.0,
            token: Some(token.into()),
            ranges: wire_ranges(ranges),
            message: if fetch { Bytes::new() } else { entry.message.bytes.clone() },
            fetch,
            chapters: entry.chapters.len() as u32,
            message_key: entry.message.key.clone(),
            routing: entry.exchange.as_ref().map(|plan| plan.routing.clone()),
        };
        // A worker of an earlier release that joins during a reduce-scatter step holds nothing, so the owners fail and the step is
        // repeated without them.
        self.tell(worker, Wire::Compute(compute));
        if let Some(entry) = self.workers.get_mut(&worker) {
            entry.summary.steps += 1;
        }
    }

    fn accept(&mut self, stage: &Stage, range: Range<u32>, payload: Option<(WorkerId, Option<Bytes>)>) {
        let (Some(entry), Some((worker, value))) = (self.stages.get_mut(stage), payload) else { return };
        crash::within(&entry.opening.phase);
        let shards = range.len() as u64;
        entry.covered += shards;
        entry.account.accepted(worker.0, shards, value.as_ref().map_or(0, Bytes::len) as u64);
        self.metrics.accepted(shards);
        // In a reduce-scatter step the value is only a digest.
        if entry.exchange.is_none() {
            entry.opening.host.send(HostOrder::Merge(range, value));
        }
        if let Some(worker) = self.workers.get_mut(&worker) {
            worker.summary.blocks += 1;
        }
    }

    fn dismiss(&mut self, worker: WorkerId, reason: String, broken: bool) {
        if broken {
            warn!(worker = worker.0, reason, "worker disconnected");
        }
        self.tell(worker, Wire::Leave(v1::Leave { reason, rejoin: broken }));
        self.workers.remove(&worker);
    }

    fn order(&self, order: DriverOrder) {
        if let Some(drivers) = &self.drivers {
            // The receiver is gone only if the coordinator is shutting down.
            let _ = drivers.send(order);
        }
    }

    fn tell(&self, worker: WorkerId, command: Wire) {
        if let Some(entry) = self.workers.get(&worker) {
            // The worker service reports a broken stream as a lost worker.
            let _ = entry.commands.send(Ok(v1::JoinClusterResponse { command: Some(command) }));
        }
    }

    /// Sends the progress of a stage's phase to watchers, at most every 100 ms unless `force` is set.
    fn show(&mut self, stage: &Stage, last: bool) {
        let Some(entry) = self.stages.get_mut(stage) else { return };
        if !last && entry.shown.elapsed() < Duration::from_millis(100) {
            return;
        }
        entry.shown = Instant::now();
        let phase = entry.opening.phase.clone();
        let beside = |other: &Stage, entry: &StageEntry| other.job == stage.job && entry.opening.phase == phase;
        let mut progress = v1::PhaseProgress { phase: phase.clone(), ..Default::default() };
        // Concurrent stages are shown to users as a single phase.
        for (_, entry) in self.stages.iter().filter(|(other, entry)| beside(other, entry)) {
            progress.done += entry.covered;
            progress.total += u64::from(entry.opening.plan.shards);
            progress.rows += entry.account.rows;
            progress.workers = progress.workers.max(entry.account.contributors() as u32);
        }
        self.feeds.of(&stage.job).send(Watch::PhaseProgress(progress));
    }
}

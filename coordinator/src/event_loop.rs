//! The coordinator's event loop, which is the sole owner of the scheduler state machine.
//!
//! It translates inputs from workers, job drivers and clients into scheduler events, and executes the resulting
//! commands in order. It never blocks or does heavy computation.
//!
//! A stage runs in steps. In each step the workers receive the step input and return *partials*, the partial results
//! for their shards. A *block* is the merged partial of an aligned range of shards, and an *exchange* is a
//! reduce-scatter, in which the workers merge their partials among themselves. For compatibility, the gRPC API calls a
//! broadcast variable a `chapter`, the step input a `message`, and the stage specification `work`.

mod diagnostics;
mod gangs;
mod inputs;
mod load;
mod reduce_scatter;
mod statistics;
mod step_loop;
mod user_code;

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sheaf_cluster_scheduler::exchange::{ExchangeEvent, ExchangeMessage};
use sheaf_cluster_scheduler::gang::GangEvent;
use sheaf_cluster_scheduler::id::{FencingToken, JobId, Millis, StageId, Step, WorkerId};
use sheaf_cluster_scheduler::step_loop::StepLoopEvent;
use sheaf_cluster_scheduler::{SchedulerCommand, SchedulerEvent, SchedulerStateMachine};
use sheaf_errors::{DiagnosticCode, ExecutionError};
use sheaf_learn_core::algorithm::ProgressMetric;
use sheaf_learn_core::program::reduce_scatter::ExchangePlan;
use sheaf_proto::v1;
use sheaf_proto::v1::join_cluster_response::Command as WireCommand;
use sheaf_proto::v1::watch_job_response::Event as WatchEvent;
use tokio::sync::{mpsc, oneshot};
use tracing::{debug, info, warn};

use crate::clock::now;
use crate::crash;
use crate::job_events::JobFeeds;
use crate::monitoring::metrics::CoordinatorMetrics;
use crate::stages::aggregator_handle::{AggregatorCommand, StageOutput};
use crate::stages::stage_timings::{StageTimings, StepClock};
pub use inputs::{
    DriverCommand, DriverStopReason, FinishedStage, GangUpdate, LoopHandle, LoopInput, LoopLease, LoopProgress, PushedPartials,
    PushedValue, ReadyStep, StageLaunch, ValueLabel, channel,
};
pub use load::{JobLoad, LoadSnapshot};
pub use reduce_scatter::{KeyedPayload, ReduceScatterMode};

/// Step inputs up to this size are sent inline on the control stream. Workers fetch larger ones.
const MAX_INLINE_BYTES: usize = 64 << 10;

/// The maximum size of the broadcast variables in one response. A single larger variable is sent on its own.
const MAX_BROADCAST_RESPONSE_BYTES: usize = 32 << 20;

/// The longest step loop. A joining or draining worker waits for it to end, and a failure discards its work.
const MAX_LOOP_DURATION: Duration = Duration::from_millis(2_500);

/// A connected worker.
struct WorkerEntry {
    /// Identifies the worker process across reconnects, or 0 if the worker sent no id.
    instance: u64,
    commands: mpsc::UnboundedSender<Result<v1::JoinClusterResponse, tonic::Status>>,
    summary: v1::WorkerSummary,
    activity: statistics::WorkerActivity,
    /// The address at which other workers reach it, or empty.
    peer_address: String,
    /// The length and the highest worker id of the last peer list sent to this worker.
    known_peers: Option<(usize, WorkerId)>,
}

/// A running stage.
struct StageEntry {
    launch: StageLaunch,
    opened_at: Instant,
    /// The current step, as it is numbered in messages to workers.
    step: Step,
    step_input: KeyedPayload,
    broadcast_variables: Vec<KeyedPayload>,
    /// Present during a reduce-scatter step.
    exchange: Option<ExchangePlan<Bytes, KeyedPayload>>,
    /// Present while workers run many steps under one lease. `step_input` is then the algorithm's state.
    step_loop: Option<step_loop::ActiveLoop>,
    /// Times the current step.
    clock: Option<StepClock>,
    /// The number of shards completed in the current step.
    completed_shards: u64,
    /// The number of steps that a previous leader completed.
    resumed_steps: u64,
    /// The number of completed steps, including `resumed_steps`.
    completed_steps: u64,
    /// The highest step that watchers have been told about.
    shown_steps: u64,
    /// The progress metrics, such as the loss, of each completed step that reported any.
    reports: Vec<Vec<ProgressMetric>>,
    timings: StageTimings,
    last_progress_at: Instant,
    /// The error that a worker reported. It is set only while the scheduler handles that failure.
    worker_error: Option<ExecutionError>,
}

/// The state of the event loop.
pub struct EventLoop {
    scheduler: SchedulerStateMachine,
    feeds: JobFeeds,
    workers: BTreeMap<WorkerId, WorkerEntry>,
    stages: BTreeMap<StageId, StageEntry>,
    gangs: BTreeMap<JobId, gangs::GangEntry>,
    driver_commands: Option<mpsc::UnboundedSender<DriverCommand>>,
    next_worker_id: u64,
    heartbeat_interval: Duration,
    reduce_scatter: ReduceScatterMode,
    loop_duration: Duration,
    metrics: CoordinatorMetrics,
    /// The timings of each job's finished stages, with their phase names.
    finished_timings: BTreeMap<JobId, Vec<(String, StageTimings)>>,
    /// The ended jobs that are still in `finished_timings`, oldest first.
    ended_jobs: VecDeque<JobId>,
    /// The work and the departures since the fleet task last asked for them.
    load: LoadSnapshot,
}

fn to_proto_ranges(ranges: Vec<Range<u32>>) -> Vec<v1::ShardRange> {
    ranges.into_iter().map(|r| v1::ShardRange { start: r.start, end: r.end }).collect()
}

/// Returns as many broadcast variables of `range` as fit in one response, and at least one. Returns `None` if `range`
/// is out of bounds.
fn broadcast_response(variables: &[KeyedPayload], range: Range<u32>, accepts_keys: bool) -> Option<v1::FetchChaptersResponse> {
    let (mut response, mut bytes) = (v1::FetchChaptersResponse::default(), 0);
    for variable in variables.get(range.start as usize..range.end as usize)? {
        bytes += variable.bytes.len();
        if bytes > MAX_BROADCAST_RESPONSE_BYTES && !response.chapters.is_empty() {
            break;
        }
        response.chapters.push(if accepts_keys { variable.inline_bytes() } else { variable.bytes.clone() });
        response.keys.extend(accepts_keys.then(|| variable.key.clone()));
    }
    Some(response)
}

impl EventLoop {
    /// Creates an event loop for a scheduler state machine.
    pub fn new(
        scheduler: SchedulerStateMachine,
        feeds: JobFeeds,
        heartbeat_interval: Duration,
        reduce_scatter: ReduceScatterMode,
        checkpoint_interval: Duration,
        metrics: CoordinatorMetrics,
    ) -> Self {
        Self {
            scheduler,
            feeds,
            workers: BTreeMap::new(),
            stages: BTreeMap::new(),
            gangs: BTreeMap::new(),
            driver_commands: None,
            next_worker_id: 1,
            heartbeat_interval,
            reduce_scatter,
            // A loop may take twice its duration to finish a tree, and no checkpoint is possible meanwhile.
            loop_duration: MAX_LOOP_DURATION.min(checkpoint_interval / 2),
            metrics,
            finished_timings: BTreeMap::new(),
            ended_jobs: VecDeque::new(),
            load: LoadSnapshot::default(),
        }
    }

    /// Runs until every handle has been dropped.
    pub async fn run(mut self, mut inbox: mpsc::UnboundedReceiver<LoopInput>) {
        let mut ticks = tokio::time::interval(Duration::from_millis(100));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                input = inbox.recv() => match input {
                    Some(input) => self.handle_input(input),
                    None => return,
                },
                _ = ticks.tick() => self.dispatch(SchedulerEvent::Tick),
            }
        }
    }

    fn handle_input(&mut self, input: LoopInput) {
        match input {
            LoopInput::Event(event) => self.handle_external_event(event),
            LoopInput::WorkerJoined { hello, address, commands, reply } => {
                self.handle_worker_joined(hello, address, commands, reply)
            }
            LoopInput::Partials(partials) => self.handle_partials(partials),
            LoopInput::LoopProgress(progress) => self.handle_loop_progress(*progress),
            LoopInput::ShardFailed { worker, stage, token, shard, error } => {
                self.handle_shard_failure(worker, stage, token, shard, error)
            }
            LoopInput::OpenStage(launch) => self.open_stage(*launch),
            LoopInput::StepReady(ready) => self.start_step(*ready),
            LoopInput::StateSaved { stage, state } => {
                if let Some(position) = self.stages.get(&stage).and_then(|entry| entry.launch.position.as_ref()) {
                    position.send_modify(|position| position.take_snapshot(state));
                }
            }
            LoopInput::StageDone { stage, output, report } => self.finish_stage(&stage, output, report),
            LoopInput::StageFailed { stage, error } => {
                self.record_stage_timings(&stage);
                self.end_stage(&stage, |_| Err(error));
            }
            LoopInput::FetchStepInput { stage, step, reply } => {
                let entry = self.stages.get(&stage).filter(|entry| entry.step == step);
                // The requester may have disconnected, which its stream reports.
                let _ = reply.send(entry.map(|entry| entry.step_input.bytes.clone()));
            }
            LoopInput::FetchBroadcastVariables { stage, range, accepts_keys, reply } => {
                // The requester may have disconnected, which its stream reports.
                let _ = reply.send(
                    self.stages.get(&stage).and_then(|entry| broadcast_response(&entry.broadcast_variables, range, accepts_keys)),
                );
            }
            LoopInput::FetchPayload(key, reply) => {
                let _ = reply.send(self.find_payload(&key));
            }
            LoopInput::SetDriverChannel(drivers) => self.driver_commands = Some(drivers),
            LoopInput::ListWorkers(reply) => {
                let _ = reply.send(self.worker_summaries());
            }
            LoopInput::TakeLoad(reply) => {
                let _ = reply.send(self.take_load());
            }
            LoopInput::Heartbeat(worker, heartbeat) => self.record_heartbeat(worker, &heartbeat),
            LoopInput::JobOutput(worker, output) => self.log_job_output(worker, output),
            LoopInput::OpenGang(job, updates) => drop(self.gangs.insert(job, gangs::GangEntry::new(updates))),
            LoopInput::CloseGang(job) => {
                self.dispatch(SchedulerEvent::Gang { job: job.clone(), event: GangEvent::Released });
                self.gangs.remove(&job);
            }
            LoopInput::NodeCommand(job, token, command) => self.send_node_command(&job, token, &command),
            LoopInput::NodeReport(worker, report) => self.forward_node_report(worker, report),
            LoopInput::PythonQueryEnded(query) => self.send_end_to_python_workers(&query),
            LoopInput::RefreshGauges(reply) => {
                self.metrics.refresh_gauges(&self.scheduler);
                let _ = reply.send(());
            }
            LoopInput::GetTimings(job, reply) => {
                let _ = reply.send(self.job_timings(&job));
            }
            LoopInput::CountQueuedJobs(namespace, reply) => {
                let _ = reply.send(self.scheduler.count_queued_jobs(&namespace));
            }
            LoopInput::GetWaitReason(job, reply) => {
                let _ = reply.send(self.scheduler.wait_reason(&job));
            }
        }
    }

    /// Updates the loop's own records for a scheduler event that came from outside, and then dispatches the event.
    fn handle_external_event(&mut self, event: SchedulerEvent) {
        if let SchedulerEvent::WorkerLost { worker, reason } = &event
            && self.workers.contains_key(worker)
        {
            warn!(code = %DiagnosticCode::WorkerLost, worker = worker.0, reason, "worker lost");
            self.record_worker_left(*worker, "stream", reason);
            self.workers.remove(worker);
        }
        if let SchedulerEvent::StageClosed { stage } = &event {
            self.record_stage_timings(stage);
            self.stages.remove(stage);
        }
        if let SchedulerEvent::JobEnded { job } = &event {
            self.retain_job_timings(job);
            self.stop_python_calls(job);
        }
        self.dispatch(event);
    }

    fn dispatch(&mut self, event: SchedulerEvent) {
        let mut payload = None;
        self.dispatch_with_payload(event, &mut payload);
    }

    /// Passes an event to the scheduler and executes its commands. `payload` is the pushed value that an accept command
    /// consumes.
    fn dispatch_with_payload(&mut self, event: SchedulerEvent, payload: &mut Option<(WorkerId, Option<Bytes>)>) {
        self.metrics.record_event(&event);
        let start_time = Instant::now();
        let commands = self.scheduler.handle(event, now());
        self.metrics.record_decision(start_time.elapsed(), &commands);
        for command in commands {
            self.execute(command, payload);
        }
    }

    /// Registers a worker under a new id and welcomes it. An earlier connection of the same process is dropped first.
    fn handle_worker_joined(
        &mut self,
        hello: v1::Hello,
        address: String,
        commands: mpsc::UnboundedSender<Result<v1::JoinClusterResponse, tonic::Status>>,
        reply: oneshot::Sender<WorkerId>,
    ) {
        let previous_id = self
            .workers
            .iter()
            .find(|(_, entry)| entry.instance != 0 && entry.instance == hello.instance)
            .map(|(worker, _)| *worker);
        if let Some(worker) = previous_id {
            // The worker has reconnected. Its old stream may take a while to time out, so drop it now.
            self.handle_external_event(SchedulerEvent::WorkerLost { worker, reason: "it reconnected".to_owned() });
        }
        let worker = WorkerId(self.next_worker_id);
        self.next_worker_id += 1;
        let (instance, pid, threads, memory_bytes) = (hello.instance, hello.pid, hello.threads, hello.memory_bytes);
        let summary = v1::WorkerSummary {
            worker: worker.0,
            pid,
            threads,
            memory_bytes,
            level: hello.level,
            name: hello.name,
            python: hello.python.clone(),
            pool: hello.pool.clone(),
            address,
            joined_ms: now().0,
            ..Default::default()
        };
        info!(worker = worker.0, pid, threads, kernels = summary.level, "worker joined");
        self.feeds.timelines.record_join(worker.0, &summary.name);
        let capabilities = (&summary).into();
        let (activity, peer_address) = (Default::default(), hello.peer_address);
        self.workers.insert(worker, WorkerEntry { instance, commands, summary, activity, peer_address, known_peers: None });
        let _ = reply.send(worker);
        let heartbeat_ms = self.heartbeat_interval.as_millis() as u64;
        self.send_to_worker(
            worker,
            WireCommand::Welcome(v1::Welcome { worker: worker.0, term: self.scheduler.term().0, heartbeat_ms }),
        );
        self.dispatch(SchedulerEvent::WorkerJoinedPool { worker, threads, pool: hello.pool });
        if hello.python.is_some() {
            self.dispatch(SchedulerEvent::CapabilitiesAnnounced { worker, capabilities });
        }
    }

    /// Passes each value that a worker pushed to the scheduler, which accepts or rejects it.
    fn handle_partials(&mut self, partials: PushedPartials) {
        if self.accept_loop_state(&partials) {
            return;
        }
        let PushedPartials { worker, stage, step, token, values, worker_times } = partials;
        self.record_worker_times(worker, &stage, step, &worker_times);
        for PushedValue { label, value, digest } in values {
            self.metrics.block_received(value.as_ref().map_or(0, Bytes::len) as u64);
            let stage = stage.clone();
            let event = match label {
                ValueLabel::Block(block) => SchedulerEvent::BlockArrived { worker, stage, step, token, block, digest },
                ValueLabel::Sum(range) => SchedulerEvent::SumArrived { worker, stage, step, token, range, digest },
                ValueLabel::Partition(partition) => SchedulerEvent::Exchange(ExchangeMessage {
                    stage,
                    step,
                    body: ExchangeEvent::Reduced { worker, token, partition },
                }),
            };
            self.dispatch_with_payload(event, &mut Some((worker, value)));
        }
        self.publish_progress(&stage, /* force */ false);
    }

    fn handle_shard_failure(&mut self, worker: WorkerId, stage: StageId, token: FencingToken, shard: u32, error: ExecutionError) {
        let (retry, is_worker_local, message) = (error.retry, error.own, error.message.clone());
        self.metrics.shard_failed(retry);
        if let Some(entry) = self.stages.get_mut(&stage) {
            entry.worker_error = Some(error);
        }
        let event = SchedulerEvent::ShardFailed { worker, stage: stage.clone(), token, shard, retry, is_worker_local, message };
        self.dispatch(event);
        // The stored error gives the kind of a job failure caused by this event, and must not apply to later ones.
        if let Some(entry) = self.stages.get_mut(&stage) {
            entry.worker_error = None;
        }
    }

    /// Registers a stage with the scheduler, and asks its aggregator to prepare the first step.
    fn open_stage(&mut self, launch: StageLaunch) {
        let (stage, plan) = (launch.stage.clone(), launch.plan.clone());
        let resume_position = launch.position.as_ref().map(|position| position.borrow().clone()).unwrap_or_default();
        let entry = StageEntry {
            launch,
            opened_at: Instant::now(),
            step: Step(0),
            step_input: KeyedPayload::default(),
            broadcast_variables: Vec::new(),
            exchange: None,
            step_loop: None,
            clock: None,
            completed_shards: 0,
            resumed_steps: resume_position.step,
            completed_steps: resume_position.step,
            shown_steps: resume_position.step,
            reports: resume_position.reports,
            timings: StageTimings::default(),
            last_progress_at: Instant::now(),
            worker_error: None,
        };
        self.stages.insert(stage.clone(), entry);
        self.dispatch(SchedulerEvent::StageOpened { stage: stage.clone(), plan });
        if let Some(entry) = self.stages.get(&stage) {
            entry.launch.aggregator.send(AggregatorCommand::Begin(self.offer_step(&stage)));
        }
    }

    /// Ends the previous step, records its report, and has the scheduler assign the shards of the next one.
    fn start_step(&mut self, ready_step: ReadyStep) {
        let ReadyStep { stage, step, completed_steps, step_input, broadcast_variables, exchange, step_loop, mut report } =
            ready_step;
        if let Some(report) = &mut report {
            self.show_batch(&stage, report);
        }
        self.end_step(&stage);
        let Some(entry) = self.stages.get_mut(&stage) else { return };
        let event = match (&exchange, step_loop) {
            (_, Some(LoopLease { workers, duration, .. })) => {
                let body = StepLoopEvent::Ready { workers, duration: Millis(duration.as_millis() as u64) };
                SchedulerEvent::StepLoop(ExchangeMessage { stage: stage.clone(), step, body })
            }
            (None, None) => SchedulerEvent::StepReady { stage: stage.clone(), step },
            (Some(plan), None) => {
                // Only the partitions that have a reduce task take part.
                let partitions =
                    plan.tasks.iter().zip(0..).filter(|(task, _)| task.is_some()).map(|(_, partition)| partition).collect();
                SchedulerEvent::Exchange(ExchangeMessage {
                    stage: stage.clone(),
                    step,
                    body: ExchangeEvent::StepReady { partitions },
                })
            }
        };
        (entry.step, entry.step_input, entry.exchange) = (step, step_input, exchange);
        entry.broadcast_variables.extend(broadcast_variables);
        entry.clock = Some(StepClock::begin(Instant::now()));
        entry.completed_shards = 0;
        entry.timings.rounds += 1;
        self.metrics.round_started();
        if let Some(report) = report {
            if let Some(position) = &entry.launch.position {
                // Update the position that checkpoints are written from, without waking their writer.
                position.send_if_modified(|position| {
                    position.advance(completed_steps, &report);
                    false
                });
            }
            self.record_step_report(&stage, completed_steps, report);
        }
        if let Some(entry) = self.stages.get_mut(&stage) {
            entry.step_loop = step_loop.map(|lease| step_loop::ActiveLoop::new(lease, entry.reports.len()));
        }
        self.dispatch(event);
        if let Some(clock) = self.step_clock(&stage) {
            clock.record_broadcast_end(Instant::now());
        }
    }

    fn finish_stage(&mut self, stage: &StageId, output: StageOutput, report: Vec<ProgressMetric>) {
        self.end_step(stage);
        let completed_steps = self.stages.get(stage).map_or(0, |entry| entry.completed_steps);
        self.record_step_report(stage, completed_steps, report);
        // Bypass the rate limit, so that watchers always see the final progress.
        self.publish_progress(stage, /* force */ true);
        let timings = self.record_stage_timings(stage);
        self.end_stage(stage, |entry| {
            Ok(FinishedStage { output, steps: entry.completed_steps, reports: std::mem::take(&mut entry.reports), timings })
        });
    }

    /// Removes a stage, sends its result to the driver, and notifies the scheduler.
    fn end_stage(&mut self, stage: &StageId, result: impl FnOnce(&mut StageEntry) -> Result<FinishedStage, ExecutionError>) {
        let Some(mut entry) = self.stages.remove(stage) else { return };
        let result = result(&mut entry);
        // A stopped driver no longer waits for the reply.
        let _ = entry.launch.reply.send(result);
        self.dispatch(SchedulerEvent::StageClosed { stage: stage.clone() });
    }

    /// Stores the report of a step, and sends it to watchers unless the stage is concurrent or the step is repeated.
    fn record_step_report(&mut self, stage: &StageId, step: u64, report: Vec<ProgressMetric>) {
        let Some(entry) = self.stages.get_mut(stage) else { return };
        // The first training step only collects statistics and reports no loss, but it still counts as a step.
        let is_training_step = entry.launch.position.is_some();
        if report.is_empty() && !is_training_step {
            return;
        }
        let values = report.iter().map(|r| (r.name.clone(), r.value)).collect();
        let finished = v1::StepFinished { phase: entry.launch.phase.clone(), step, report: values };
        if !report.is_empty() {
            entry.reports.push(report);
        }
        if !entry.launch.is_concurrent && step > entry.shown_steps {
            entry.shown_steps = step;
            self.feeds.timelines.record_loss(&stage.job, &entry.reports);
            self.feeds.for_job(&stage.job).send(WatchEvent::StepFinished(finished));
        }
    }

    /// Executes one command of the scheduler. `payload` is the sender and value of the partial that is being handled,
    /// if any.
    fn execute(&mut self, command: SchedulerCommand, payload: &mut Option<(WorkerId, Option<Bytes>)>) {
        match command {
            SchedulerCommand::StartJob { job } => {
                self.metrics.job_started(&job, now());
                self.feeds.timelines.start(&job);
                self.send_driver_command(DriverCommand::Start(job));
            }
            SchedulerCommand::FailJob { job, kind, message, shard } => {
                let message = self.with_data_location(message, shard);
                let error = self.build_job_error(&job, kind, message);
                self.send_driver_command(DriverCommand::Stop(job, DriverStopReason::Fail(error)));
            }
            SchedulerCommand::CancelJob { job } => self.send_driver_command(DriverCommand::Stop(job, DriverStopReason::Cancel)),
            SchedulerCommand::OpenStage { worker, stage, token, preload: prepare } => {
                self.send_peers(worker);
                let Some(entry) = self.stages.get(&stage) else { return };
                let (spec_hash, prepare) = (entry.launch.spec_hash.clone(), to_proto_ranges(prepare));
                let (stage, token) = (Some((&stage).into()), Some(token.into()));
                let user_code_scope = entry.launch.user_code_scope.clone();
                let claim = Some(entry.launch.claim.clone().into());
                let open = v1::OpenStage { stage, token, work: spec_hash, prepare, user_code_scope, claim };
                self.send_to_worker(worker, WireCommand::OpenStage(open));
            }
            SchedulerCommand::Gang { job, command } => self.execute_gang_command(&job, command),
            SchedulerCommand::Note(note) => self.record_scheduling_event(note),
            SchedulerCommand::Compute { worker, stage, step, token, ranges } => {
                self.send_shard_assignment(worker, &stage, step, token, ranges, /* step_loop */ None)
            }
            SchedulerCommand::CloseStage { worker, stage } => {
                self.send_to_worker(worker, WireCommand::CloseStage(v1::CloseStage { stage: Some((&stage).into()) }))
            }
            SchedulerCommand::Accept { stage, block, .. } => {
                let shards = self.stages.get(&stage).map_or(0, |entry| entry.launch.plan.shards);
                self.accept_partial(&stage, block.range(shards), payload.take());
            }
            SchedulerCommand::AcceptSum { stage, range, .. } => self.accept_partial(&stage, range, payload.take()),
            SchedulerCommand::RejectSum { worker, stage, step, range, reason } => {
                *payload = None;
                self.metrics.block_rejected(&reason);
                debug!(job = %stage.job, stage = stage.number, step = step.0, worker = worker.0, ?range, reason, "sum rejected");
            }
            SchedulerCommand::StepLoop(message) => self.execute_step_loop(message),
            SchedulerCommand::Exchange(message) => self.execute_exchange(message, payload.take()),
            SchedulerCommand::Reject { worker, stage, step, block, reason } => {
                *payload = None;
                self.metrics.block_rejected(&reason);
                debug!(job = %stage.job, stage = stage.number, step = step.0, worker = worker.0, ?block, reason, "block rejected");
            }
            SchedulerCommand::CompleteStep { stage, .. } => {
                let offer = self.offer_step(&stage);
                if let Some(entry) = self.stages.get_mut(&stage) {
                    entry.completed_steps += 1;
                    entry.clock.iter_mut().for_each(|clock| clock.record_completion(Instant::now()));
                    entry.launch.aggregator.send(AggregatorCommand::Complete(offer));
                }
            }
            SchedulerCommand::Disconnect { worker, reason } => {
                // The metric label `silent` means that the worker stopped responding.
                self.record_worker_left(worker, "silent", &reason);
                // A failed worker is told to rejoin.
                self.disconnect_worker(worker, reason, /* is_failure */ true);
            }
            SchedulerCommand::DrainDone { worker } => {
                self.record_worker_left(worker, "drained", "it was drained");
                self.disconnect_worker(worker, "drained".to_owned(), /* is_failure */ false);
            }
        }
    }

    /// Tells a worker to compute the given shard ranges in the current step, or in all steps of a loop.
    fn send_shard_assignment(
        &mut self,
        worker: WorkerId,
        stage: &StageId,
        step: Step,
        token: FencingToken,
        ranges: Vec<Range<u32>>,
        step_loop: Option<v1::StepLoop>,
    ) {
        self.send_peers(worker);
        let Some(entry) = self.stages.get_mut(stage) else { return };
        self.load.record_work(&stage.job, worker);
        entry.clock.iter_mut().for_each(|clock| clock.record_assignment(worker.0, Instant::now()));
        // The members of a loop that continues the previous one already have the state.
        let no_input = KeyedPayload::default();
        let input = if step_loop.as_ref().is_some_and(|lease| lease.continues) { &no_input } else { &entry.step_input };
        // A step input with a content key is counted piece by piece as workers fetch it.
        self.metrics.step_input_sent(input.inline_bytes().len());
        let must_fetch = input.bytes.len() > MAX_INLINE_BYTES;
        let is_single_step = step_loop.is_none();
        let compute = v1::Compute {
            stage: Some(stage.into()),
            step: step.0,
            token: Some(token.into()),
            ranges: to_proto_ranges(ranges),
            message: if must_fetch { Bytes::new() } else { input.bytes.clone() },
            fetch: must_fetch,
            // The members of a loop take the broadcast variables from the state.
            chapters: if is_single_step { entry.broadcast_variables.len() as u32 } else { 0 },
            message_key: input.key.clone(),
            routing: entry.exchange.as_ref().map(|plan| plan.routing.clone()),
            step_loop,
        };
        // A worker of an earlier release that joins during a reduce-scatter step keeps no partitions of its partials.
        // The workers that merge the partitions (their owners) then fail, and the step is repeated without owners.
        self.send_to_worker(worker, WireCommand::Compute(compute));
        if let Some(entry) = self.workers.get_mut(&worker) {
            entry.summary.steps += u64::from(is_single_step);
        }
    }

    /// Counts a partial result that the scheduler accepted, and passes it to the stage's aggregator.
    fn accept_partial(&mut self, stage: &StageId, range: Range<u32>, payload: Option<(WorkerId, Option<Bytes>)>) {
        let (Some(entry), Some((worker, value))) = (self.stages.get_mut(stage), payload) else { return };
        crash::crash_point_in_phase(&entry.launch.phase);
        let shards = range.len() as u64;
        entry.completed_shards += shards;
        entry.timings.record_block(worker.0, shards, value.as_ref().map_or(0, Bytes::len) as u64);
        self.metrics.block_accepted(shards);
        // In a reduce-scatter step the value is only a digest.
        if entry.exchange.is_none() {
            entry.launch.aggregator.send(AggregatorCommand::Merge(range, value));
        }
        if let Some(worker) = self.workers.get_mut(&worker) {
            worker.summary.blocks += 1;
        }
    }

    fn disconnect_worker(&mut self, worker: WorkerId, reason: String, is_failure: bool) {
        if is_failure {
            warn!(code = %DiagnosticCode::WorkerLost, worker = worker.0, reason, "worker disconnected");
        }
        self.send_to_worker(worker, WireCommand::Leave(v1::Leave { reason, rejoin: is_failure }));
        self.workers.remove(&worker);
    }

    fn send_driver_command(&self, command: DriverCommand) {
        if let Some(drivers) = &self.driver_commands {
            // The receiver is gone only if the coordinator is shutting down.
            let _ = drivers.send(command);
        }
    }

    fn send_to_worker(&self, worker: WorkerId, command: WireCommand) {
        if let Some(entry) = self.workers.get(&worker) {
            // The worker service reports a broken stream as a lost worker.
            let _ = entry.commands.send(Ok(v1::JoinClusterResponse { command: Some(command) }));
        }
    }

    /// Sends the progress of a stage's phase to watchers, at most every 100 ms unless `force` is set.
    fn publish_progress(&mut self, stage: &StageId, force: bool) {
        let Some(entry) = self.stages.get_mut(stage) else { return };
        if !force && entry.last_progress_at.elapsed() < Duration::from_millis(100) {
            return;
        }
        entry.last_progress_at = Instant::now();
        let phase = entry.launch.phase.clone();
        let is_same_phase = |other: &StageId, entry: &StageEntry| other.job == stage.job && entry.launch.phase == phase;
        let mut progress = v1::PhaseProgress { phase: phase.clone(), ..Default::default() };
        // Concurrent stages are shown to users as a single phase.
        for (_, entry) in self.stages.iter().filter(|(other, entry)| is_same_phase(other, entry)) {
            progress.done += entry.completed_shards;
            progress.total += u64::from(entry.launch.plan.shards);
            progress.rows += entry.timings.rows;
            let contributors = entry.timings.count_contributors(|worker| self.workers.contains_key(&WorkerId(worker)));
            progress.workers = progress.workers.max(contributors as u32);
        }
        self.feeds.for_job(&stage.job).send(WatchEvent::PhaseProgress(progress));
    }
}

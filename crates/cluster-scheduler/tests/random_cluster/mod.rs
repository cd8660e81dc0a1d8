//! Randomized cluster simulator for property tests of the scheduler.
//!
//! It simulates worker processes, job drivers and a network that can repeat messages. `model.rs` checks the invariants.

mod model;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use model::ReferenceModel;
use sheaf_cluster_scheduler::coverage::covering_blocks;
use sheaf_cluster_scheduler::{
    FencingToken, JobId, Millis, SchedulerCommand, SchedulerEvent, SchedulerStateMachine, SchedulingOptions, ShardBlock, StageId,
    StagePlan, Step, Term, WorkerId,
};

/// One simulated operation. Its `u16` arguments select among the existing workers, jobs or blocks.
#[derive(Debug, Clone)]
pub enum SimulatedOp {
    /// A new worker joins with the given number of threads.
    Join(u32),
    /// A process dies and its stream breaks.
    Kill(u16),
    /// A worker reconnects under its old ID, having lost its state.
    Rejoin(u16),
    /// A worker asks to drain.
    Drain(u16),
    /// A worker process is paused.
    Stall(u16),
    /// A paused worker process resumes.
    Resume(u16),
    /// A worker responds to its pending `OpenStage` commands.
    Prepare(u16),
    /// A worker delivers one block.
    Deliver(u16, u16),
    /// A worker delivers all of its blocks.
    DeliverAll(u16),
    /// A previously sent block arrives again.
    Repeat(u16),
    /// The parent or a child of a block sent before arrives under its token.
    Overlap(u16, u16),
    /// A block sent before arrives from another worker.
    Forge(u16, u16),
    /// A worker cannot compute one of its shards.
    FailShard(u16, u16),
    /// A worker returns the remaining shards of an assignment.
    Return(u16),
    /// Time passes, and workers that are not paused send heartbeats.
    Tick(u64),
    /// A job is queued with the given namespace and priority.
    Queue(u8, i32),
    /// A client cancels a job.
    Cancel(u16),
    /// A driver takes its next action: it opens a stage, begins a step, closes the stage or ends the job.
    Drive(u16, u16),
    /// A driver that was told to stop has stopped.
    Finish(u16),
    /// An event arrives that refers to an unknown worker, job or stage, or is out of sequence.
    InvalidEvent(u16),
    /// Another leader takes over.
    NewLeader,
}

/// An assignment as the worker process sees it.
#[derive(Debug, Clone)]
struct Assignment {
    stage: StageId,
    step: Step,
    token: FencingToken,
    shards: u32,
    todo: Vec<ShardBlock>,
}

#[derive(Debug, Clone, Default)]
struct SimulatedWorker {
    threads: u32,
    stalled: bool,
    to_prepare: Vec<(StageId, FencingToken)>,
    assignments: Vec<Assignment>,
}

/// A block that was sent over the simulated network.
#[derive(Debug, Clone)]
struct SentBlock {
    worker: WorkerId,
    stage: StageId,
    step: Step,
    token: FencingToken,
    shards: u32,
    block: ShardBlock,
}

pub struct RandomCluster {
    engine: SchedulerStateMachine,
    model: ReferenceModel,
    now: u64,
    history: Vec<(SchedulerEvent, Millis, Vec<SchedulerCommand>)>,
    /// The processes that are actually alive, which may differ from the scheduler's view.
    processes: BTreeMap<WorkerId, SimulatedWorker>,
    sent: Vec<SentBlock>,
    next_worker: u64,
    next_job: u32,
}

const MAX_RUNNING: usize = 2;

fn options() -> SchedulingOptions {
    SchedulingOptions { max_running_jobs: MAX_RUNNING, placement_cache_size: 2, ..SchedulingOptions::default() }
}

fn pick<T: Clone>(from: impl IntoIterator<Item = T>, number: u16) -> Option<T> {
    let all: Vec<T> = from.into_iter().collect();
    (!all.is_empty()).then(|| all[usize::from(number) % all.len()].clone())
}

/// Returns the digest that every worker computes for these shards.
fn digest(stage: &StageId, step: Step, range: &Range<u32>) -> u64 {
    let seed = u64::from(stage.number) * 1_000_003 + step.0;
    (seed * 1_000_003 + u64::from(range.start)) * 1_000_003 + u64::from(range.end)
}

fn plan(number: u16) -> StagePlan {
    let shards = [1, 2, 7, 16, 33, 64, 0][usize::from(number) % 7];
    let unit = [1, 3, 8, 100][usize::from(number / 7) % 4];
    let boundaries = (0..shards).step_by(unit).collect();
    let max_workers = [None, None, None, Some(1), Some(2)][usize::from(number / 28) % 5];
    let sticky = [None, Some(1), Some(2)][usize::from(number / 140) % 3];
    StagePlan { max_workers, ..StagePlan::shards(shards, boundaries, sticky) }
}

impl RandomCluster {
    pub fn new(term: Term) -> Self {
        RandomCluster {
            engine: SchedulerStateMachine::new(options(), term),
            model: ReferenceModel::new(term, MAX_RUNNING),
            now: 0,
            history: Vec::new(),
            processes: BTreeMap::new(),
            sent: Vec::new(),
            next_worker: 1,
            next_job: 0,
        }
    }

    pub fn apply(&mut self, op: SimulatedOp) {
        match op {
            SimulatedOp::Join(threads) => self.join_new(threads),
            SimulatedOp::Kill(n) => self.with_worker(n, |world, worker| {
                world.processes.remove(&worker);
                world.handle_event(SchedulerEvent::WorkerLost { worker, reason: "killed".to_owned() });
            }),
            SimulatedOp::Rejoin(n) => self.with_worker(n, RandomCluster::rejoin),
            SimulatedOp::Drain(n) => {
                self.with_worker(n, |world, worker| world.handle_event(SchedulerEvent::DrainRequested { worker }))
            }
            SimulatedOp::Stall(n) => self.with_worker(n, |world, worker| world.process(worker).stalled = true),
            SimulatedOp::Resume(n) => self.with_worker(n, |world, worker| world.process(worker).stalled = false),
            SimulatedOp::Prepare(n) => self.with_worker(n, RandomCluster::prepare),
            SimulatedOp::Deliver(n, block) => self.with_worker(n, |world, worker| {
                world.deliver(worker, block);
            }),
            SimulatedOp::DeliverAll(n) => self.with_worker(n, |world, worker| while world.deliver(worker, 0) {}),
            SimulatedOp::Repeat(n) => {
                if let Some(sent) = pick(&self.sent, n).cloned() {
                    self.arrive(sent);
                }
            }
            SimulatedOp::Overlap(n, piece) => self.overlap(n, piece),
            SimulatedOp::Forge(n, other) => {
                if let (Some(sent), Some(worker)) = (pick(&self.sent, n).cloned(), pick(self.processes.keys(), other)) {
                    let worker = *worker;
                    self.arrive(SentBlock { worker, ..sent });
                }
            }
            SimulatedOp::FailShard(n, shard) => self.with_worker(n, |world, worker| world.fail_shard(worker, shard)),
            SimulatedOp::Return(n) => self.with_worker(n, RandomCluster::return_shards),
            SimulatedOp::Tick(span) => self.tick(span),
            SimulatedOp::Queue(namespace, priority) => self.queue(namespace, priority),
            SimulatedOp::Cancel(n) => {
                if let Some(job) = pick(self.model.jobs(), n) {
                    self.handle_event(SchedulerEvent::CancelRequested { job });
                }
            }
            SimulatedOp::Drive(n, number) => {
                if let Some(job) = pick(self.model.running(), n) {
                    self.drive(job, number);
                }
            }
            SimulatedOp::Finish(n) => {
                if let Some(job) = pick(self.model.ending(), n) {
                    self.handle_event(SchedulerEvent::JobEnded { job });
                }
            }
            SimulatedOp::InvalidEvent(n) => self.send_invalid_event(n),
            SimulatedOp::NewLeader => self.new_leader(),
        }
    }

    /// Stops injecting faults, runs all workers and drivers, and asserts that every job ends.
    pub fn run_to_completion(&mut self) {
        for process in self.processes.values_mut() {
            process.stalled = false;
        }
        // Reconnect the workers that the scheduler has disconnected.
        let cut_off: Vec<_> = self.processes.keys().copied().filter(|worker| !self.model.is_alive(*worker)).collect();
        cut_off.into_iter().for_each(|worker| self.rejoin(worker));
        if self.model.taking_leases().is_empty() {
            self.join_new(2);
        }
        for _round in 0..200 {
            self.tick(100);
            let workers: Vec<_> = self.processes.keys().copied().collect();
            for worker in workers {
                self.prepare(worker);
                while self.deliver(worker, 0) {}
            }
            self.model.ending().into_iter().for_each(|job| self.handle_event(SchedulerEvent::JobEnded { job }));
            self.model.running().into_iter().for_each(|job| self.drive(job, 3));
            if self.model.jobs().is_empty() {
                return;
            }
        }
        panic!("jobs {:?} did not end although the faults have stopped: {:?}", self.model.jobs(), self.engine.stages());
    }

    /// Asserts that a new scheduler returns the same commands for the recorded events.
    pub fn replay(self) {
        let mut engine = SchedulerStateMachine::new(options(), self.model.term);
        for (event, now, commands) in self.history {
            assert_eq!(engine.handle(event, now), commands);
        }
    }

    fn with_worker(&mut self, number: u16, then: impl FnOnce(&mut RandomCluster, WorkerId)) {
        if let Some(worker) = pick(self.processes.keys().copied(), number) {
            then(self, worker);
        }
    }

    fn process(&mut self, worker: WorkerId) -> &mut SimulatedWorker {
        self.processes.get_mut(&worker).expect("picked among the processes")
    }

    /// Sends an event to the scheduler, checks the resulting commands against the model, and executes them.
    fn handle_event(&mut self, event: SchedulerEvent) {
        self.model.apply_event(&event);
        let commands = self.engine.handle(event.clone(), Millis(self.now));
        self.model.check_commands(&event, &commands, &self.engine);
        for command in &commands {
            self.execute(command);
        }
        self.history.push((event, Millis(self.now), commands));
    }

    fn execute(&mut self, command: &SchedulerCommand) {
        match command {
            SchedulerCommand::OpenStage { worker, stage, token, .. } => {
                if let Some(process) = self.processes.get_mut(worker) {
                    process.to_prepare.push((stage.clone(), *token));
                }
            }
            SchedulerCommand::Compute { worker, stage, step, token, ranges } => {
                let shards = self.model.shards(stage);
                let todo = ranges.iter().flat_map(|range| covering_blocks(range.clone(), shards)).collect();
                let assignment = Assignment { stage: stage.clone(), step: *step, token: *token, shards, todo };
                if let Some(process) = self.processes.get_mut(worker) {
                    process.assignments.push(assignment);
                }
            }
            SchedulerCommand::CloseStage { worker, stage } => {
                if let Some(process) = self.processes.get_mut(worker) {
                    process.assignments.retain(|assignment| assignment.stage != *stage);
                }
            }
            SchedulerCommand::DrainDone { worker } => {
                self.processes.remove(worker);
            }
            _ => {}
        }
    }

    fn join_new(&mut self, threads: u32) {
        let worker = WorkerId(self.next_worker);
        self.next_worker += 1;
        self.processes.insert(worker, SimulatedWorker { threads, ..SimulatedWorker::default() });
        self.handle_event(SchedulerEvent::WorkerJoined { worker, threads });
    }

    /// Reconnects a worker as a new process without any state.
    fn rejoin(&mut self, worker: WorkerId) {
        let process = SimulatedWorker { threads: self.process(worker).threads, ..SimulatedWorker::default() };
        let threads = process.threads;
        self.processes.insert(worker, process);
        self.handle_event(SchedulerEvent::WorkerJoined { worker, threads });
    }

    fn prepare(&mut self, worker: WorkerId) {
        // A draining worker may have exited since it was picked, if another worker delivered its last shard.
        let Some(process) = self.processes.get_mut(&worker).filter(|process| !process.stalled) else { return };
        for (stage, token) in std::mem::take(&mut process.to_prepare) {
            self.handle_event(SchedulerEvent::Prepared { worker, stage, token });
        }
    }

    /// Delivers one block of the worker's first assignment. Returns false if it has none or is paused.
    fn deliver(&mut self, worker: WorkerId, number: u16) -> bool {
        let Some(process) = self.processes.get_mut(&worker) else { return false };
        process.assignments.retain(|order| !order.todo.is_empty());
        let Some(order) = process.assignments.first_mut().filter(|_| !process.stalled) else { return false };
        let block = order.todo.remove(usize::from(number) % order.todo.len());
        let Assignment { stage, step, token, shards, .. } = order.clone();
        let sent = SentBlock { worker, stage, step, token, shards, block };
        self.sent.push(sent.clone());
        self.arrive(sent);
        true
    }

    fn arrive(&mut self, sent: SentBlock) {
        let SentBlock { worker, stage, step, token, shards, block } = sent;
        let digest = digest(&stage, step, &block.range(shards));
        self.handle_event(SchedulerEvent::BlockArrived { worker, stage, step, token, block, digest });
    }

    fn overlap(&mut self, number: u16, piece: u16) {
        let Some(sent) = pick(&self.sent, number).cloned() else { return };
        let ShardBlock { level, index } = sent.block;
        let block = match piece % 3 {
            0 => ShardBlock { level: level + 1, index: index / 2 },
            side if level > 0 => ShardBlock { level: level - 1, index: index * 2 + u32::from(side) - 1 },
            _ => ShardBlock { level, index: index + 1 },
        };
        self.arrive(SentBlock { block, ..sent });
    }

    /// Fails one shard. The worker still computes the rest of the assignment.
    fn fail_shard(&mut self, worker: WorkerId, number: u16) {
        let process = self.process(worker);
        let Some(order) = process.assignments.iter_mut().find(|order| !order.todo.is_empty()) else { return };
        let block = order.todo.remove(usize::from(number) % order.todo.len());
        let range = block.range(order.shards);
        let shard = range.start + u32::from(number) % (range.end - range.start);
        order.todo.extend(covering_blocks(range.start..shard, order.shards));
        order.todo.extend(covering_blocks(shard + 1..range.end, order.shards));
        let (stage, token) = (order.stage.clone(), order.token);
        let event = SchedulerEvent::ShardFailed {
            worker,
            stage,
            token,
            shard,
            retry: true,
            is_worker_local: false,
            message: "disk full".to_owned(),
        };
        self.handle_event(event.clone());
        if number.is_multiple_of(5) {
            self.handle_event(event);
        }
    }

    fn return_shards(&mut self, worker: WorkerId) {
        let process = self.process(worker);
        let Some(order) = process.assignments.iter_mut().find(|order| !order.todo.is_empty()) else { return };
        let mut ranges: Vec<Range<u32>> = order.todo.drain(..).map(|block| block.range(order.shards)).collect();
        ranges.sort_by_key(|range| range.start);
        let (stage, token) = (order.stage.clone(), order.token);
        self.handle_event(SchedulerEvent::ShardsReturned { worker, stage, token, ranges });
    }

    fn tick(&mut self, span: u64) {
        self.now += span;
        let alive: Vec<_> = self.processes.iter().filter(|(_, p)| !p.stalled).map(|(worker, _)| *worker).collect();
        alive.into_iter().for_each(|worker| self.handle_event(SchedulerEvent::Heartbeat { worker }));
        self.handle_event(SchedulerEvent::Tick);
    }

    fn queue(&mut self, namespace: u8, priority: i32) {
        self.next_job += 1;
        let job = JobId(format!("job{}", self.next_job));
        self.handle_event(queued(job, namespace, priority, self.now));
    }

    /// Performs the driver's next action. Each job has two stages of three steps.
    fn drive(&mut self, job: JobId, number: u16) {
        match self.model.next_action(&job) {
            model::DriverAction::Open(stage) => self.handle_event(SchedulerEvent::StageOpened { stage, plan: plan(number) }),
            model::DriverAction::Step(stage, step) => self.handle_event(SchedulerEvent::StepReady { stage, step }),
            model::DriverAction::Close(stage) => self.handle_event(SchedulerEvent::StageClosed { stage }),
            model::DriverAction::Wait => {}
            model::DriverAction::End => self.handle_event(SchedulerEvent::JobEnded { job }),
        }
    }

    fn send_invalid_event(&mut self, number: u16) {
        let stage = StageId { job: JobId(format!("job{}", number % 5)), number: 77 };
        let (worker, token) = (WorkerId(1_000_000 + u64::from(number)), FencingToken::default());
        let open = pick(self.model.stages(), number);
        let event = match number % 9 {
            0 => SchedulerEvent::StepReady { stage, step: Step(0) },
            1 => SchedulerEvent::StageClosed { stage },
            2 => SchedulerEvent::Prepared { worker, stage, token },
            3 => SchedulerEvent::DrainRequested { worker },
            4 => SchedulerEvent::WorkerLost { worker, reason: String::new() },
            5 => SchedulerEvent::JobEnded { job: "nobody's".into() },
            6 => SchedulerEvent::CancelRequested { job: "nobody's".into() },
            7 => SchedulerEvent::StageOpened { stage: StageId { job: "nobody's".into(), number: 0 }, plan: plan(number) },
            // A driver that repeats a step or runs ahead.
            _ => match open {
                Some(stage) => SchedulerEvent::StepReady { stage, step: Step(u64::from(number / 9 % 4)) },
                None => SchedulerEvent::Heartbeat { worker },
            },
        };
        self.handle_event(event);
    }

    /// Replaces the scheduler with one for the next term. Workers reconnect, and unfinished jobs are queued again.
    fn new_leader(&mut self) {
        let term = Term(self.model.term.0 + 1);
        let jobs = self.model.new_leader(term);
        self.engine = SchedulerStateMachine::new(options(), term);
        self.history.clear();
        let workers: BTreeSet<_> = self.processes.keys().copied().collect();
        workers.into_iter().for_each(|worker| self.rejoin(worker));
        jobs.into_iter().for_each(|job| self.handle_event(queued(job, 0, 0, self.now)));
    }
}

fn queued(job: JobId, namespace: u8, priority: i32, now: u64) -> SchedulerEvent {
    SchedulerEvent::JobQueued { job, namespace: format!("n{namespace}"), priority, deadline: None, submitted: Millis(now) }
}

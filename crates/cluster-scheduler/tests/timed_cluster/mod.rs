//! Deterministic cluster simulator that drives the scheduler in steps of one millisecond.
//!
//! Simulated workers have individual speeds, read each load unit once, and compute shards in order. They can be killed,
//! paused and restarted. All randomness comes from the seed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use sheaf_cluster_scheduler::coverage::{ShardBlock, covering_blocks};
use sheaf_cluster_scheduler::{
    FencingToken, JobId, Millis, SchedulerCommand, SchedulerEvent, SchedulerStateMachine, SchedulingNote, SchedulingNoteKind,
    SchedulingOptions, StageId, StagePlan, Step, Term, WorkerId,
};

/// The workload of a simulated job: a sequence of stages, each with the same number of steps over the same shards.
#[derive(Debug, Clone)]
pub struct Workload {
    pub shards: u32,
    pub unit: u32,
    pub stages: u32,
    pub steps: u64,
    /// Milliseconds to compute one shard at full speed. `read` is the time to read one load unit.
    pub compute: u64,
    pub read: u64,
    /// A poison shard, which crashes the worker that computes it.
    pub poison: Option<u32>,
}

impl Default for Workload {
    fn default() -> Self {
        Workload { shards: 160, unit: 4, stages: 1, steps: 50, compute: 5, read: 40, poison: None }
    }
}

struct SimulatedJob {
    work: Workload,
    steps: u64,
    ended: Option<u64>,
    failed: Option<String>,
    /// The completion time of each step.
    times: Vec<u64>,
}

/// One operation of an assignment: reading a load unit or computing a shard.
#[derive(Debug, Clone)]
enum Operation {
    Read(u32),
    Shard(u32),
}

#[derive(Debug, Clone)]
struct Assignment {
    stage: StageId,
    /// `None` for the preloading that `OpenStage` requests.
    step: Option<Step>,
    token: FencingToken,
    ranges: Vec<Range<u32>>,
    todo: VecDeque<Operation>,
    /// Remaining time of the first operation, in microseconds at full speed.
    remaining: u64,
}

#[derive(Debug, Clone, Default)]
pub struct SimulatedWorker {
    /// Speed in thousandths of full speed.
    pub speed: u64,
    pub stopped: bool,
    /// Maximum random change of the speed between assignments, in thousandths.
    pub jitter: u64,
    current_speed: u64,
    cached: BTreeSet<(JobId, u32)>,
    assignments: VecDeque<Assignment>,
    /// Number of shards that the worker has computed.
    pub computed: u64,
    pub units_read: u32,
}

pub struct TimedCluster {
    pub engine: SchedulerStateMachine,
    pub now: u64,
    pub processes: BTreeMap<WorkerId, SimulatedWorker>,
    pub notes: Vec<(u64, SchedulingNote)>,
    pub losses: u32,
    jobs: BTreeMap<JobId, SimulatedJob>,
    scheduled_events: BTreeMap<u64, Vec<SchedulerEvent>>,
    restart_times: Vec<u64>,
    next_worker: u64,
    seed: u64,
}

impl TimedCluster {
    pub fn new(workers: u64, options: SchedulingOptions, seed: u64) -> Self {
        let mut world = TimedCluster {
            engine: SchedulerStateMachine::new(options, Term(1)),
            now: 0,
            processes: BTreeMap::new(),
            notes: Vec::new(),
            losses: 0,
            jobs: BTreeMap::new(),
            scheduled_events: BTreeMap::new(),
            restart_times: Vec::new(),
            next_worker: 1,
            seed: seed | 1,
        };
        (0..workers).for_each(|_| {
            world.join();
        });
        world
    }

    pub fn random(&mut self, below: u64) -> u64 {
        self.seed ^= self.seed << 13;
        self.seed ^= self.seed >> 7;
        self.seed ^= self.seed << 17;
        self.seed % below
    }

    pub fn join(&mut self) -> WorkerId {
        let worker = WorkerId(self.next_worker);
        self.next_worker += 1;
        self.processes.insert(worker, SimulatedWorker { speed: 1_000, current_speed: 1_000, ..SimulatedWorker::default() });
        self.handle_event(SchedulerEvent::WorkerJoined { worker, threads: 1 });
        worker
    }

    pub fn submit(&mut self, name: &str, work: Workload) {
        let job = JobId::from(name);
        self.jobs.insert(job.clone(), SimulatedJob { work, steps: 0, ended: None, failed: None, times: Vec::new() });
        let (namespace, submitted) = ("n".to_owned(), Millis(self.now));
        self.handle_event(SchedulerEvent::JobQueued { job, namespace, priority: 0, deadline: None, submitted });
    }

    /// Kills a worker. A replacement joins one second later.
    pub fn kill(&mut self, worker: WorkerId) {
        if self.processes.remove(&worker).is_some() {
            self.losses += 1;
            self.restart_times.push(self.now + 1_000);
            self.handle_event(SchedulerEvent::WorkerLost { worker, reason: "its control stream broke".to_owned() });
        }
    }

    pub fn kill_random_worker(&mut self) {
        let alive: Vec<WorkerId> = self.processes.keys().copied().collect();
        if !alive.is_empty() {
            let worker = alive[self.random(alive.len() as u64) as usize];
            self.kill(worker);
        }
    }

    pub fn ended(&self, job: &str) -> Option<u64> {
        self.jobs[&JobId::from(job)].ended
    }

    pub fn failed(&self, job: &str) -> Option<&str> {
        self.jobs[&JobId::from(job)].failed.as_deref()
    }

    /// Returns the completion time of each step of the job.
    pub fn times(&self, job: &str) -> &[u64] {
        &self.jobs[&JobId::from(job)].times
    }

    pub fn count_notes(&self, kind: SchedulingNoteKind) -> usize {
        self.notes.iter().filter(|(_, note)| note.kind == kind).count()
    }

    /// Runs until all jobs have ended and returns the simulated time. Panics if that takes until `limit`.
    pub fn run(&mut self, limit: u64) -> u64 {
        while self.now < limit && self.jobs.values().any(|job| job.ended.is_none()) {
            self.tick();
        }
        assert!(self.jobs.values().all(|job| job.ended.is_some()), "not done at {limit} ms: {:?}", self.engine.stages());
        self.now
    }

    /// Advances the simulation by one millisecond.
    pub fn tick(&mut self) {
        self.now += 1;
        for event in self.scheduled_events.remove(&self.now).unwrap_or_default() {
            self.handle_event(event);
        }
        let back = self.restart_times.iter().filter(|at| **at <= self.now).count();
        self.restart_times.retain(|at| *at > self.now);
        (0..back).for_each(|_| {
            self.join();
        });
        if self.now.is_multiple_of(100) {
            let awake: Vec<_> = self.processes.iter().filter(|(_, p)| !p.stopped).map(|(worker, _)| *worker).collect();
            awake.into_iter().for_each(|worker| self.handle_event(SchedulerEvent::Heartbeat { worker }));
            self.handle_event(SchedulerEvent::Tick);
        }
        let workers: Vec<WorkerId> = self.processes.keys().copied().collect();
        for worker in workers {
            self.advance_worker(worker);
        }
    }

    fn advance_worker(&mut self, worker: WorkerId) {
        let jitter = self.random(1 << 20);
        let Some(process) = self.processes.get_mut(&worker).filter(|process| !process.stopped) else { return };
        let mut budget = process.current_speed;
        while budget > 0 {
            let Some(assignment) = process.assignments.front_mut() else { return };
            let work = &self.jobs[&assignment.stage.job].work;
            let Some(operation) = assignment.todo.front().cloned() else {
                let assignment = process.assignments.pop_front().expect("the queue was just checked");
                process.current_speed = (process.speed + jitter % (2 * process.jitter + 1)).saturating_sub(process.jitter);
                return self.send_results(worker, &assignment);
            };
            let key = |unit: u32| (assignment.stage.job.clone(), unit);
            if assignment.remaining == 0 {
                assignment.remaining = 1_000
                    * match operation {
                        Operation::Read(unit) if process.cached.contains(&key(unit)) => 0,
                        Operation::Read(_) => work.read,
                        Operation::Shard(_) => work.compute,
                    };
            }
            let done = budget.min(assignment.remaining);
            (budget, assignment.remaining) = (budget - done, assignment.remaining - done);
            if assignment.remaining > 0 {
                return;
            }
            assignment.todo.pop_front();
            match operation {
                Operation::Read(unit) => {
                    process.units_read += u32::from(process.cached.insert((assignment.stage.job.clone(), unit)))
                }
                Operation::Shard(shard) if work.poison == Some(shard) => return self.kill(worker),
                Operation::Shard(_) => process.computed += 1,
            }
        }
    }

    fn send_results(&mut self, worker: WorkerId, assignment: &Assignment) {
        let Assignment { stage, step, token, ranges, .. } = assignment.clone();
        let Some(step) = step else { return self.send_delayed(SchedulerEvent::Prepared { worker, stage, token }) };
        let shards = self.jobs[&stage.job].work.shards;
        for block in ranges.into_iter().flat_map(|range| covering_blocks(range, shards)) {
            let ShardBlock { level, index } = block;
            let digest = (u64::from(level) << 40) + u64::from(index) + step.0 * 1_000_003;
            self.send_delayed(SchedulerEvent::BlockArrived { worker, stage: stage.clone(), step, token, block, digest });
        }
    }

    /// Delivers an event after one millisecond of network latency.
    fn send_delayed(&mut self, event: SchedulerEvent) {
        self.scheduled_events.entry(self.now + 1).or_default().push(event);
    }

    fn handle_event(&mut self, event: SchedulerEvent) {
        for command in self.engine.handle(event, Millis(self.now)) {
            self.execute_command(command);
        }
    }

    fn execute_command(&mut self, command: SchedulerCommand) {
        match command {
            SchedulerCommand::StartJob { job } => self.open(StageId { job, number: 0 }),
            SchedulerCommand::FailJob { job, message, .. } => {
                self.jobs.get_mut(&job).expect("it runs").failed = Some(message);
                self.end(job);
            }
            SchedulerCommand::OpenStage { worker, stage, token, preload: prepare } => {
                self.assign(worker, stage, None, token, prepare)
            }
            SchedulerCommand::Compute { worker, stage, step, token, ranges } => {
                self.assign(worker, stage, Some(step), token, ranges)
            }
            SchedulerCommand::CloseStage { worker, stage } => {
                if let Some(process) = self.processes.get_mut(&worker) {
                    process.assignments.retain(|order| order.stage != stage);
                }
            }
            SchedulerCommand::CompleteStep { stage, step } => self.complete_step(stage, step),
            SchedulerCommand::Disconnect { worker, .. } => {
                if self.processes.remove(&worker).is_some() {
                    self.restart_times.push(self.now + 1);
                }
            }
            SchedulerCommand::Note(note) => self.notes.push((self.now, note)),
            SchedulerCommand::AcceptSum { .. }
            | SchedulerCommand::RejectSum { .. }
            | SchedulerCommand::Exchange(_)
            | SchedulerCommand::Gang { .. }
            | SchedulerCommand::StepLoop(_) => {
                panic!("no event asked for {command:?}")
            }
            SchedulerCommand::CancelJob { .. }
            | SchedulerCommand::Accept { .. }
            | SchedulerCommand::Reject { .. }
            | SchedulerCommand::DrainDone { .. } => {}
        }
    }

    fn assign(&mut self, worker: WorkerId, stage: StageId, step: Option<Step>, token: FencingToken, ranges: Vec<Range<u32>>) {
        let unit = self.jobs[&stage.job].work.unit;
        let Some(process) = self.processes.get_mut(&worker) else { return };
        // The stage has moved on, so drop any unfinished assignments of earlier steps.
        process.assignments.retain(|order| order.stage != stage || order.step.is_none() || order.step >= step || step.is_none());
        let mut todo = VecDeque::new();
        let mut last = None;
        for shard in ranges.iter().cloned().flatten() {
            if last != Some(shard / unit) {
                todo.push_back(Operation::Read(shard / unit));
                last = Some(shard / unit);
            }
            todo.extend(step.is_some().then_some(Operation::Shard(shard)));
        }
        process.assignments.push_back(Assignment { stage, step, token, ranges, todo, remaining: 0 });
    }

    fn open(&mut self, stage: StageId) {
        let work = &self.jobs[&stage.job].work;
        let boundaries = (0..work.shards).step_by(work.unit as usize).collect();
        let plan = StagePlan::shards(work.shards, boundaries, Some(stage.job.0.len() as u64));
        self.send_delayed(SchedulerEvent::StageOpened { stage: stage.clone(), plan });
        self.send_delayed(SchedulerEvent::StepReady { stage, step: Step(0) });
    }

    fn complete_step(&mut self, stage: StageId, step: Step) {
        let now = self.now;
        let job = self.jobs.get_mut(&stage.job).expect("it runs");
        job.times.push(now);
        job.steps += 1;
        let (steps, stages) = (job.work.steps, job.work.stages);
        if step.0 + 1 < steps {
            return self.send_delayed(SchedulerEvent::StepReady { stage, step: step.next() });
        }
        self.send_delayed(SchedulerEvent::StageClosed { stage: stage.clone() });
        match stage.number + 1 < stages {
            true => self.open(StageId { job: stage.job, number: stage.number + 1 }),
            false => self.end(stage.job),
        }
    }

    fn end(&mut self, job: JobId) {
        self.jobs.get_mut(&job).expect("it runs").ended = Some(self.now);
        self.send_delayed(SchedulerEvent::JobEnded { job });
    }
}

//! Reference model of the scheduler's invariants.
//!
//! It is deliberately slow and simple: per-shard arrays of counters and owners for each step, and sets of live workers.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use sheaf_cluster_scheduler::{
    FailKind, FencingToken, JobId, SchedulerCommand, SchedulerEvent, SchedulerStateMachine, StageId, StagePlan, Step, Term,
    WorkerId,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum JobPhase {
    Queued,
    Running,
    Ending,
}

/// The next action of a job's driver.
pub enum DriverAction {
    Open(StageId),
    Step(StageId, Step),
    Close(StageId),
    Wait,
    End,
}

struct StepModel {
    step: Step,
    /// How often each shard was accepted.
    counts: Vec<u32>,
    /// The live workers that hold a lease on each shard, with their tokens. There are two during speculative execution.
    owners: Vec<Vec<(WorkerId, FencingToken)>>,
    /// Number of workers lost while each shard was outstanding on them, since it was last accepted.
    losses: Vec<u32>,
    /// Failures of each shard since it was last accepted.
    failures: Vec<u32>,
    complete: bool,
}

/// An `OpenStage` command that has not been acknowledged yet.
struct PendingOpen {
    token: FencingToken,
    /// Whether the worker has shards to preload.
    preloads: bool,
    /// Whether a step had already begun, in which case the worker is not ready until it responds.
    late: bool,
}

struct StageModel {
    plan: StagePlan,
    token: FencingToken,
    members: BTreeSet<WorkerId>,
    openings: BTreeMap<WorkerId, PendingOpen>,
    step: Option<StepModel>,
}

pub struct ReferenceModel {
    pub term: Term,
    max_running: usize,
    alive: BTreeSet<WorkerId>,
    draining: BTreeSet<WorkerId>,
    jobs: BTreeMap<JobId, JobPhase>,
    stages: BTreeMap<StageId, StageModel>,
    closed: BTreeMap<JobId, u32>,
    /// Failures of the shard that failed last.
    last_failures: u32,
    /// The outstanding shards of the most recently lost worker, each with its number of losses.
    last_loss: Vec<(StageId, u32, u32)>,
}

impl ReferenceModel {
    pub fn new(term: Term, max_running: usize) -> Self {
        let (alive, draining) = (BTreeSet::new(), BTreeSet::new());
        let (jobs, stages, closed) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        ReferenceModel { term, max_running, alive, draining, jobs, stages, closed, last_failures: 0, last_loss: Vec::new() }
    }

    pub fn is_alive(&self, worker: WorkerId) -> bool {
        self.alive.contains(&worker)
    }

    pub fn taking_leases(&self) -> Vec<WorkerId> {
        self.alive.difference(&self.draining).copied().collect()
    }

    pub fn jobs(&self) -> Vec<JobId> {
        self.jobs.keys().cloned().collect()
    }

    pub fn running(&self) -> Vec<JobId> {
        self.in_state(JobPhase::Running)
    }

    pub fn ending(&self) -> Vec<JobId> {
        self.in_state(JobPhase::Ending)
    }

    fn in_state(&self, state: JobPhase) -> Vec<JobId> {
        self.jobs.iter().filter(|(_, job)| **job == state).map(|(id, _)| id.clone()).collect()
    }

    pub fn stages(&self) -> Vec<StageId> {
        self.stages.keys().cloned().collect()
    }

    pub fn shards(&self, stage: &StageId) -> u32 {
        self.stages[stage].plan.shards
    }

    /// Returns the driver's next action. Each job has two stages of three steps.
    pub fn next_action(&self, job: &JobId) -> DriverAction {
        let closed = self.closed.get(job).copied().unwrap_or(0);
        let stage = StageId { job: job.clone(), number: closed };
        match self.stages.get(&stage).map(|open| open.step.as_ref()) {
            None if closed >= 2 => DriverAction::End,
            None => DriverAction::Open(stage),
            Some(None) => DriverAction::Step(stage, Step(0)),
            Some(Some(step)) if !step.complete => DriverAction::Wait,
            Some(Some(step)) if step.step >= Step(2) => DriverAction::Close(stage),
            Some(Some(step)) => DriverAction::Step(stage, step.step.next()),
        }
    }

    /// Clears the state that only the leader holds. Returns the jobs to queue again, starting with those that were
    /// running.
    pub fn new_leader(&mut self, term: Term) -> Vec<JobId> {
        self.term = term;
        self.alive.clear();
        self.draining.clear();
        self.stages.clear();
        let (mut first, queued) = (self.running(), self.in_state(JobPhase::Queued));
        first.extend(self.ending());
        first.extend(queued);
        self.jobs.clear();
        first
    }

    /// Applies an event to the model before the scheduler handles it.
    pub fn apply_event(&mut self, event: &SchedulerEvent) {
        match event {
            SchedulerEvent::WorkerJoined { worker, .. } => {
                self.record_loss(*worker);
                self.alive.insert(*worker);
            }
            SchedulerEvent::WorkerLost { worker, .. } => self.record_loss(*worker),
            SchedulerEvent::ShardsReturned { worker, stage, token, ranges } if token.term == self.term => {
                self.revoke(*worker, stage, *token, ranges.iter().cloned().flatten());
            }
            SchedulerEvent::DrainRequested { worker } if self.alive.contains(worker) => {
                self.draining.insert(*worker);
            }
            SchedulerEvent::JobQueued { job, .. } => {
                self.jobs.insert(job.clone(), JobPhase::Queued);
            }
            SchedulerEvent::StageOpened { stage, plan } if self.jobs.get(&stage.job) == Some(&JobPhase::Running) => {
                let (members, openings) = (BTreeSet::new(), BTreeMap::new());
                let open = StageModel { plan: plan.clone(), token: FencingToken::default(), members, openings, step: None };
                self.stages.entry(stage.clone()).or_insert(open);
            }
            SchedulerEvent::Prepared { worker, stage, token } => {
                if let Some(open) = self.stages.get_mut(stage) {
                    open.openings.retain(|who, opening| (who, opening.token) != (worker, *token));
                }
            }
            SchedulerEvent::StepReady { stage, step } => self.step_ready(stage, *step),
            SchedulerEvent::ShardFailed { worker, stage, token, shard, .. } => self.shard_failed(*worker, stage, *token, *shard),
            _ => {}
        }
    }

    /// Removes a worker. If it was alive and not draining, counts a loss against each of its outstanding shards.
    fn record_loss(&mut self, worker: WorkerId) {
        if self.alive.contains(&worker) && !self.draining.contains(&worker) {
            self.last_loss.clear();
            for (stage, open) in &mut self.stages {
                let Some(step) = &mut open.step else { continue };
                for shard in 0..step.counts.len() {
                    if step.counts[shard] == 0 && step.owners[shard].iter().any(|owner| owner.0 == worker) {
                        step.losses[shard] += 1;
                        self.last_loss.push((stage.clone(), shard as u32, step.losses[shard]));
                    }
                }
            }
        }
        self.remove_worker(worker);
    }

    /// Revokes those of `shards` that are outstanding on the worker under `token`, and returns their number.
    fn revoke(&mut self, worker: WorkerId, stage: &StageId, token: FencingToken, shards: impl Iterator<Item = u32>) -> usize {
        let step = self.stages.get_mut(stage).and_then(|open| open.step.as_mut());
        let Some(step) = step.filter(|_| self.alive.contains(&worker)) else { return 0 };
        let mut taken = 0;
        for shard in shards.map(|shard| shard as usize).filter(|shard| *shard < step.counts.len()) {
            let before = step.owners[shard].len();
            if step.counts[shard] == 0 {
                step.owners[shard].retain(|owner| *owner != (worker, token));
            }
            taken += before - step.owners[shard].len();
        }
        taken
    }

    fn remove_worker(&mut self, worker: WorkerId) {
        self.alive.remove(&worker);
        self.draining.remove(&worker);
        for stage in self.stages.values_mut() {
            stage.members.remove(&worker);
            stage.openings.remove(&worker);
            let owners = stage.step.iter_mut().flat_map(|step| step.owners.iter_mut());
            owners.for_each(|owners| owners.retain(|owner| owner.0 != worker));
        }
    }

    fn step_ready(&mut self, stage: &StageId, step: Step) {
        let Some(open) = self.stages.get_mut(stage) else { return };
        if open.step.as_ref().is_none_or(|last| last.complete && last.step < step) {
            let shards = open.plan.shards as usize;
            let (counts, failures, losses) = (vec![0; shards], vec![0; shards], vec![0; shards]);
            let owners = vec![Vec::new(); shards];
            open.step = Some(StepModel { step, counts, owners, losses, failures, complete: false });
        }
    }

    fn shard_failed(&mut self, worker: WorkerId, stage: &StageId, token: FencingToken, shard: u32) {
        if token.term == self.term && self.revoke(worker, stage, token, std::iter::once(shard)) > 0 {
            let step = self.stages.get_mut(stage).and_then(|open| open.step.as_mut()).expect("a shard was taken from it");
            step.failures[shard as usize] += 1;
            self.last_failures = step.failures[shard as usize];
        }
    }

    /// Checks the scheduler's commands in order, then the global invariants.
    pub fn check_commands(&mut self, event: &SchedulerEvent, commands: &[SchedulerCommand], engine: &SchedulerStateMachine) {
        for command in commands {
            self.check_command(event, command);
        }
        match event {
            SchedulerEvent::StageClosed { stage } if self.stages.remove(stage).is_some() => {
                *self.closed.entry(stage.job.clone()).or_default() += 1;
            }
            SchedulerEvent::JobEnded { job } => {
                self.jobs.remove(job);
                self.stages.retain(|stage, _| stage.job != *job);
            }
            _ => {}
        }
        self.check_invariants(engine);
    }

    fn check_command(&mut self, event: &SchedulerEvent, command: &SchedulerCommand) {
        match command {
            SchedulerCommand::StartJob { job } => {
                assert_eq!(self.jobs.insert(job.clone(), JobPhase::Running), Some(JobPhase::Queued), "{job} started again");
            }
            SchedulerCommand::CancelJob { job } => self.mark_ending(job),
            SchedulerCommand::FailJob { job, kind, message, shard } => {
                assert_eq!(*kind, FailKind::Data, "{message}");
                self.assert_failure_is_justified(event, shard.as_ref().expect("a shard is to blame"), message);
                self.mark_ending(job);
            }
            SchedulerCommand::OpenStage { worker, stage, token, preload: prepare } => {
                self.assert_alive(*worker);
                assert!(!self.draining.contains(worker), "{worker} is draining");
                self.assert_token_is_monotonic(stage, *token);
                let open = self.stages.get_mut(stage).expect("the stage was checked to be open");
                assert!(open.members.insert(*worker), "{stage} opened twice on {worker}");
                let opening = PendingOpen { token: *token, preloads: !prepare.is_empty(), late: open.step.is_some() };
                open.openings.insert(*worker, opening);
                let staying = open.members.difference(&self.draining).count();
                assert!(open.plan.max_workers.is_none_or(|max| staying <= max as usize), "too many workers");
            }
            SchedulerCommand::Compute { worker, stage, step, token, ranges } => {
                self.assert_alive(*worker);
                assert!(!self.draining.contains(worker), "{worker} is draining");
                self.assert_token_is_monotonic(stage, *token);
                self.check_compute((*worker, *token), stage, *step, ranges, event);
            }
            SchedulerCommand::CloseStage { worker, stage } => {
                self.assert_alive(*worker);
                let open = self.stages.get_mut(stage).expect("only open stages are closed");
                assert!(open.members.remove(worker), "{worker} never opened {stage}");
                open.openings.remove(worker);
                let owners = open.step.iter_mut().flat_map(|step| step.owners.iter_mut());
                owners.for_each(|owners| owners.retain(|owner| owner.0 != *worker));
            }
            SchedulerCommand::Accept { stage, step, block } => self.check_accept(event, stage, *step, *block),
            SchedulerCommand::Reject { worker, stage, block, .. } => {
                self.assert_alive(*worker);
                self.apply_rejection(event, *worker, stage, *block);
            }
            SchedulerCommand::CompleteStep { stage, step } => {
                let current = self.stages.get_mut(stage).and_then(|open| open.step.as_mut()).expect("a step is open");
                assert_eq!(current.step, *step);
                assert!(!current.complete, "{stage} step {step} completed twice");
                assert!(current.counts.iter().all(|count| *count == 1), "{:?}", current.counts);
                current.complete = true;
            }
            SchedulerCommand::AcceptSum { .. }
            | SchedulerCommand::RejectSum { .. }
            | SchedulerCommand::Exchange(_)
            | SchedulerCommand::Gang { .. }
            | SchedulerCommand::StepLoop(_) => {
                panic!("no event asked for {command:?}")
            }
            SchedulerCommand::Note(_) => {}
            SchedulerCommand::Disconnect { worker, .. } => {
                self.assert_alive(*worker);
                assert_eq!(*event, SchedulerEvent::Tick);
                self.record_loss(*worker);
            }
            SchedulerCommand::DrainDone { worker } => {
                assert!(self.draining.contains(worker), "{worker} was not draining");
                for open in self.stages.values() {
                    let owners = open.step.iter().flat_map(|step| step.owners.iter().zip(&step.counts));
                    let owes =
                        owners.filter(|(owners, count)| owners.iter().any(|owner| owner.0 == *worker) && **count == 0).count();
                    assert_eq!(owes, 0, "{worker} was released with outstanding shards");
                }
                self.remove_worker(*worker);
            }
        }
    }

    /// Asserts that a job failure is justified: the shard failed three times, or it lost at least three workers and was
    /// the last one's only shard.
    fn assert_failure_is_justified(&self, event: &SchedulerEvent, shard: &(StageId, u32), message: &str) {
        match event {
            SchedulerEvent::ShardFailed { stage, shard: failed, .. } => {
                assert_eq!(*shard, (stage.clone(), *failed));
                assert_eq!(self.last_failures, 3, "{shard:?} failed the job: {message}");
            }
            SchedulerEvent::WorkerLost { .. } | SchedulerEvent::WorkerJoined { .. } | SchedulerEvent::Tick => {
                let [(stage, alone, losses)] = self.last_loss.as_slice() else {
                    panic!("{message}: the worker's outstanding shards were {:?}", self.last_loss)
                };
                assert_eq!(*shard, (stage.clone(), *alone));
                assert!(*losses >= 3, "{shard:?} failed the job after {losses} losses: {message}");
            }
            _ => panic!("{message} after {event:?}"),
        }
    }

    fn assert_alive(&self, worker: WorkerId) {
        assert!(self.alive.contains(&worker), "a command was sent to lost worker {worker}");
    }

    fn mark_ending(&mut self, job: &JobId) {
        let before = self.jobs.insert(job.clone(), JobPhase::Ending);
        assert!(matches!(before, Some(JobPhase::Queued | JobPhase::Running)), "{job} ends twice: {before:?}");
        self.stages.retain(|stage, _| stage.job != *job);
    }

    fn assert_token_is_monotonic(&mut self, stage: &StageId, token: FencingToken) {
        let open = self.stages.get_mut(stage).unwrap_or_else(|| panic!("{stage} is not open"));
        assert!(token.term == self.term && token >= open.token, "{token} after {}", open.token);
        open.token = token;
    }

    fn check_compute(
        &mut self,
        owner: (WorkerId, FencingToken),
        stage: &StageId,
        step: Step,
        ranges: &[Range<u32>],
        event: &SchedulerEvent,
    ) {
        let fresh = matches!(event, SchedulerEvent::StepReady { stage: of, .. } if of == stage);
        let open = self.stages.get_mut(stage).expect("the stage was checked to be open");
        assert!(open.members.contains(&owner.0), "{} has not opened {stage}", owner.0);
        let current = open.step.as_mut().expect("a step is open");
        assert!(current.step == step && !current.complete);
        let owed = |owners: &Vec<(WorkerId, FencingToken)>| owners.iter().any(|of| of.0 == owner.0);
        let idle = !current.owners.iter().zip(&current.counts).any(|(owners, count)| *count == 0 && owed(owners));
        let mut last = None;
        for range in ranges {
            assert!(range.start < range.end && range.end <= open.plan.shards, "{range:?}");
            assert!(last.is_none_or(|end| end < range.start), "{ranges:?} are not ascending and non-adjacent");
            last = Some(range.end);
            if fresh {
                let cut = |at: &u32| *at == open.plan.shards || *at == 0 || open.plan.boundaries.contains(at);
                assert!(cut(&range.start) && cut(&range.end), "{range:?} is not cut at a boundary");
            }
            for shard in range.clone() {
                let shard = shard as usize;
                assert_eq!(current.counts[shard], 0, "shard {shard} was assigned although it is already covered");
                let owners = &mut current.owners[shard];
                if !owners.is_empty() {
                    assert!(
                        *event == SchedulerEvent::Tick && idle && owners.len() == 1,
                        "shard {shard} is already leased to {owners:?}"
                    );
                }
                owners.push(owner);
            }
        }
    }

    fn check_accept(&mut self, event: &SchedulerEvent, stage: &StageId, step: Step, block: sheaf_cluster_scheduler::ShardBlock) {
        let SchedulerEvent::BlockArrived { worker, stage: of, step: at, block: sent, token, .. } = event else {
            panic!("accepted after {event:?}")
        };
        assert_eq!((of, *at, *sent, token.term), (stage, step, block, self.term));
        self.assert_alive(*worker);
        let open = self.stages.get_mut(stage).expect("only open stages accept");
        let current = open.step.as_mut().expect("a step is open");
        assert_eq!(current.step, step);
        let range = block.range(open.plan.shards);
        assert!(!range.is_empty());
        for shard in range {
            let shard = shard as usize;
            current.counts[shard] += 1;
            current.failures[shard] = 0;
            current.losses[shard] = 0;
            assert_eq!(current.counts[shard], 1, "shard {shard} counted twice");
            assert!(
                current.owners[shard].contains(&(*worker, *token)),
                "shard {shard} was accepted from a worker without a lease"
            );
        }
    }

    /// Handles a rejected block. If it was leased to its sender and overlaps covered shards, its other shards become
    /// unassigned.
    fn apply_rejection(
        &mut self,
        event: &SchedulerEvent,
        worker: WorkerId,
        stage: &StageId,
        block: sheaf_cluster_scheduler::ShardBlock,
    ) {
        let SchedulerEvent::BlockArrived { token, step: at, .. } = event else { panic!("rejected after {event:?}") };
        let Some(open) = self.stages.get(stage) else { return };
        let Some(step) = open.step.as_ref().filter(|step| step.step == *at) else { return };
        let range = block.range(open.plan.shards);
        let covered = range.clone().any(|shard| step.counts[shard as usize] > 0);
        let owner = (worker, *token);
        if covered && range.clone().all(|shard| step.owners[shard as usize].contains(&owner)) {
            self.revoke(worker, stage, *token, range);
        }
    }

    /// Asserts that every shard of every running step is covered, leased to a live worker, or waiting for a valid
    /// reason.
    fn check_invariants(&self, engine: &SchedulerStateMachine) {
        let running_jobs = self.jobs.values().filter(|job| **job == JobPhase::Running).count();
        assert!(running_jobs <= self.max_running);
        assert_eq!(engine.stages().len(), self.stages.len());
        for (stage, open) in &self.stages {
            let progress = engine.progress(stage).expect("the scheduler tracks every open stage");
            let Some(step) = &open.step else { continue };
            let covered = step.counts.iter().sum::<u32>();
            let pairs = step.counts.iter().zip(&step.owners);
            let unassigned = pairs.filter(|(count, owners)| **count == 0 && owners.is_empty()).count();
            assert_eq!(
                (progress.covered, progress.unassigned_shards as usize),
                (covered, unassigned),
                "{stage} step {}",
                step.step
            );
            assert_eq!(step.complete, covered == open.plan.shards, "{stage}");
            if unassigned > 0 {
                // Shards may wait only if a worker is reserved for a suspect shard, all candidates are preloading, or
                // no worker accepts leases.
                let has_reserved = engine.workers().iter().any(|worker| worker.reserved_for.is_some());
                let excused = has_reserved || self.all_are_preloading(open, engine) || self.taking_leases().is_empty();
                assert!(excused, "shards of {stage} wait while workers are idle");
            }
        }
    }

    /// Returns whether every worker that could run a suspect shard of this stage is preloading shards for some stage.
    fn all_are_preloading(&self, open: &StageModel, engine: &SchedulerStateMachine) -> bool {
        let status = engine.workers();
        let reads = |worker: &WorkerId| {
            let is_reported = status.iter().any(|status| status.worker == *worker && status.preloading);
            is_reported && self.stages.values().any(|open| open.openings.get(worker).is_some_and(|opening| opening.preloads))
        };
        let ready = |worker: &WorkerId| open.openings.get(worker).is_none_or(|opening| !opening.late);
        let members: Vec<WorkerId> = self.taking_leases().into_iter().filter(|worker| open.members.contains(worker)).collect();
        // If no member is ready, all members are candidates.
        let nobody_is_ready = !members.iter().any(ready);
        let mut candidates = members.iter().filter(|worker| nobody_is_ready || ready(worker)).peekable();
        candidates.peek().is_some() && candidates.all(reads)
    }
}

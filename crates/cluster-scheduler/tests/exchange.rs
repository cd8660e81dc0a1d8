//! A seeded simulation of reduce-scatter steps. Messages arrive in any order, twice or late, while workers die, drain, join,
//! stall and fail. Every completed step must have merged every shard exactly once in every partition.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use sheaf_cluster_scheduler::exchange::{ExchangeCommand, ExchangeEvent, ExchangeMessage, PartialHolders};
use sheaf_cluster_scheduler::{
    FencingToken, Millis, SchedulerCommand, SchedulerEvent, SchedulerStateMachine, SchedulingOptions, StageId, StagePlan, Step,
    Term, WorkerId,
};

const SHARDS: u32 = 37;
const STEPS: u32 = 12;

/// Work that a worker has been given and not done yet.
#[derive(Debug, Clone)]
enum WorkerTask {
    Prepare(FencingToken),
    Compute(Step, FencingToken, Vec<Range<u32>>),
    Report(Step, FencingToken, Range<u32>),
    Reduce(Step, FencingToken, u32, PartialHolders),
}

/// The faults that the simulation met, over all seeds.
#[derive(Debug, Default)]
struct FaultCounts {
    owners_killed: u32,
    holders_drained: u32,
    aborts: u32,
    rejected_sums: u32,
    early_results: u32,
    reassigned: u32,
}

struct ExchangeWorld<'a> {
    random: u64,
    engine: SchedulerStateMachine,
    now: u64,
    stage: StageId,
    step: Step,
    partitions: Vec<u32>,
    joined: u64,
    /// The partials that each live worker holds, as the step and the bounds of their shards.
    held: BTreeMap<WorkerId, BTreeSet<(Step, u32, u32)>>,
    tasks: Vec<(WorkerId, WorkerTask)>,
    /// Events that were delivered, and may be delivered again.
    delivered: Vec<SchedulerEvent>,
    /// The number of times that each shard was merged, for each result that an owner has computed.
    computed: BTreeMap<(FencingToken, u32), Vec<u32>>,
    accepted: BTreeMap<u32, Vec<u32>>,
    owners: BTreeSet<WorkerId>,
    /// The partitions that have been given to an owner in this step.
    assigned: BTreeSet<u32>,
    /// The number of shards that have been accepted in this step.
    covered: u32,
    completed: u32,
    /// Whether a worker was killed, or an owner made to fail, since the step began.
    is_disturbed: bool,
    counts: &'a mut FaultCounts,
}

impl ExchangeWorld<'_> {
    fn random_below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) as usize % bound
    }

    fn wrap(&self, step: Step, body: ExchangeEvent) -> SchedulerEvent {
        SchedulerEvent::Exchange(ExchangeMessage { stage: self.stage.clone(), step, body })
    }

    fn join(&mut self) {
        self.joined += 1;
        let worker = WorkerId(self.joined);
        self.held.insert(worker, BTreeSet::new());
        self.handle_event(SchedulerEvent::WorkerJoined { worker, threads: 1 });
    }

    fn begin_step(&mut self) {
        self.step = self.step.next();
        self.partitions = (0..7).filter(|partition| *partition == 0 || self.random_below(4) > 0).collect();
        (self.accepted, self.owners, self.assigned, self.covered, self.is_disturbed) = Default::default();
        self.handle_event(self.wrap(self.step, ExchangeEvent::StepReady { partitions: self.partitions.clone() }));
    }

    fn handle_event(&mut self, event: SchedulerEvent) {
        let mut has_ended = false;
        for command in self.engine.handle(event.clone(), Millis(self.now)) {
            has_ended |= self.execute(&event, command);
        }
        if matches!(event, SchedulerEvent::SumArrived { .. } | SchedulerEvent::Exchange(_)) {
            self.delivered.push(event);
        }
        if has_ended && self.completed < STEPS {
            self.begin_step();
        }
    }

    /// Returns whether the command ends the step.
    fn execute(&mut self, event: &SchedulerEvent, command: SchedulerCommand) -> bool {
        match command {
            SchedulerCommand::OpenStage { worker, token, .. } => self.tasks.push((worker, WorkerTask::Prepare(token))),
            SchedulerCommand::Compute { worker, step, token, ranges, .. } => {
                self.tasks.push((worker, WorkerTask::Compute(step, token, ranges)));
            }
            SchedulerCommand::Exchange(ExchangeMessage { step, body, .. }) => {
                assert_eq!(step, self.step);
                match (body, event) {
                    (ExchangeCommand::Reduce { worker, token, partition, holders }, _) => {
                        assert!(self.held.contains_key(&worker), "worker {worker} is gone and is made an owner");
                        self.owners.insert(worker);
                        self.counts.reassigned += u32::from(!self.assigned.insert(partition));
                        self.tasks.push((worker, WorkerTask::Reduce(step, token, partition, holders)));
                    }
                    (
                        ExchangeCommand::AcceptResult { partition },
                        SchedulerEvent::Exchange(ExchangeMessage { body: ExchangeEvent::Reduced { token, .. }, .. }),
                    ) => {
                        self.counts.early_results += u32::from(self.covered < SHARDS);
                        let result = self.computed[&(*token, partition)].clone();
                        assert_eq!(self.accepted.insert(partition, result), None, "a partition was accepted twice");
                    }
                    (ExchangeCommand::Abort, _) => {
                        assert!(self.is_disturbed, "a step was aborted without a fault");
                        self.counts.aborts += 1;
                        return true;
                    }
                    other => panic!("{other:?}"),
                }
            }
            SchedulerCommand::CompleteStep { step, .. } => {
                assert_eq!((step, self.accepted.keys().copied().collect::<Vec<_>>()), (self.step, self.partitions.clone()));
                assert!(self.accepted.values().all(|counts| *counts == [1; SHARDS as usize]), "{:?}", self.accepted);
                self.completed += 1;
                return true;
            }
            SchedulerCommand::DrainDone { worker } => self.remove(worker),
            SchedulerCommand::RejectSum { .. } => self.counts.rejected_sums += 1,
            SchedulerCommand::AcceptSum { range, .. } => self.covered += range.len() as u32,
            SchedulerCommand::StartJob { .. } | SchedulerCommand::Note(_) => {}
            other => panic!("{other:?}"),
        }
        false
    }

    fn remove(&mut self, worker: WorkerId) {
        self.held.remove(&worker);
        self.tasks.retain(|(owner, _)| *owner != worker);
    }

    fn run_task(&mut self, worker: WorkerId, task: WorkerTask) {
        let stage = self.stage.clone();
        let event = match task {
            WorkerTask::Prepare(token) => SchedulerEvent::Prepared { worker, stage, token },
            WorkerTask::Compute(step, token, ranges) => {
                self.held.get_mut(&worker).unwrap().extend(ranges.iter().map(|range| (step, range.start, range.end)));
                return self.tasks.extend(ranges.into_iter().map(|range| (worker, WorkerTask::Report(step, token, range))));
            }
            WorkerTask::Report(step, token, range) => SchedulerEvent::SumArrived { worker, stage, step, token, range, digest: 0 },
            WorkerTask::Reduce(step, token, partition, holders) => {
                let (mut counts, mut is_missing, mut must_wait) = (vec![0; SHARDS as usize], false, false);
                for (holder, range) in holders.iter().flat_map(|(holder, ranges)| ranges.iter().map(move |range| (holder, range)))
                {
                    is_missing |= !self.held.contains_key(holder);
                    must_wait |= self.held.get(holder).is_some_and(|held| !held.contains(&(step, range.start, range.end)));
                    range.clone().for_each(|shard| counts[shard as usize] += 1);
                }
                if must_wait && !is_missing {
                    // An owner waits for partials that do not exist yet, until its step is over.
                    let is_current = step == self.step;
                    return self
                        .tasks
                        .extend(is_current.then_some((worker, WorkerTask::Reduce(step, token, partition, holders))));
                }
                if is_missing || self.random_below(60) == 0 {
                    // An abort is not justified if the scheduler released a holder too early.
                    self.is_disturbed |= !is_missing && step == self.step;
                    self.wrap(step, ExchangeEvent::Failed { worker, token, message: "unreachable".into() })
                } else {
                    self.computed.insert((token, partition), counts);
                    self.wrap(step, ExchangeEvent::Reduced { worker, token, partition })
                }
            }
        };
        self.handle_event(event);
    }

    /// Performs one random action.
    fn run_round(&mut self, has_faults: bool) {
        let pick = self.random_below(self.held.len().max(1));
        match (self.random_below(if has_faults { 100 } else { 80 }), self.held.keys().nth(pick).copied()) {
            (_, None) | (80..=82, _) => self.join(),
            (83, Some(worker)) => {
                self.counts.owners_killed += u32::from(self.owners.contains(&worker));
                self.is_disturbed = true;
                self.remove(worker);
                self.handle_event(SchedulerEvent::WorkerLost { worker, reason: "killed".into() });
            }
            (84, Some(worker)) => {
                self.counts.holders_drained += u32::from(self.owners.contains(&worker));
                self.handle_event(SchedulerEvent::DrainRequested { worker });
            }
            (85..=92, _) => {
                let index = self.random_below(self.delivered.len());
                self.handle_event(self.delivered[index].clone());
            }
            (93.., _) => {
                self.now += 400;
                self.handle_event(SchedulerEvent::Tick);
            }
            _ if self.tasks.is_empty() => self.join(),
            _ => {
                let index = self.random_below(self.tasks.len());
                let (worker, task) = self.tasks.swap_remove(index);
                self.run_task(worker, task);
            }
        }
    }
}

fn simulate(seed: u64, counts: &mut FaultCounts) {
    // Random kills must not confirm a poison shard here, and heartbeats are not simulated.
    let options = SchedulingOptions { heartbeat_timeout: Millis(1 << 40), max_attempts: 1_000, ..SchedulingOptions::default() };
    let stage = StageId { job: "job".into(), number: seed as u32 % 3 };
    let mut world = ExchangeWorld {
        random: seed,
        engine: SchedulerStateMachine::new(options, Term(1)),
        now: 0,
        stage: stage.clone(),
        step: Step(0),
        partitions: Vec::new(),
        joined: 0,
        held: BTreeMap::new(),
        tasks: Vec::new(),
        delivered: Vec::new(),
        computed: BTreeMap::new(),
        accepted: BTreeMap::new(),
        owners: BTreeSet::new(),
        assigned: BTreeSet::new(),
        covered: 0,
        completed: 0,
        is_disturbed: false,
        counts,
    };
    (0..=seed % 8).for_each(|_| world.join());
    let (job, namespace) = (stage.job.clone(), "default".to_owned());
    world.handle_event(SchedulerEvent::JobQueued { job, namespace, priority: 0, deadline: None, submitted: Millis(0) });
    world.handle_event(SchedulerEvent::StageOpened { stage, plan: StagePlan::tasks(SHARDS) });
    world.begin_step();
    for round in 0..20_000 {
        if world.completed == STEPS {
            return;
        }
        world.run_round(round < 1_000);
    }
    panic!("seed {seed}: only {} steps were completed", world.completed);
}

#[test]
fn every_partition_merges_every_shard_once_through_kills_drains_and_joins() {
    let mut counts = FaultCounts::default();
    (0..400).for_each(|seed| simulate(seed, &mut counts));
    let FaultCounts { owners_killed, holders_drained, aborts, rejected_sums: refused_sums, early_results, reassigned } = counts;
    assert!(
        [owners_killed, holders_drained, aborts, refused_sums, early_results, reassigned].iter().all(|count| *count >= 50),
        "{counts:?}"
    );
}

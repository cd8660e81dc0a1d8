//! Scalability tests with 1,000 workers and 100,000 shards, including many consecutive worker losses.
//!
//! Nothing is timed, because timing assertions are flaky. A quadratic loop would show up as a run of minutes instead of
//! seconds.

use std::collections::BTreeMap;
use std::ops::Range;

use sheaf_cluster_scheduler::coverage::covering_blocks;
use sheaf_cluster_scheduler::{
    FencingToken, Millis, SchedulerCommand, SchedulerEvent, SchedulerStateMachine, SchedulingOptions, StageId, StagePlan, Step,
    Term, WorkerId,
};

const WORKERS: u64 = 1_000;
const SHARDS: u32 = 100_000;

struct Cluster {
    engine: SchedulerStateMachine,
    stage: StageId,
    assignments: Vec<(WorkerId, FencingToken, Vec<Range<u32>>)>,
    completed: usize,
    opened: BTreeMap<WorkerId, (FencingToken, StageId)>,
    computed: BTreeMap<WorkerId, u32>,
}

impl Cluster {
    fn new(unit: usize) -> Self {
        Self::with_workers(WORKERS, unit)
    }

    fn with_workers(workers: u64, unit: usize) -> Self {
        let stage = StageId { job: "a".into(), number: 0 };
        let (orders, computed) = (Vec::new(), BTreeMap::new());
        let engine = SchedulerStateMachine::new(SchedulingOptions::default(), Term(1));
        let mut cluster =
            Cluster { engine, stage: stage.clone(), assignments: orders, completed: 0, opened: BTreeMap::new(), computed };
        for worker in 1..=workers {
            cluster.handle_event(SchedulerEvent::WorkerJoined { worker: WorkerId(worker), threads: 16 });
        }
        let (job, namespace, submitted) = ("a".into(), "n".to_owned(), Millis(0));
        cluster.handle_event(SchedulerEvent::JobQueued { job, namespace, priority: 0, deadline: None, submitted });
        let plan = StagePlan::shards(SHARDS, (0..SHARDS).step_by(unit).collect(), Some(1));
        cluster.handle_event(SchedulerEvent::StageOpened { stage, plan });
        cluster
    }

    fn handle_event(&mut self, event: SchedulerEvent) {
        for command in self.engine.handle(event, Millis(0)) {
            match command {
                SchedulerCommand::Compute { worker, token, ranges, .. } => self.assignments.push((worker, token, ranges)),
                SchedulerCommand::CompleteStep { .. } => self.completed += 1,
                SchedulerCommand::OpenStage { worker, stage, token, .. } => {
                    self.opened.insert(worker, (token, stage));
                }
                SchedulerCommand::Accept { .. } | SchedulerCommand::StartJob { .. } | SchedulerCommand::Note(_) => {}
                other => panic!("{other:?}"),
            }
        }
    }

    fn begin(&mut self, step: u64) {
        self.handle_event(SchedulerEvent::StepReady { stage: self.stage.clone(), step: Step(step) });
    }

    fn kill_worker(&mut self, worker: WorkerId) {
        self.assignments.retain(|(to, _, _)| *to != worker);
        self.handle_event(SchedulerEvent::WorkerLost { worker, reason: "killed".to_owned() });
    }

    /// Delivers all assigned shards, one per block if `single` is set and otherwise in the fewest blocks. Returns the
    /// number of blocks.
    fn deliver(&mut self, step: u64, single: bool) -> usize {
        let mut blocks = 0;
        // Suspect shards are assigned one at a time as workers become idle, so the list can grow during the loop.
        while let Some((worker, token, ranges)) = self.assignments.pop() {
            for range in ranges {
                *self.computed.entry(worker).or_default() += range.end - range.start;
                let covering = if single {
                    range.flat_map(|s| covering_blocks(s..s + 1, SHARDS)).collect()
                } else {
                    covering_blocks(range, SHARDS)
                };
                blocks += covering.len();
                for block in covering {
                    let (stage, step) = (self.stage.clone(), Step(step));
                    self.handle_event(SchedulerEvent::BlockArrived { worker, stage, step, token, block, digest: 0 });
                }
            }
        }
        blocks
    }
}

#[test]
fn a_thousand_workers_share_a_hundred_thousand_shards() {
    let mut cluster = Cluster::new(1);
    cluster.begin(0);
    assert_eq!(cluster.assignments.len(), WORKERS as usize);
    let blocks = cluster.deliver(0, false);
    assert_eq!(cluster.completed, 1);
    assert!(blocks < 10 * WORKERS as usize, "{blocks} blocks");
    assert!(cluster.computed.values().all(|shards| *shards == SHARDS / WORKERS as u32));
    for step in 1..10 {
        cluster.begin(step);
        cluster.deliver(step, step % 2 == 0);
    }
    assert_eq!(cluster.completed, 10);
}

#[test]
fn steps_complete_when_many_workers_die_and_rejoin() {
    let mut cluster = Cluster::new(16);
    cluster.begin(0);
    for worker in 1..=WORKERS / 5 {
        cluster.kill_worker(WorkerId(worker * 2));
    }
    cluster.deliver(0, false);
    for worker in 1..=WORKERS / 5 {
        cluster.handle_event(SchedulerEvent::WorkerJoined { worker: WorkerId(worker * 2), threads: 16 });
    }
    cluster.begin(1);
    cluster.deliver(1, false);
    assert_eq!(cluster.completed, 2);
}

/// Checks that placement does not fragment when 50 of 100 workers are killed and replaced one at a time.
///
/// The units that a loss scatters are reunited on the next worker to join. The reduction tree has 17 levels, so a
/// worker with one contiguous range sends up to 32 blocks, and 8 on average. The test allows three blocks per level for
/// any worker, and 20 on average.
#[test]
fn blocks_stay_few_after_fifty_kills_and_joins() {
    let mut cluster = Cluster::with_workers(100, 16);
    for round in 0..50 {
        cluster.begin(round);
        cluster.kill_worker(WorkerId(round * 2 + 1));
        cluster.deliver(round, false);
        let worker = WorkerId(1_000 + round);
        cluster.handle_event(SchedulerEvent::WorkerJoined { worker, threads: 16 });
        let (token, stage) = cluster.opened.remove(&worker).expect("it is asked to prepare");
        cluster.handle_event(SchedulerEvent::Prepared { worker, stage, token });
    }
    cluster.begin(50);
    let blocks = |ranges: &[Range<u32>]| ranges.iter().map(|range| covering_blocks(range.clone(), SHARDS).len()).sum::<usize>();
    let counts: Vec<usize> = cluster.assignments.iter().map(|(_, _, ranges)| blocks(ranges)).collect();
    let (most, all) = (counts.iter().max().copied().unwrap_or(0), counts.iter().sum::<usize>());
    println!("after 50 kills and 50 joins of 100 workers: {all} blocks, at most {most} from one worker");
    assert_eq!(cluster.assignments.len(), 100);
    let levels = SHARDS.next_power_of_two().trailing_zeros() as usize;
    assert!(most <= 3 * levels && all <= 20 * cluster.assignments.len(), "{most} from one worker, {all} from all");
    cluster.deliver(50, false);
    assert_eq!(cluster.completed, 51);
}

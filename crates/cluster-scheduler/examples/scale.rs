//! Scheduler benchmark with 1,000 workers and 100,000 shards, while workers are killed and new ones join.
//!
//! Prints the count, mean latency and worst latency of each kind of event, and the memory use of the process.
//!
//! `cargo run --release -p sheaf-cluster-scheduler --features tools --example scale`

#![expect(clippy::disallowed_methods, reason = "the benchmark reads the clock; the scheduler does not")]

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use sheaf_cluster_scheduler::coverage::covering_blocks;
use sheaf_cluster_scheduler::{
    FencingToken, Millis, SchedulerCommand, SchedulerEvent, SchedulerStateMachine, SchedulingOptions, StageId, StagePlan, Step,
    Term, WorkerId,
};

const WORKERS: u64 = 1_000;
const SHARDS: u32 = 100_000;
/// Number of shards per load unit.
const SHARDS_PER_UNIT: usize = 4;
const STEPS: u64 = 10;
/// Number of workers that are killed, and of workers that join, in each step.
const CHURN_PER_STEP: u64 = 50;

#[derive(Default)]
struct EventLatency {
    events: u64,
    total: Duration,
    worst: Duration,
}

struct Bench {
    engine: SchedulerStateMachine,
    stage: StageId,
    now: u64,
    assignments: Vec<(WorkerId, FencingToken, Vec<Range<u32>>)>,
    opened: Vec<(WorkerId, FencingToken)>,
    completed: u64,
    costs: BTreeMap<&'static str, EventLatency>,
}

impl Bench {
    fn handle_timed(&mut self, kind: &'static str, event: SchedulerEvent) {
        let began = Instant::now();
        let commands = self.engine.handle(event, Millis(self.now));
        let took = began.elapsed();
        let cost = self.costs.entry(kind).or_default();
        (cost.events, cost.total, cost.worst) = (cost.events + 1, cost.total + took, cost.worst.max(took));
        for command in commands {
            match command {
                SchedulerCommand::Compute { worker, token, ranges, .. } => self.assignments.push((worker, token, ranges)),
                SchedulerCommand::OpenStage { worker, token, .. } => self.opened.push((worker, token)),
                SchedulerCommand::CompleteStep { .. } => self.completed += 1,
                _ => {}
            }
        }
    }

    fn kill_worker(&mut self, worker: WorkerId) {
        self.assignments.retain(|(to, _, _)| *to != worker);
        self.handle_timed("worker lost", SchedulerEvent::WorkerLost { worker, reason: "killed".to_owned() });
    }

    fn run_step(&mut self, step: u64) {
        self.handle_timed("step ready", SchedulerEvent::StepReady { stage: self.stage.clone(), step: Step(step) });
        for change in 0..CHURN_PER_STEP {
            self.kill_worker(WorkerId(step * CHURN_PER_STEP + change + 1));
        }
        while let Some((worker, token, ranges)) = self.assignments.pop() {
            for block in ranges.into_iter().flat_map(|range| covering_blocks(range, SHARDS)) {
                let stage = self.stage.clone();
                self.handle_timed(
                    "block",
                    SchedulerEvent::BlockArrived { worker, stage, step: Step(step), token, block, digest: 0 },
                );
            }
        }
        for change in 0..CHURN_PER_STEP {
            let worker = WorkerId(WORKERS + step * CHURN_PER_STEP + change + 1);
            self.handle_timed("worker joined", SchedulerEvent::WorkerJoined { worker, threads: 16 });
        }
        for (worker, token) in std::mem::take(&mut self.opened) {
            self.handle_timed("prepared", SchedulerEvent::Prepared { worker, stage: self.stage.clone(), token });
        }
        self.now += 100;
        self.handle_timed("tick", SchedulerEvent::Tick);
    }
}

fn main() {
    let stage = StageId { job: "a".into(), number: 0 };
    let engine = SchedulerStateMachine::new(SchedulingOptions::default(), Term(1));
    let (orders, opened, costs) = (Vec::new(), Vec::new(), BTreeMap::new());
    let mut bench = Bench { engine, stage: stage.clone(), now: 0, assignments: orders, opened, completed: 0, costs };
    for worker in 1..=WORKERS {
        bench.handle_timed("first join", SchedulerEvent::WorkerJoined { worker: WorkerId(worker), threads: 16 });
    }
    let (job, namespace, submitted) = ("a".into(), "n".to_owned(), Millis(0));
    bench.handle_timed("job", SchedulerEvent::JobQueued { job, namespace, priority: 0, deadline: None, submitted });
    let plan = StagePlan::shards(SHARDS, (0..SHARDS).step_by(SHARDS_PER_UNIT).collect(), Some(1));
    bench.handle_timed("stage opened", SchedulerEvent::StageOpened { stage, plan });
    (0..STEPS).for_each(|step| bench.run_step(step));
    assert_eq!(bench.completed, STEPS, "every step is complete");
    println!(
        "{WORKERS} workers, {SHARDS} shards in units of {SHARDS_PER_UNIT}, {STEPS} steps, {CHURN_PER_STEP} kills and \
         joins in each"
    );
    println!("{:<14} {:>9} {:>12} {:>12}", "event", "count", "mean ns", "worst ns");
    for (kind, cost) in &bench.costs {
        let mean = cost.total.as_nanos() / u128::from(cost.events);
        println!("{kind:<14} {:>9} {mean:>12} {:>12}", cost.events, cost.worst.as_nanos());
    }
    println!("memory: {}", resident_memory());
}

/// Returns the current and peak resident memory of the process, if the operating system reports them.
fn resident_memory() -> String {
    #[expect(clippy::disallowed_methods, reason = "the benchmark reads /proc; the scheduler reads no files")]
    let status = std::fs::read("/proc/self/status").unwrap_or_default();
    let text = String::from_utf8_lossy(&status);
    let line = |name: &str| text.lines().find(|line| line.starts_with(name)).map(|line| line[name.len()..].trim().to_owned());
    let (now, peak) = (line("VmRSS:"), line("VmHWM:"));
    format!("{} now, {} peak", now.unwrap_or_else(|| "unknown".to_owned()), peak.unwrap_or_else(|| "unknown".to_owned()))
}

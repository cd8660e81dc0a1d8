//! The metrics of queries, and the gauge of waiting work that autoscalers go by.

use std::time::Duration;

use sheaf_cluster::Engine;
use sheaf_query::Seen;
use sheaf_runtime::metrics::{By, Count, Exposition, Level, Ratios, Seconds, Spans};

use crate::metrics::OUTCOMES;

/// For whom a query runs.
const KINDS: &[&str] = &["question", "prepare"];

/// Where no task takes so long, their differences are noise.
const SKEW_FROM_MS: u64 = 100;

/// Counters of queries; cheap to clone.
#[derive(Clone)]
pub struct Counts {
    running: By<Level>,
    ended: By<Count>,
    rows: By<Count>,
    seconds: Spans,
    task_seconds: Seconds,
    skew: Ratios,
    waiting: Level,
    /// The control engine's part of `waiting`; not shown by itself.
    waiting_of_jobs: Level,
}

impl Counts {
    /// All at zero.
    pub fn new(e: &mut Exposition) -> Self {
        Self {
            running: e.levels("queries_running", "Queries in SQL that have not ended", "kind", KINDS),
            ended: e.counts("queries_ended", "Queries that ended", "outcome", OUTCOMES),
            rows: e.counts("query_rows", "Rows that the stages of ended queries gave", "kind", KINDS),
            seconds: e.spans("query_seconds", "Time of a query from its start to its end"),
            task_seconds: e.seconds("query_task_seconds", "Time of the finished tasks of ended queries"),
            skew: e.ratios("query_stage_skew", "Time of a stage's longest task over that of its median task"),
            waiting: e
                .level("work_waiting", "Shards and query tasks that are ready and not done, and who waits for a first worker"),
            waiting_of_jobs: Level::default(),
        }
    }

    /// Takes in what the control engine has to be worked on.
    pub fn observe_engine(&self, engine: &Engine) {
        let begun = engine.stages().into_iter().filter(|stage| stage.step.is_some());
        let shards: i64 = begun.map(|stage| i64::from(stage.shards.saturating_sub(stage.covered))).sum();
        let nobody = engine.workers().iter().all(|worker| worker.draining);
        let jobs = if nobody { engine.running().len() + engine.queue().len() } else { 0 };
        self.waiting_of_jobs.set(shards + jobs as i64);
    }

    /// Adds what queries have to be worked on, and shows the sum.
    pub(super) fn observe_queries(&self, waiting: u64) {
        self.waiting.set(self.waiting_of_jobs.get() + waiting as i64);
    }

    pub(super) fn started(&self, kind: &str) {
        self.running.of(kind).inc();
    }

    pub(super) fn ended(&self, kind: &str, outcome: &str, took_ms: u64, seen: &Seen) {
        self.running.of(kind).dec();
        self.ended.of(outcome).inc();
        self.seconds.observe(Duration::from_millis(took_ms));
        for stage in &seen.stages {
            self.rows.of(kind).inc_by(stage.rows);
            self.task_seconds.add(Duration::from_millis(stage.busy_ms));
            if let Some(ms) = stage.task_ms.filter(|ms| stage.tasks > 1 && ms.max >= SKEW_FROM_MS) {
                self.skew.observe(ms.max as f64 / ms.median.max(1) as f64);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use sheaf_cluster::id::{Millis, Stage, Step, Term, WorkerId};
    use sheaf_cluster::stage::StagePlan;
    use sheaf_cluster::{Event, Options};

    use super::*;

    #[test]
    fn work_waits_from_the_first_job_on() {
        let (counts, mut engine) = (Counts::new(&mut Exposition::new("test")), Engine::new(Options::default(), Term(1)));
        let mut after = |event| {
            engine.handle(event, Millis(1));
            counts.observe_engine(&engine);
            counts.observe_queries(100);
            counts.waiting.get()
        };
        let stage = Stage { job: "a".into(), number: 0 };
        let job = Event::JobQueued { job: "a".into(), namespace: "x".into(), priority: 0, deadline: None, submitted: Millis(0) };
        assert_eq!(after(job), 101);
        assert_eq!(after(Event::StageOpened { stage: stage.clone(), plan: StagePlan::tasks(8) }), 101);
        assert_eq!(after(Event::StepReady { stage, step: Step(0) }), 109);
        assert_eq!(after(Event::WorkerJoined { worker: WorkerId(1), threads: 1 }), 108);
    }
}

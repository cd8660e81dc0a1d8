//! Prometheus metrics for SQL queries, and the gauge of pending work that autoscalers use.

use std::time::Duration;

use sheaf_cluster::Engine;
use sheaf_query::Seen;
use sheaf_runtime::metrics::{By, Count, Exposition, Level, Ratios, Seconds, Spans};

use crate::metrics::OUTCOMES;

/// Values of the `kind` label: ad-hoc queries and the `prepare` queries of jobs.
const KINDS: &[&str] = &["question", "prepare"];

/// Skew is recorded only if the longest task takes at least this long. Differences between shorter tasks are noise.
const SKEW_FROM_MS: u64 = 100;

/// The query metrics. It is cheap to clone.
#[derive(Clone)]
pub struct Counts {
    running: By<Level>,
    ended: By<Count>,
    rows: By<Count>,
    seconds: Spans,
    task_seconds: Seconds,
    skew: Ratios,
    waiting: Level,
    /// The part of `waiting` that comes from the scheduler state machine. It is not exported separately.
    waiting_of_jobs: Level,
}

impl Counts {
    /// Registers the metrics.
    pub fn new(e: &mut Exposition) -> Self {
        Self {
            running: e.levels("queries_running", "Number of running SQL queries", "kind", KINDS),
            ended: e.counts("queries_ended", "Number of finished SQL queries", "outcome", OUTCOMES),
            rows: e.counts("query_rows", "Rows produced by the stages of finished queries", "kind", KINDS),
            seconds: e.spans("query_seconds", "Query duration from start to end"),
            task_seconds: e.seconds("query_task_seconds", "Total duration of the completed tasks of finished queries"),
            skew: e.ratios("query_stage_skew", "Ratio of the longest to the median task duration in a query stage"),
            waiting: e
                .level("work_waiting", "Pending shards and query tasks, plus jobs and queries that are waiting for a first worker"),
            waiting_of_jobs: Level::default(),
        }
    }

    /// Records the pending work of the scheduler state machine: unfinished shards, plus all jobs if no worker is
    /// available.
    pub fn observe_engine(&self, engine: &Engine) {
        let begun = engine.stages().into_iter().filter(|stage| stage.step.is_some());
        let shards: i64 = begun.map(|stage| i64::from(stage.shards.saturating_sub(stage.covered))).sum();
        let nobody = engine.workers().iter().all(|worker| worker.draining);
        let jobs = if nobody { engine.running().len() + engine.queue().len() } else { 0 };
        self.waiting_of_jobs.set(shards + jobs as i64);
    }

    /// Adds the pending work of queries and publishes the sum.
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

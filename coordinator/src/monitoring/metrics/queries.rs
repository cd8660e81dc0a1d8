//! Prometheus metrics for SQL queries, and the gauge of pending work that autoscalers use.

use std::time::Duration;

use sheaf_cluster_runtime::metrics::{
    CounterMetric, DurationHistogram, FixedLabelFamily, GaugeMetric, MetricsRegistry, RatioHistogram, SecondsCounter,
};
use sheaf_cluster_scheduler::SchedulerStateMachine;
use sheaf_sql_distributed::QueryProgressSnapshot;

use crate::monitoring::metrics::OUTCOMES;

/// Values of the `kind` label: ad-hoc queries (`question`, kept for compatibility) and the `prepare` queries of jobs.
const KINDS: &[&str] = &["question", "prepare"];

/// Skew is recorded only if the longest task takes at least this long. Differences between shorter tasks are noise.
const MIN_SKEW_TASK_MS: u64 = 100;

/// The query metrics. It is cheap to clone.
#[derive(Clone)]
pub struct SqlQueryMetrics {
    running: FixedLabelFamily<GaugeMetric>,
    ended: FixedLabelFamily<CounterMetric>,
    rows: FixedLabelFamily<CounterMetric>,
    duration: DurationHistogram,
    task_seconds: SecondsCounter,
    /// The ratio of the longest to the median task duration, per query stage.
    skew: RatioHistogram,
    /// The number of shards and query tasks that remain to be computed, plus the jobs and queries that are waiting for
    /// a first worker.
    pending_work: GaugeMetric,
    /// The part of `pending_work` that comes from the scheduler state machine. It is not exported separately.
    pending_job_work: GaugeMetric,
}

impl SqlQueryMetrics {
    /// Registers the metrics.
    pub fn new(registry: &mut MetricsRegistry) -> Self {
        Self {
            running: registry.gauge_family("queries_running", "Number of running SQL queries", "kind", KINDS),
            ended: registry.counter_family("queries_ended", "Number of finished SQL queries", "outcome", OUTCOMES),
            rows: registry.counter_family("query_rows", "Rows produced by the stages of finished queries", "kind", KINDS),
            duration: registry.duration_histogram("query_seconds", "Query duration from start to end"),
            task_seconds: registry
                .seconds_counter("query_task_seconds", "Total duration of the completed tasks of finished queries"),
            skew: registry
                .ratio_histogram("query_stage_skew", "Ratio of the longest to the median task duration in a query stage"),
            pending_work: registry.gauge(
                "work_waiting",
                "Pending shards and query tasks, plus jobs and queries that are waiting for a first worker",
            ),
            pending_job_work: GaugeMetric::default(),
        }
    }

    /// Records the pending work of the scheduler state machine: unfinished shards, plus all jobs if no worker is
    /// available.
    pub fn observe_scheduler(&self, scheduler: &SchedulerStateMachine) {
        let started_stages = scheduler.stages().into_iter().filter(|stage| stage.step.is_some());
        // `covered` is the number of shards whose results for the current step have arrived.
        let unfinished_shards: i64 = started_stages.map(|stage| i64::from(stage.shards.saturating_sub(stage.covered))).sum();
        let no_active_workers = scheduler.workers().iter().all(|worker| worker.draining);
        let jobs_without_workers =
            if no_active_workers { scheduler.running_jobs().len() + scheduler.queued_jobs().len() } else { 0 };
        self.pending_job_work.set(unfinished_shards + jobs_without_workers as i64);
    }

    /// Adds the pending work of queries and publishes the sum.
    pub(crate) fn observe_queries(&self, pending_query_work: u64) {
        self.pending_work.set(self.pending_job_work.get() + pending_query_work as i64);
    }

    pub(crate) fn record_start(&self, kind: &str) {
        self.running.with_label(kind).inc();
    }

    pub(crate) fn record_end(&self, kind: &str, outcome: &str, elapsed_ms: u64, progress: &QueryProgressSnapshot) {
        self.running.with_label(kind).dec();
        self.ended.with_label(outcome).inc();
        self.duration.observe(Duration::from_millis(elapsed_ms));
        for stage in &progress.stages {
            self.rows.with_label(kind).inc_by(stage.rows);
            self.task_seconds.add(Duration::from_millis(stage.busy_ms));
            if let Some(task_ms) = stage.task_ms.filter(|task_ms| stage.tasks > 1 && task_ms.max >= MIN_SKEW_TASK_MS) {
                self.skew.observe(task_ms.max as f64 / task_ms.median.max(1) as f64);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use sheaf_cluster_scheduler::id::{Millis, StageId, Step, Term, WorkerId};
    use sheaf_cluster_scheduler::stage::StagePlan;
    use sheaf_cluster_scheduler::{SchedulerEvent, SchedulingOptions};

    use super::*;

    #[test]
    fn pending_work_counts_jobs_shards_and_query_tasks() {
        let (metrics, mut scheduler) = (
            SqlQueryMetrics::new(&mut MetricsRegistry::new("test")),
            SchedulerStateMachine::new(SchedulingOptions::default(), Term(1)),
        );
        // Queries contribute a constant 100. The job adds 1 until a worker joins, and its step adds 8 shards.
        let mut pending_work_after = |event| {
            scheduler.handle(event, Millis(1));
            metrics.observe_scheduler(&scheduler);
            metrics.observe_queries(100);
            metrics.pending_work.get()
        };
        let stage = StageId { job: "a".into(), number: 0 };
        let job = SchedulerEvent::JobQueued {
            job: "a".into(),
            namespace: "x".into(),
            priority: 0,
            deadline: None,
            submitted: Millis(0),
        };
        assert_eq!(pending_work_after(job), 101);
        assert_eq!(pending_work_after(SchedulerEvent::StageOpened { stage: stage.clone(), plan: StagePlan::tasks(8) }), 101);
        assert_eq!(pending_work_after(SchedulerEvent::StepReady { stage, step: Step(0) }), 109);
        assert_eq!(pending_work_after(SchedulerEvent::WorkerJoined { worker: WorkerId(1), threads: 1 }), 108);
    }
}

//! Prometheus metrics of the coordinator.
//!
//! The event loop, the job drivers and the Raft log record events through small methods, and the admin HTTP port
//! exports the result. No metric is labeled by job id; per-job numbers are in the stage timings.
//!
//! A *step* is one round of a distributed algorithm over all shards (fixed ranges of rows). A *lease* assigns shards to
//! a worker, and a *block* is the merged partial result of an aligned range of shards, which the worker sends back.
//!
//! Exported names and label values are kept for compatibility, so some differ from the terms in the code: `engine` is
//! the scheduler, `message` a step input, `chapter` a broadcast variable and `note` a scheduling event.

pub mod background_tasks;
pub(crate) mod fleet;
mod queries;
mod raft;
pub(crate) mod schema_inference;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use sheaf_cluster_consensus::RaftStatistics;
use sheaf_cluster_runtime::metrics::{
    CounterMetric, DurationHistogram, FixedLabelFamily, GaugeMetric, MetricsRegistry, SecondsCounter,
};
use sheaf_cluster_scheduler::id::{JobId, Millis, Term};
use sheaf_cluster_scheduler::{SchedulerCommand, SchedulerEvent, SchedulerStateMachine, SchedulingOptions};
use sheaf_proto::v1;

pub use self::queries::SqlQueryMetrics;
use crate::stages::stage_timings::StepTotals;
use background_tasks::BackgroundTaskMetrics;
use fleet::FleetMetrics;
use raft::RaftRoleMetrics;
use schema_inference::SchemaMetrics;

/// Values of the `reason` label for a worker that left: its stream broke, its heartbeats timed out, or it was drained.
const WORKER_LEFT_REASONS: &[&str] = &["stream", "silent", "drained"];
/// Values of the `outcome` label for jobs and queries.
pub(crate) const OUTCOMES: &[&str] = &["succeeded", "failed", "cancelled"];
/// Values of the `reason` label for a rejected block.
const REJECTION_REASONS: &[&str] =
    &["no_step", "other_step", "other_term", "no_such_block", "repeated", "covered", "not_leased", "other"];
/// Values of the `what` label: the kinds of scheduling event.
///
/// `moved` means that shards were reassigned, `doubled` is speculative execution, `paced` is rebalancing by measured
/// worker throughput, and `suspected` marks a shard that may be crashing its workers.
const SCHEDULING_EVENTS: &[&str] = &["lost", "leaving", "joining", "moved", "doubled", "paced", "retried", "suspected", "other"];
/// The activities for which workers report time.
const ACTIVITIES: &[&str] = &["read", "compute", "merge"];
/// Values of the `command` label: the kinds of scheduler command.
const COMMANDS: &[&str] =
    &["start_job", "stop_job", "open_stage", "compute", "accept", "refuse", "complete_step", "dismiss", "other"];

/// The metrics of a coordinator. It is cheap to clone.
#[derive(Clone)]
pub struct CoordinatorMetrics {
    inner: Arc<MetricHandles>,
}

/// The registered metrics. The help texts in [`CoordinatorMetrics::new`] describe each of them.
struct MetricHandles {
    registry: MetricsRegistry,
    workers: FixedLabelFamily<GaugeMetric>,
    workers_joined: CounterMetric,
    workers_left: FixedLabelFamily<CounterMetric>,
    jobs: FixedLabelFamily<GaugeMetric>,
    jobs_queued: CounterMetric,
    jobs_ended: FixedLabelFamily<CounterMetric>,
    queue_wait: DurationHistogram,
    /// The submission times of queued jobs.
    submission_times: Mutex<BTreeMap<JobId, Millis>>,
    queries: SqlQueryMetrics,
    background: BackgroundTaskMetrics,
    schemas: SchemaMetrics,
    fleet: FleetMetrics,
    scheduler_events: CounterMetric,
    decision_duration: DurationHistogram,
    commands: FixedLabelFamily<CounterMetric>,
    blocks_accepted: CounterMetric,
    blocks_rejected: FixedLabelFamily<CounterMetric>,
    scheduling_events: FixedLabelFamily<CounterMetric>,
    speculative_leases: CounterMetric,
    shards: CounterMetric,
    rows: CounterMetric,
    worker_seconds: BTreeMap<&'static str, SecondsCounter>,
    shard_failures: FixedLabelFamily<CounterMetric>,
    steps: CounterMetric,
    rounds: CounterMetric,
    step_loop_aborts: CounterMetric,
    step_duration: DurationHistogram,
    step_overhead: DurationHistogram,
    block_bytes: CounterMetric,
    partitions_reduced: CounterMetric,
    reduce_scatter_aborts: CounterMetric,
    step_input_bytes: CounterMetric,
    broadcast_bytes: CounterMetric,
    document_bytes: CounterMetric,
    log_writes: CounterMetric,
    log_write_duration: DurationHistogram,
    log_index: GaugeMetric,
    term: GaugeMetric,
    raft: RaftRoleMetrics,
    store_available: GaugeMetric,
    checkpoints: CounterMetric,
    checkpoint_bytes: CounterMetric,
    checkpoint_duration: DurationHistogram,
}

impl Default for CoordinatorMetrics {
    fn default() -> Self {
        Self::new()
    }
}

impl CoordinatorMetrics {
    /// Registers all metrics.
    pub fn new() -> Self {
        let mut registry = MetricsRegistry::new("coordinator");
        let register_activity = |activity: &'static str, registry: &mut MetricsRegistry| {
            let help = "Time that workers reported for this activity, summed over all workers";
            (activity, registry.seconds_counter(&format!("worker_{activity}_seconds"), help))
        };
        let worker_seconds = ACTIVITIES.iter().map(|activity| register_activity(activity, &mut registry)).collect();
        let inner = MetricHandles {
            workers: registry.gauge_family("workers", "Number of connected workers", "state", &["active", "draining"]),
            workers_joined: registry.counter("workers_joined", "Number of workers that have joined"),
            workers_left: registry.counter_family(
                "workers_left",
                "Number of workers that left because of a broken stream, a heartbeat timeout or a drain",
                "reason",
                WORKER_LEFT_REASONS,
            ),
            jobs: registry.gauge_family("jobs", "Number of queued and running jobs", "state", &["queued", "running"]),
            jobs_queued: registry
                .counter("jobs_queued", "Number of jobs added to the queue, including those recovered from a previous leader"),
            jobs_ended: registry.counter_family("jobs_ended", "Number of jobs that have ended", "outcome", OUTCOMES),
            queue_wait: registry.duration_histogram("job_queue_wait_seconds", "Time from a job's submission to its start"),
            submission_times: Mutex::default(),
            queries: SqlQueryMetrics::new(&mut registry),
            background: BackgroundTaskMetrics::new(&mut registry),
            schemas: SchemaMetrics::new(&mut registry),
            fleet: FleetMetrics::new(&mut registry),
            scheduler_events: registry.counter("engine_events", "Number of events handled by the scheduler state machine"),
            decision_duration: registry
                .duration_histogram("engine_decision_seconds", "Time that the scheduler state machine takes to handle one event"),
            commands: registry.counter_family(
                "engine_commands",
                "Number of commands issued by the scheduler state machine",
                "command",
                COMMANDS,
            ),
            blocks_accepted: registry.counter("blocks_accepted", "Number of accepted blocks of partial results"),
            blocks_rejected: registry.counter_family(
                "blocks_refused",
                "Number of rejected blocks of partial results",
                "reason",
                REJECTION_REASONS,
            ),
            scheduling_events: registry.counter_family(
                "stage_notes",
                "Number of scheduling events, such as worker losses, joins, speculative leases, retries and suspected \
                 poison shards",
                "what",
                SCHEDULING_EVENTS,
            ),
            speculative_leases: registry
                .counter("speculative_leases", "Number of shards of slow workers that were also assigned to another worker"),
            shards: registry.counter("shards_computed", "Number of shards in accepted blocks, summed over all steps"),
            rows: registry.counter("rows_computed", "Number of rows processed by workers, summed over all steps"),
            worker_seconds,
            // The `again` label tells whether the failure is retryable.
            shard_failures: registry.counter_family(
                "shard_failures",
                "Number of shards that failed on a worker",
                "again",
                &["yes", "no"],
            ),
            steps: registry.counter("steps", "Number of completed steps"),
            rounds: registry.counter("rounds", "Number of rounds through the coordinator: single steps and step loops"),
            step_loop_aborts: registry.counter("step_loop_aborts", "Step loops that ended without a result"),
            step_duration: registry.duration_histogram(
                "step_seconds",
                "Step duration, from when its input is ready until the next step's input is ready",
            ),
            step_overhead: registry
                .duration_histogram("step_overhead_seconds", "Step duration minus the busy time of the busiest worker"),
            block_bytes: registry.counter("block_bytes_received", "Bytes of partial results received from workers"),
            partitions_reduced: registry
                .counter("partitions_reduced", "Partitions of reduce-scatter steps whose results were accepted"),
            reduce_scatter_aborts: registry
                .counter("reduce_scatter_aborts", "Reduce-scatter steps that failed and were computed again"),
            step_input_bytes: registry.counter("message_bytes_sent", "Bytes of step inputs sent to workers"),
            broadcast_bytes: registry.counter("chapter_bytes_sent", "Bytes of broadcast variables sent to workers"),
            document_bytes: registry
                .counter("document_bytes_sent", "Bytes of stage specifications and other documents sent to workers"),
            log_writes: registry.counter("log_writes", "Number of synced writes to the Raft log"),
            log_write_duration: registry
                .duration_histogram("log_write_seconds", "Duration of a write to the Raft log, including the sync"),
            log_index: registry.gauge("log_last_index", "Index of the last entry in the Raft log"),
            term: registry.gauge("term", "Number of leaders that have served, as of this one"),
            raft: RaftRoleMetrics::new(&mut registry),
            store_available: registry.gauge("store_available", "1 while the store answers this coordinator"),
            checkpoints: registry.counter("checkpoints", "Number of committed training checkpoints"),
            checkpoint_bytes: registry.counter("checkpoint_bytes", "Bytes of committed training checkpoints"),
            checkpoint_duration: registry.duration_histogram("checkpoint_seconds", "Time to store and commit a checkpoint"),
            registry,
        };
        Self { inner: Arc::new(inner) }
    }

    /// Renders all metrics in the OpenMetrics text format.
    pub fn render(&self) -> Result<String, String> {
        self.inner.registry.encode_text()
    }

    /// Returns the metrics of triggers, alerts, backups and monitored models.
    pub fn background(&self) -> &BackgroundTaskMetrics {
        &self.inner.background
    }

    /// Returns the metrics of schema inference.
    pub(crate) fn schemas(&self) -> SchemaMetrics {
        self.inner.schemas.clone()
    }

    /// Returns the metrics of launches and spending.
    pub(crate) fn fleet(&self) -> &FleetMetrics {
        &self.inner.fleet
    }

    /// Returns the metrics of SQL queries.
    pub fn queries(&self) -> SqlQueryMetrics {
        self.inner.queries.clone()
    }

    /// Records how long the scheduler took to handle an event, and the commands that it issued.
    pub fn record_decision(&self, elapsed: Duration, commands: &[SchedulerCommand]) {
        self.inner.scheduler_events.inc();
        self.inner.decision_duration.observe(elapsed);
        for command in commands {
            self.inner.commands.with_label(command_name(command)).inc();
        }
    }

    /// Records an event before the scheduler handles it.
    pub fn record_event(&self, event: &SchedulerEvent) {
        match event {
            SchedulerEvent::WorkerJoined { .. } | SchedulerEvent::WorkerJoinedPool { .. } => {
                self.inner.workers_joined.inc();
            }
            SchedulerEvent::JobQueued { job, submitted, .. } => {
                self.inner.jobs_queued.inc();
                self.lock_submission_times().insert(job.clone(), *submitted);
            }
            _ => {}
        }
    }

    /// Records the start of a queued job.
    pub fn job_started(&self, job: &JobId, now: Millis) {
        if let Some(submitted) = self.lock_submission_times().remove(job) {
            self.inner.queue_wait.observe(Duration::from_millis(now.since(submitted).0));
        }
    }

    /// Records that a job ended as `succeeded`, `failed` or `cancelled`.
    pub fn job_ended(&self, job: &JobId, outcome: &str) {
        self.lock_submission_times().remove(job);
        self.inner.jobs_ended.with_label(outcome).inc();
    }

    /// Records that a worker left. `reason` is `stream` (broken stream), `silent` (heartbeat timeout) or `drained`.
    pub fn worker_left(&self, reason: &str) {
        self.inner.workers_left.with_label(reason).inc();
    }

    /// Records the size of a received block.
    pub fn block_received(&self, bytes: u64) {
        self.inner.block_bytes.inc_by(bytes);
    }

    /// Records an accepted block.
    pub fn block_accepted(&self, shards: u64) {
        self.inner.blocks_accepted.inc();
        self.inner.shards.inc_by(shards);
    }

    /// Counts the accepted result of one partition of a reduce-scatter step, in which workers merge partial results
    /// among themselves.
    pub fn partition_reduced(&self) {
        self.inner.partitions_reduced.inc();
    }

    /// Counts an aborted reduce-scatter step.
    pub fn reduce_scatter_aborted(&self) {
        self.inner.reduce_scatter_aborts.inc();
    }

    /// Returns the number of blocks accepted so far.
    pub fn accepted_blocks(&self) -> u64 {
        self.inner.blocks_accepted.get()
    }

    /// Records a rejected block. `reason` is the scheduler's message.
    pub fn block_rejected(&self, reason: &str) {
        self.inner.blocks_rejected.with_label(rejection_label(reason)).inc();
    }

    /// Records a scheduling event and the number of shards that it affects.
    pub fn record_scheduling_event(&self, kind: &str, shards: u64) {
        self.inner.scheduling_events.with_label(kind).inc();
        // `doubled` is the label value for speculative execution.
        if kind == "doubled" {
            self.inner.speculative_leases.inc_by(shards);
        }
    }

    /// Records that a shard failed on a worker, and whether the failure is retryable.
    pub fn shard_failed(&self, retryable: bool) {
        self.inner.shard_failures.with_label(if retryable { "yes" } else { "no" }).inc();
    }

    /// Records the times that a worker reported.
    pub fn record_worker_times(&self, times: &v1::Spent) {
        let durations = [("read", times.read_ns), ("compute", times.compute_ns), ("merge", times.merge_ns)];
        for (activity, ns) in durations {
            if let Some(seconds) = self.inner.worker_seconds.get(activity) {
                seconds.add_ns(ns);
            }
        }
        self.inner.rows.inc_by(times.rows);
    }

    /// Records a completed step, or the steps of a loop, which all get their mean duration.
    pub fn record_step(&self, totals: &StepTotals) {
        self.inner.steps.inc_by(totals.count);
        for _ in 0..totals.count {
            self.inner.step_duration.observe(totals.wall().div_f64(totals.count as f64));
            self.inner.step_overhead.observe(totals.non_compute_time().div_f64(totals.count as f64));
        }
    }

    /// Counts a step or a step loop that is sent to the workers.
    pub fn round_started(&self) {
        self.inner.rounds.inc();
    }

    /// Counts a step loop whose steps are computed again.
    pub fn step_loop_aborted(&self) {
        self.inner.step_loop_aborts.inc();
    }

    /// Records broadcast variables sent to a worker.
    pub fn broadcast_variables_sent(&self, bytes: usize) {
        self.inner.broadcast_bytes.inc_by(bytes as u64);
    }

    /// Records a step input sent to a worker.
    pub fn step_input_sent(&self, bytes: usize) {
        self.inner.step_input_bytes.inc_by(bytes as u64);
    }

    /// Records a document sent to a worker.
    pub fn document_sent(&self, bytes: usize) {
        self.inner.document_bytes.inc_by(bytes as u64);
    }

    /// Records a synced write to the Raft log.
    pub fn log_written(&self, elapsed: Duration) {
        self.inner.log_writes.inc();
        self.inner.log_write_duration.observe(elapsed);
    }

    /// Records a committed checkpoint.
    pub fn record_checkpoint(&self, bytes: usize, elapsed: Duration) {
        self.inner.checkpoints.inc();
        self.inner.checkpoint_bytes.inc_by(bytes as u64);
        self.inner.checkpoint_duration.observe(elapsed);
    }

    /// Refreshes the gauges of workers, jobs and the leader's term from the scheduler's state.
    pub fn refresh_gauges(&self, scheduler: &SchedulerStateMachine) {
        let workers = scheduler.workers();
        let draining = workers.iter().filter(|worker| worker.draining).count();
        self.inner.workers.with_label("active").set((workers.len() - draining) as i64);
        self.inner.workers.with_label("draining").set(draining as i64);
        self.inner.jobs.with_label("queued").set(scheduler.queued_jobs().len() as i64);
        self.inner.jobs.with_label("running").set(scheduler.running_jobs().len() as i64);
        self.inner.queries.observe_scheduler(scheduler);
        self.inner.term.set(scheduler.term().0 as i64);
    }

    /// Clears the gauges of a leader that has stepped down, so that sums over all members stay correct.
    pub fn reset_leader_gauges(&self) {
        self.refresh_gauges(&SchedulerStateMachine::new(SchedulingOptions::default(), Term(0)));
        self.inner.queries.observe_queries(0);
        self.background().clear();
        self.fleet().clear();
        self.lock_submission_times().clear();
    }

    /// Sets the metrics of the Raft group and its log.
    pub fn set_raft_statistics(&self, statistics: RaftStatistics) {
        self.inner.log_index.set(statistics.last_index as i64);
        self.inner.raft.set(statistics);
    }

    /// Records whether the store answers.
    pub fn set_store_available(&self, is_available: bool) {
        self.inner.store_available.set(is_available.into());
    }

    fn lock_submission_times(&self) -> std::sync::MutexGuard<'_, BTreeMap<JobId, Millis>> {
        // A panic cannot leave the map inconsistent, so poisoning is ignored.
        self.inner.submission_times.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the value of the `command` label for a scheduler command.
fn command_name(command: &SchedulerCommand) -> &'static str {
    match command {
        SchedulerCommand::StartJob { .. } => "start_job",
        SchedulerCommand::FailJob { .. } | SchedulerCommand::CancelJob { .. } => "stop_job",
        SchedulerCommand::OpenStage { .. } => "open_stage",
        SchedulerCommand::Compute { .. } => "compute",
        SchedulerCommand::Accept { .. } | SchedulerCommand::AcceptSum { .. } => "accept",
        SchedulerCommand::Reject { .. } | SchedulerCommand::RejectSum { .. } => "refuse",
        SchedulerCommand::CompleteStep { .. } => "complete_step",
        SchedulerCommand::Note(_) => "note",
        SchedulerCommand::Disconnect { .. } | SchedulerCommand::DrainDone { .. } => "dismiss",
        _ => "other",
    }
}

/// Maps the scheduler's rejection message to a label value, by matching its prefix.
fn rejection_label(reason: &str) -> &'static str {
    const LABELS_BY_PREFIX: [(&str, &str); 7] = [
        ("no step", "no_step"),
        ("the stage is at step", "other_step"),
        ("the current term is", "other_term"),
        ("the tree over", "no_such_block"),
        ("the block is a duplicate", "repeated"),
        ("some of its shards", "covered"),
        ("the worker holds no lease", "not_leased"),
    ];
    LABELS_BY_PREFIX.iter().find(|(prefix, _)| reason.starts_with(prefix)).map_or("other", |(_, name)| name)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use sheaf_cluster_scheduler::coverage::ShardBlock;
    use sheaf_cluster_scheduler::id::{FencingToken, StageId, Step, WorkerId};
    use sheaf_cluster_scheduler::lease::RejectionReason;

    use super::*;

    fn series_value(metrics: &CoordinatorMetrics, series: &str) -> f64 {
        let text = metrics.render().unwrap();
        let line = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        line.unwrap_or_else(|| panic!("{series} is not in\n{text}")).parse().unwrap()
    }

    #[test]
    fn events_update_the_metrics() {
        let metrics = CoordinatorMetrics::new();
        let job = JobId::from("a");
        metrics.record_event(&SchedulerEvent::JobQueued {
            job: job.clone(),
            namespace: "x".into(),
            priority: 0,
            deadline: None,
            submitted: Millis(1000),
        });
        metrics.job_started(&job, Millis(3000));
        metrics.job_started(&job, Millis(9000));
        metrics.job_ended(&job, "failed");
        metrics.record_worker_times(&v1::Spent { read_ns: 2_000_000_000, rows: 7, ..Default::default() });
        metrics.record_step(&StepTotals { count: 1, wall_ns: 3_000_000, compute_ns: 2_000_000, ..Default::default() });
        assert_eq!(series_value(&metrics, "sheaf_job_queue_wait_seconds_sum"), 2.0);
        assert_eq!(series_value(&metrics, "sheaf_job_queue_wait_seconds_count"), 1.0);
        assert_eq!(series_value(&metrics, "sheaf_jobs_ended_total{outcome=\"failed\"}"), 1.0);
        assert_eq!(series_value(&metrics, "sheaf_worker_read_seconds_total"), 2.0);
        assert_eq!(series_value(&metrics, "sheaf_rows_computed_total"), 7.0);
        assert_eq!(series_value(&metrics, "sheaf_step_overhead_seconds_sum"), 0.001);
    }

    #[test]
    fn every_rejection_reason_has_its_own_label() {
        let reasons = [
            RejectionReason::NoStep,
            RejectionReason::OtherStep { current: Step(3) },
            RejectionReason::OtherTerm { current: Term(2) },
            RejectionReason::NoSuchBlock { shards: 8 },
            RejectionReason::Repeated,
            RejectionReason::Covered,
            RejectionReason::NotLeased,
        ];
        for reason in reasons {
            // The match is exhaustive, so a new variant does not compile until it is given a label here.
            let expected = match reason {
                RejectionReason::NoStep => "no_step",
                RejectionReason::OtherStep { .. } => "other_step",
                RejectionReason::OtherTerm { .. } => "other_term",
                RejectionReason::NoSuchBlock { .. } => "no_such_block",
                RejectionReason::Repeated => "repeated",
                RejectionReason::Covered => "covered",
                RejectionReason::NotLeased => "not_leased",
            };
            assert_eq!(rejection_label(&reason.to_string()), expected, "{reason}");
            assert!(REJECTION_REASONS.contains(&expected), "{expected} is not a declared label value");
        }
    }

    #[test]
    fn scheduler_rejections_map_to_labels() {
        let (metrics, mut scheduler) =
            (CoordinatorMetrics::new(), SchedulerStateMachine::new(SchedulingOptions::default(), Term(1)));
        let stage = StageId { job: JobId::from("a"), number: 0 };
        let queued = SchedulerEvent::JobQueued {
            job: stage.job.clone(),
            namespace: "x".into(),
            priority: 0,
            deadline: None,
            submitted: Millis(0),
        };
        let block = SchedulerEvent::BlockArrived {
            worker: WorkerId(1),
            stage: stage.clone(),
            step: Step(0),
            token: FencingToken::default(),
            block: ShardBlock { level: 0, index: 0 },
            digest: 0,
        };
        let opened = SchedulerEvent::StageOpened { stage, plan: sheaf_cluster_scheduler::stage::StagePlan::one_task() };
        for event in [queued, SchedulerEvent::WorkerJoined { worker: WorkerId(1), threads: 1 }, opened, block] {
            metrics.record_event(&event);
            let commands = scheduler.handle(event, Millis(1));
            metrics.record_decision(Duration::from_micros(5), &commands);
            for command in commands {
                if let SchedulerCommand::Reject { reason, .. } = command {
                    metrics.block_rejected(&reason);
                }
            }
        }
        metrics.refresh_gauges(&scheduler);
        assert_eq!(series_value(&metrics, "sheaf_blocks_refused_total{reason=\"no_step\"}"), 1.0);
        assert_eq!(series_value(&metrics, "sheaf_blocks_refused_total{reason=\"other\"}"), 0.0);
        assert_eq!(series_value(&metrics, "sheaf_engine_events_total"), 4.0);
        assert_eq!(series_value(&metrics, "sheaf_workers{state=\"active\"}"), 1.0);
        assert_eq!(series_value(&metrics, "sheaf_jobs{state=\"running\"}"), 1.0);
    }
}

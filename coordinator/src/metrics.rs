//! Prometheus metrics of the coordinator.
//!
//! The event loop, the drivers and the Raft log record events through small methods, and the admin port exports the
//! result. No metric is labeled by job id; per-job numbers are in the stage timings.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use sheaf_cluster::id::{JobId, Millis};
use sheaf_cluster::{Command, Engine, Event};
use sheaf_proto::v1;
use sheaf_runtime::metrics::{By, Count, Exposition, Level, Seconds, Spans};

use crate::account::StepTotals;
use crate::board::Counts;
use crate::duty::DutyMetrics;
use crate::service::schema_pool::SchemaMetrics;

/// Values of the `reason` label for a worker that left.
const LOSSES: &[&str] = &["stream", "silent", "drained"];
/// Values of the `outcome` label for jobs and queries.
pub(crate) const OUTCOMES: &[&str] = &["succeeded", "failed", "cancelled"];
/// Values of the `reason` label for a rejected block.
const REFUSALS: &[&str] = &["no_step", "other_step", "other_term", "no_such_block", "repeated", "covered", "not_leased", "other"];
/// Values of the `what` label: the kinds of scheduling event.
const NOTES: &[&str] = &["lost", "leaving", "joining", "moved", "doubled", "paced", "retried", "suspected", "other"];
/// The activities for which workers report time.
const ACTIVITIES: &[&str] = &["read", "compute", "merge"];
/// Values of the `command` label: the kinds of scheduler command.
const COMMANDS: &[&str] =
    &["start_job", "stop_job", "open_stage", "compute", "accept", "refuse", "complete_step", "dismiss", "other"];

/// The metrics of a coordinator. It is cheap to clone.
#[derive(Clone)]
pub struct Metrics {
    inner: Arc<Inner>,
}

struct Inner {
    exposition: Exposition,
    workers: By<Level>,
    joined: Count,
    left: By<Count>,
    jobs: By<Level>,
    queued: Count,
    ended: By<Count>,
    queue_wait: Spans,
    /// The submission times of queued jobs.
    submitted: Mutex<BTreeMap<JobId, Millis>>,
    queries: Counts,
    duty: DutyMetrics,
    schemas: SchemaMetrics,
    events: Count,
    decision: Spans,
    commands: By<Count>,
    accepted: Count,
    refused: By<Count>,
    notes: By<Count>,
    speculative: Count,
    shards: Count,
    rows: Count,
    worker_seconds: BTreeMap<&'static str, Seconds>,
    shard_failures: By<Count>,
    steps: Count,
    step: Spans,
    step_overhead: Spans,
    block_bytes: Count,
    partitions: Count,
    aborted_exchanges: Count,
    message_bytes: Count,
    chapter_bytes: Count,
    document_bytes: Count,
    log_writes: Count,
    log_write: Spans,
    log_index: Level,
    term: Level,
    checkpoints: Count,
    checkpoint_bytes: Count,
    checkpoint: Spans,
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    /// Registers all metrics.
    pub fn new() -> Self {
        let mut e = Exposition::new("coordinator");
        let seconds = |activity: &'static str, e: &mut Exposition| {
            let help = "Time that workers reported for this activity, summed over all workers";
            (activity, e.seconds(&format!("worker_{activity}_seconds"), help))
        };
        let worker_seconds = ACTIVITIES.iter().map(|activity| seconds(activity, &mut e)).collect();
        let inner = Inner {
            workers: e.levels("workers", "Number of connected workers", "state", &["active", "draining"]),
            joined: e.count("workers_joined", "Number of workers that have joined"),
            left: e.counts("workers_left", "Number of workers that left because of a broken stream, a heartbeat timeout or a drain", "reason", LOSSES),
            jobs: e.levels("jobs", "Number of queued and running jobs", "state", &["queued", "running"]),
            queued: e.count("jobs_queued", "Number of jobs added to the queue, including those recovered from a previous leader"),
            ended: e.counts("jobs_ended", "Number of jobs that have ended", "outcome", OUTCOMES),
            queue_wait: e.spans("job_queue_wait_seconds", "Time from a job's submission to its start"),
            submitted: Mutex::default(),
            queries: Counts::new(&mut e),
            duty: DutyMetrics::new(&mut e),
            schemas: SchemaMetrics::new(&mut e),
            events: e.count("engine_events", "Number of events handled by the scheduler state machine"),
            decision: e.spans("engine_decision_seconds", "Time that the scheduler state machine takes to handle one event"),
            commands: e.counts("engine_commands", "Number of commands issued by the scheduler state machine", "command", COMMANDS),
            accepted: e.count("blocks_accepted", "Number of accepted blocks of partial results"),
            refused: e.counts("blocks_refused", "Number of rejected blocks of partial results", "reason", REFUSALS),
            notes: e.counts(
                "stage_notes",
                "Number of scheduling events, such as worker losses, joins, speculative leases, retries and suspected poison shards",
                "what",
                NOTES,
            ),
            speculative: e.count("speculative_leases", "Number of shards of slow workers that were also assigned to another worker"),
            shards: e.count("shards_computed", "Number of shards in accepted blocks, summed over all steps"),
            rows: e.count("rows_computed", "Number of rows processed by workers, summed over all steps"),
            worker_seconds,
            shard_failures: e.counts("shard_failures", "Number of shards that failed on a worker", "again", &["yes", "no"]),
            steps: e.count("steps", "Number of completed steps"),
            step: e.spans("step_seconds", "Step duration, from when its input is ready until the next step's input is ready"),
            step_overhead: e.spans("step_overhead_seconds", "Step duration minus the busy time of the busiest worker"),
            block_bytes: e.count("block_bytes_received", "Bytes of partial results received from workers"),
            partitions: e.count("partitions_reduced", "Partitions of reduce-scatter steps whose results were accepted"),
            aborted_exchanges: e.count("reduce_scatter_aborts", "Reduce-scatter steps that failed and were computed again"),
            message_bytes: e.count("message_bytes_sent", "Bytes of step inputs sent to workers"),
            chapter_bytes: e.count("chapter_bytes_sent", "Bytes of broadcast variables sent to workers"),
            document_bytes: e.count("document_bytes_sent", "Bytes of stage specifications and other documents sent to workers"),
            log_writes: e.count("log_writes", "Number of synced writes to the Raft log"),
            log_write: e.spans("log_write_seconds", "Duration of a write to the Raft log, including the sync"),
            log_index: e.level("log_last_index", "Index of the last entry in the Raft log"),
            term: e.level("term", "Raft term of the leader"),
            checkpoints: e.count("checkpoints", "Number of committed training checkpoints"),
            checkpoint_bytes: e.count("checkpoint_bytes", "Bytes of committed training checkpoints"),
            checkpoint: e.spans("checkpoint_seconds", "Time to store and commit a checkpoint"),
            exposition: e,
        };
        Self { inner: Arc::new(inner) }
    }

    /// Renders all metrics in the OpenMetrics text format.
    pub fn text(&self) -> Result<String, String> {
        self.inner.exposition.text()
    }

    /// Returns the metrics of triggers, alerts and monitored models.
    pub fn duty(&self) -> &DutyMetrics {
        &self.inner.duty
    }

    /// Returns the metrics of schema inference.
    pub(crate) fn schemas(&self) -> SchemaMetrics {
        self.inner.schemas.clone()
    }

    /// Returns the metrics of SQL queries.
    pub fn queries(&self) -> Counts {
        self.inner.queries.clone()
    }

    /// Records how long the scheduler took to handle an event, and the commands that it issued.
    pub fn decided(&self, took: Duration, commands: &[Command]) {
        self.inner.events.inc();
        self.inner.decision.observe(took);
        for command in commands {
            self.inner.commands.of(command_name(command)).inc();
        }
    }

    /// Records an event before the scheduler handles it.
    pub fn event(&self, event: &Event) {
        match event {
            Event::WorkerJoined { .. } => drop(self.inner.joined.inc()),
            Event::JobQueued { job, submitted, .. } => {
                self.inner.queued.inc();
                self.submitted().insert(job.clone(), *submitted);
            }
            _ => {}
        }
    }

    /// Records the start of a queued job.
    pub fn job_started(&self, job: &JobId, now: Millis) {
        if let Some(submitted) = self.submitted().remove(job) {
            self.inner.queue_wait.observe(Duration::from_millis(now.since(submitted).0));
        }
    }

    /// Records that a job ended as `succeeded`, `failed` or `cancelled`.
    pub fn job_ended(&self, job: &JobId, outcome: &str) {
        self.submitted().remove(job);
        self.inner.ended.of(outcome).inc();
    }

    /// Records that a worker left. `reason` is `stream` (broken stream), `silent` (heartbeat timeout) or `drained`.
    pub fn worker_left(&self, reason: &str) {
        self.inner.left.of(reason).inc();
    }

    /// Records the size of a received block.
    pub fn received(&self, bytes: u64) {
        self.inner.block_bytes.inc_by(bytes);
    }

    /// Records an accepted block.
    pub fn accepted(&self, shards: u64) {
        self.inner.accepted.inc();
        self.inner.shards.inc_by(shards);
    }

    /// Counts an accepted result of a partition.
    pub fn partition_reduced(&self) {
        self.inner.partitions.inc();
    }

    /// Counts an aborted reduce-scatter step.
    pub fn exchange_aborted(&self) {
        self.inner.aborted_exchanges.inc();
    }

    /// Returns the number of blocks accepted so far.
    pub fn accepted_blocks(&self) -> u64 {
        self.inner.accepted.get()
    }

    /// Records a rejected block. `reason` is the scheduler's message.
    pub fn refused(&self, reason: &str) {
        self.inner.refused.of(refusal(reason)).inc();
    }

    /// Records a scheduling event and the number of shards that it affects.
    pub fn note(&self, what: &str, shards: u64) {
        self.inner.notes.of(what).inc();
        if what == "doubled" {
            self.inner.speculative.inc_by(shards);
        }
    }

    /// Records that a shard failed on a worker.
    pub fn shard_failed(&self, retry: bool) {
        self.inner.shard_failures.of(if retry { "yes" } else { "no" }).inc();
    }

    /// Records the times that a worker reported.
    pub fn spent(&self, spent: &v1::Spent) {
        let spans = [("read", spent.read_ns), ("compute", spent.compute_ns), ("merge", spent.merge_ns)];
        for (activity, ns) in spans {
            if let Some(seconds) = self.inner.worker_seconds.get(activity) {
                seconds.add_ns(ns);
            }
        }
        self.inner.rows.inc_by(spent.rows);
    }

    /// Records a completed step.
    pub fn step(&self, step: &StepTotals) {
        self.inner.steps.inc();
        self.inner.step.observe(step.wall());
        self.inner.step_overhead.observe(step.beside_compute());
    }

    /// Records broadcast variables sent to a worker.
    pub fn chapters_sent(&self, bytes: usize) {
        self.inner.chapter_bytes.inc_by(bytes as u64);
    }

    /// Records a step input sent to a worker.
    pub fn message_sent(&self, bytes: usize) {
        self.inner.message_bytes.inc_by(bytes as u64);
    }

    /// Records a document sent to a worker.
    pub fn document_sent(&self, bytes: usize) {
        self.inner.document_bytes.inc_by(bytes as u64);
    }

    /// Records a synced write to the Raft log.
    pub fn log_written(&self, took: Duration) {
        self.inner.log_writes.inc();
        self.inner.log_write.observe(took);
    }

    /// Records a committed checkpoint.
    pub fn checkpoint(&self, bytes: usize, took: Duration) {
        self.inner.checkpoints.inc();
        self.inner.checkpoint_bytes.inc_by(bytes as u64);
        self.inner.checkpoint.observe(took);
    }

    /// Refreshes the gauges of workers, jobs and the Raft term from the scheduler's state.
    pub fn observe(&self, engine: &Engine) {
        let workers = engine.workers();
        let draining = workers.iter().filter(|worker| worker.draining).count();
        self.inner.workers.of("active").set((workers.len() - draining) as i64);
        self.inner.workers.of("draining").set(draining as i64);
        self.inner.jobs.of("queued").set(engine.queue().len() as i64);
        self.inner.jobs.of("running").set(engine.running().len() as i64);
        self.inner.queries.observe_engine(engine);
        self.inner.term.set(engine.term().0 as i64);
    }

    /// Sets the index of the last entry in the Raft log.
    pub fn log_index(&self, index: u64) {
        self.inner.log_index.set(index as i64);
    }

    fn submitted(&self) -> std::sync::MutexGuard<'_, BTreeMap<JobId, Millis>> {
        // A panic cannot leave the map inconsistent, so poisoning is ignored.
        self.inner.submitted.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn command_name(command: &Command) -> &'static str {
    match command {
        Command::StartJob { .. } => "start_job",
        Command::FailJob { .. } | Command::CancelJob { .. } => "stop_job",
        Command::OpenStage { .. } => "open_stage",
        Command::Compute { .. } => "compute",
        Command::Accept { .. } | Command::AcceptSum { .. } => "accept",
        Command::Refuse { .. } | Command::RefuseSum { .. } => "refuse",
        Command::CompleteStep { .. } => "complete_step",
        Command::Note(_) => "note",
        Command::Disconnect { .. } | Command::DrainDone { .. } => "dismiss",
        _ => "other",
    }
}

/// Maps the scheduler's rejection message to a label value, by matching its prefix.
fn refusal(reason: &str) -> &'static str {
    const WORDS: [(&str, &str); 7] = [
        ("no step", "no_step"),
        ("the stage is at step", "other_step"),
        ("the term is", "other_term"),
        ("the tree over", "no_such_block"),
        ("the same block", "repeated"),
        ("some of its shards", "covered"),
        ("the worker holds no lease", "not_leased"),
    ];
    WORDS.iter().find(|(words, _)| reason.starts_with(words)).map_or("other", |(_, name)| name)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use sheaf_cluster::Options;
    use sheaf_cluster::coverage::Block;
    use sheaf_cluster::id::{Stage, Step, Term, Token, WorkerId};

    use super::*;

    fn value(metrics: &Metrics, series: &str) -> f64 {
        let text = metrics.text().unwrap();
        let line = text.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
        line.unwrap_or_else(|| panic!("{series} is not in\n{text}")).parse().unwrap()
    }

    #[test]
    fn what_happens_is_counted() {
        let metrics = Metrics::new();
        let job = JobId::from("a");
        metrics.event(&Event::JobQueued {
            job: job.clone(),
            namespace: "x".into(),
            priority: 0,
            deadline: None,
            submitted: Millis(1000),
        });
        metrics.job_started(&job, Millis(3000));
        metrics.job_started(&job, Millis(9000));
        metrics.job_ended(&job, "failed");
        metrics.spent(&v1::Spent { read_ns: 2_000_000_000, rows: 7, ..Default::default() });
        metrics.step(&StepTotals { count: 1, wall_ns: 3_000_000, compute_ns: 2_000_000, ..Default::default() });
        assert_eq!(value(&metrics, "sheaf_job_queue_wait_seconds_sum"), 2.0);
        assert_eq!(value(&metrics, "sheaf_job_queue_wait_seconds_count"), 1.0);
        assert_eq!(value(&metrics, "sheaf_jobs_ended_total{outcome=\"failed\"}"), 1.0);
        assert_eq!(value(&metrics, "sheaf_worker_read_seconds_total"), 2.0);
        assert_eq!(value(&metrics, "sheaf_rows_computed_total"), 7.0);
        assert_eq!(value(&metrics, "sheaf_step_overhead_seconds_sum"), 0.001);
    }

    #[test]
    fn refusals_of_the_engine_have_names() {
        let (metrics, mut engine) = (Metrics::new(), Engine::new(Options::default(), Term(1)));
        let stage = Stage { job: JobId::from("a"), number: 0 };
        let queued =
            Event::JobQueued { job: stage.job.clone(), namespace: "x".into(), priority: 0, deadline: None, submitted: Millis(0) };
        let block = Event::BlockArrived {
            worker: WorkerId(1),
            stage: stage.clone(),
            step: Step(0),
            token: Token::default(),
            block: Block { level: 0, index: 0 },
            digest: 0,
        };
        let opened = Event::StageOpened { stage, plan: sheaf_cluster::stage::StagePlan::one_task() };
        for event in [queued, Event::WorkerJoined { worker: WorkerId(1), threads: 1 }, opened, block] {
            metrics.event(&event);
            let commands = engine.handle(event, Millis(1));
            metrics.decided(Duration::from_micros(5), &commands);
            for command in commands {
                if let Command::Refuse { reason, .. } = command {
                    metrics.refused(&reason);
                }
            }
        }
        metrics.observe(&engine);
        assert_eq!(value(&metrics, "sheaf_blocks_refused_total{reason=\"no_step\"}"), 1.0);
        assert_eq!(value(&metrics, "sheaf_blocks_refused_total{reason=\"other\"}"), 0.0);
        assert_eq!(value(&metrics, "sheaf_engine_events_total"), 4.0);
        assert_eq!(value(&metrics, "sheaf_workers{state=\"active\"}"), 1.0);
        assert_eq!(value(&metrics, "sheaf_jobs{state=\"running\"}"), 1.0);
    }
}

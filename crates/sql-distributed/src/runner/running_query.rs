//! Query submission: chooses how a plan runs on the current cluster, and restarts it when that choice fails.
//!
//! On one worker, the first attempt writes no replicas, and is [uncut](crate::stages::uncut) if it fits. On several, it starts
//! to [replicate](crate::shuffle::replication) after a delay. A query that has lost shuffle data restarts in stages and
//! replicates from its first task, so it makes progress however many more workers are lost.

use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use ballista_core::serde::scheduler::PartitionLocation;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::prelude::{SessionConfig, SessionContext};
use sheaf_cluster_scheduler::WorkerRequirement;
use sheaf_data_shards::query::QueryProgress;
use sheaf_data_storage::error::DataError;
use sheaf_sql_core::blocking::run_blocking;
use tokio::sync::broadcast;

use crate::config::{TASK_PARTITIONS_KEY, query_settings, without_compression};
use crate::planning::batch_size::fit_batches;
use crate::protocol::task_failure::convert_planning_error;
use crate::scheduler::progress::QueryProgressTracker;
use crate::scheduler::{QueryAttempt, QueryKind, QueryScheduler};
use crate::stages::uncut;
use crate::task_memory::count_scan_slots;

/// The number of restarts after lost workers at which a query fails.
const MAX_LOSSES: usize = 10;
/// The time after which an uncut query is restarted in stages if other workers have joined.
const MAX_UNCUT_TIME: Duration = Duration::from_secs(20);
/// The number of tasks up to which each has one partition, even on fewer workers.
const MIN_TASKS: usize = 8;

/// A handle to a submitted query. Dropping it cancels the query and removes its shuffle data.
pub(crate) struct RunningQuery {
    submission: Submission,
    attempt: QueryAttempt,
    lost_workers: broadcast::Receiver<String>,
}

/// The parts of a query that all its attempts share.
struct Submission {
    scheduler: QueryScheduler,
    kind: QueryKind,
    context: SessionContext,
    plan: Arc<dyn ExecutionPlan>,
    tracker: QueryProgressTracker,
    /// The time after which the first attempt replicates its shuffle data.
    replicate_after: Duration,
    /// The number of attempts that ended with the loss of shuffle data.
    losses: usize,
}

impl QueryScheduler {
    /// Submits a plan and returns a handle to the running query. Any task of the plan may run more than once.
    pub(crate) async fn submit(
        &self,
        kind: QueryKind,
        context: SessionContext,
        plan: Arc<dyn ExecutionPlan>,
        tracker: &QueryProgressTracker,
        replicate_after: Duration,
    ) -> Result<RunningQuery, DataError> {
        let plan = run_blocking(|| fit_batches(&context, plan)).map_err(convert_planning_error)?;
        let lost_workers = self.subscribe_losses();
        let submission =
            Submission { scheduler: self.clone(), kind, context, plan, tracker: tracker.clone(), replicate_after, losses: 0 };
        // Concurrent queries share a worker task by task.
        let attempt = submission.start(/* may_run_uncut */ self.is_idle()).await?;
        Ok(RunningQuery { submission, attempt, lost_workers })
    }
}

impl Submission {
    fn requirement(&self) -> Arc<WorkerRequirement> {
        self.context.copied_config().get_extension::<WorkerRequirement>().unwrap_or_default()
    }

    async fn start(&self, may_run_uncut: bool) -> Result<QueryAttempt, DataError> {
        self.tracker.lock().losses.check()?;
        let requirement = self.requirement();
        let workers = self.scheduler.active_workers(&requirement).await;
        let mut config = self.context.copied_config();
        let mut settings = query_settings(&config);
        settings.min_slots = run_blocking(|| count_scan_slots(&self.plan, &workers)).map_err(convert_planning_error)?;
        // Python calls block their threads, and a query that is short of memory needs the smallest tasks.
        let may_combine = !settings.uses_python && settings.build_bytes > 0 && settings.min_slots <= 1;

        if let [worker] = workers.as_slice()
            && self.losses == 0
            && self.scheduler.expected_workers(&requirement) <= 1
        {
            let fits = || uncut::fits_worker(&self.plan, config.options(), *worker).map_err(convert_planning_error);
            settings.uncut = may_run_uncut && may_combine && run_blocking(fits)?;
            settings.replica_dir.clear();
            config = without_compression(config);
        }
        if self.losses == 0 && !self.replicate_after.is_zero() {
            let start_time = UNIX_EPOCH.elapsed().unwrap_or_default().saturating_add(self.replicate_after);
            settings.replicate_from_ms = start_time.as_millis().try_into().unwrap_or(u64::MAX);
        }
        if may_combine {
            config = combine_partitions(config, workers.len());
        }
        let config = config.with_option_extension(settings);
        self.scheduler.start_attempt(self.kind, self.context.clone(), config, Arc::clone(&self.plan), &self.tracker).await
    }
}

/// Lets a task have a worker's share of the partitions, as far as the worker has free slots. The task writes one block
/// per output partition, so the number of blocks follows the number of workers instead of their threads.
fn combine_partitions(config: SessionConfig, workers: usize) -> SessionConfig {
    let partitions = config.target_partitions().div_ceil(workers.max(MIN_TASKS));
    config.set_usize(TASK_PARTITIONS_KEY, partitions)
}

impl RunningQuery {
    /// Waits for the query to end, calling `progress` periodically, and returns the locations of the final stage's
    /// output.
    pub(crate) async fn wait(
        &mut self,
        mut progress: impl FnMut(QueryProgress) + Send,
    ) -> Result<Vec<PartitionLocation>, DataError> {
        let deadline = Instant::now() + MAX_UNCUT_TIME;
        let requirement = self.submission.requirement();
        loop {
            let is_uncut = self.attempt.settings.uncut;
            let may_replicate = !self.attempt.settings.replica_dir.is_empty();
            let reason = tokio::select! {
                biased;
                outcome = self.attempt.wait(&mut progress) => match outcome {
                    Err(DataError::Memory { message, .. }) if is_uncut => message,
                    // The worker may have been lost while its report was on the way, or other workers cannot reach it.
                    Err(error) if self.attempt.has_failed_fetch && may_replicate && self.submission.losses == 0 => {
                        self.submission.losses += 1;
                        error.to_string()
                    }
                    outcome => return outcome,
                },
                lost = self.lost_workers.recv() => {
                    // An error means that notifications were missed, so assume that data was lost.
                    if let Ok(worker) = lost && !is_uncut && self.attempt.survives_loss_of(&worker).await? {
                        continue;
                    }
                    self.submission.losses += 1;
                    "a worker was lost".to_owned()
                }
                () = wait_for_more_workers(&self.submission.scheduler, &requirement, deadline), if is_uncut => "workers have joined".to_owned(),
            };
            if self.submission.losses == MAX_LOSSES {
                return Err(DataError::internal("query", format!("workers were lost during each of {MAX_LOSSES} attempts")));
            }
            tracing::info!(reason, "a query is restarted in stages");
            self.submission.tracker.lock().events.push(format!("the query starts again: {reason}"));
            self.attempt = self.submission.start(/* may_run_uncut */ false).await?;
        }
    }

    /// Returns the number of rows that passed through the last shuffle of the plan. The query must have succeeded.
    pub(crate) async fn final_stage_input_rows(&self) -> Result<u64, DataError> {
        self.attempt.final_stage_input_rows().await
    }
}

/// Returns once the deadline has passed and the query's pool has several workers.
async fn wait_for_more_workers(scheduler: &QueryScheduler, requirement: &WorkerRequirement, deadline: Instant) {
    tokio::time::sleep_until(deadline.into()).await;
    while scheduler.active_workers(requirement).await.len() < 2 {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

//! Query progress tracking: the stages of a query, their tasks, and the skew of rows and time across tasks.
//!
//! The tracker also counts the workers that a query has lost, because it outlives the restarts of the query.

mod describe;
pub(crate) mod graph;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use sheaf_data_storage::error::DataError;

use crate::protocol::stage_metrics::StageMetrics;
pub(crate) use graph::collect_stage_progress;

/// The time without a task from which a query counts as waiting for a slot.
const MIN_SLOT_WAIT: Duration = Duration::from_secs(1);

/// A shared handle to the progress of one query, across all of its attempts. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct QueryProgressTracker(Arc<Mutex<QueryProgressSnapshot>>);

/// The progress of a query at one point in time.
#[derive(Debug, Clone, Default)]
pub struct QueryProgressSnapshot {
    /// Whether the query is waiting for a worker before it can be planned.
    pub waits_for_worker: bool,
    /// Whether workers outside its pool were connected when it last looked for one.
    pub has_other_pools: bool,
    /// The stages of the latest attempt. Each comes after the stages that it reads from.
    pub stages: Vec<QueryStageProgress>,
    /// A line for each lost or speculative task, in order.
    pub(crate) events: Vec<String>,
    pub(crate) losses: WorkerLosses,
    /// The time since which the query has had tasks to run, and has neither run nor finished one.
    stalled_since: Option<Instant>,
}

/// The workers that were lost while a query ran.
#[derive(Debug, Clone, Default)]
pub(crate) struct WorkerLosses {
    /// For each lost worker, the partitions that it was running and that have not succeeded since, with their stages.
    suspects: Vec<BTreeSet<(usize, usize)>>,
    /// The error, once a task has lost too many.
    pub(crate) failure: Option<String>,
}

impl WorkerLosses {
    /// Records the loss of a worker that was running these partitions.
    pub(crate) fn add(&mut self, partitions: impl IntoIterator<Item = (usize, usize)>) {
        self.suspects.push(partitions.into_iter().collect());
    }

    /// Records that a partition has succeeded, which shows that it did not cause the losses that it was involved in.
    pub(crate) fn clear(&mut self, partition: (usize, usize)) {
        for suspects in &mut self.suspects {
            suspects.remove(&partition);
        }
    }

    /// Returns the number of lost workers that were running a partition.
    pub(crate) fn count(&self, partition: (usize, usize)) -> u32 {
        self.suspects.iter().filter(|suspects| suspects.contains(&partition)).count() as u32
    }

    /// Returns the number of losses that no task of the query can have caused.
    pub(crate) fn count_unrelated(&self) -> u32 {
        self.suspects.iter().filter(|suspects| suspects.is_empty()).count() as u32
    }

    /// Fails if a task has lost too many workers.
    pub(crate) fn check(&self) -> Result<(), DataError> {
        self.failure.as_ref().map_or(Ok(()), |message| Err(DataError::input("query", message)))
    }

    pub(crate) fn most_of_one_partition(&self) -> u32 {
        self.suspects.iter().flatten().map(|partition| self.count(*partition)).max().unwrap_or(0)
    }
}

/// The progress and statistics of one query stage.
#[derive(Debug, Clone, Default)]
pub struct QueryStageProgress {
    /// The stage number, starting at 1.
    pub stage: u32,
    /// A short description of the stage's operations.
    pub description: String,
    /// The stages that read this stage's output.
    pub consumers: Vec<u32>,
    /// The state of the stage.
    pub state: StageState,
    /// Number of tasks, or 0 while the stage is waiting.
    pub tasks: u32,
    /// Number of finished tasks.
    pub tasks_done: u32,
    /// The executor ID of each running task.
    pub running_executors: Vec<String>,
    /// Total number of rows that the finished tasks produced.
    pub rows: u64,
    /// Total run time of the finished tasks, in milliseconds.
    pub busy_ms: u64,
    /// The distribution of rows over the finished tasks.
    pub task_rows: Option<TaskMetricSummary>,
    /// The distribution of task run times. A running task is included once it has outlasted all finished ones.
    pub task_ms: Option<TaskMetricSummary>,
    /// The memory, bytes and operators of the finished tasks.
    pub metrics: StageMetrics,
    /// The period in which each executor had tasks, by executor ID.
    pub executors: BTreeMap<String, ExecutorSpan>,
}

/// The period in which one executor ran tasks of a stage, in milliseconds on the scheduler's clock.
#[derive(Debug, Clone, Copy)]
pub struct ExecutorSpan {
    /// The Unix time at which its first task was scheduled.
    pub start_ms: u64,
    /// The Unix time at which its last task ended, or the current time.
    pub end_ms: u64,
    /// The total duration of its tasks.
    pub busy_ms: u64,
}

/// The state of a query stage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum StageState {
    /// Its input stages have not finished.
    #[default]
    Waiting,
    /// Its tasks are running or ready to run.
    Running,
    /// All its tasks are done.
    Done,
    /// The query ended before the stage finished.
    Stopped,
}

/// The minimum, median and maximum of a metric over the tasks of a stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TaskMetricSummary {
    /// The minimum.
    pub min: u64,
    /// The median. For an even count it is the lower middle value, so that skew between two tasks is visible.
    pub median: u64,
    /// The maximum.
    pub max: u64,
}

impl QueryProgressTracker {
    /// Returns the latest snapshot, which is refreshed every 200 ms while the query runs.
    pub fn snapshot(&self) -> QueryProgressSnapshot {
        self.lock().clone()
    }

    /// Returns a line for each lost or speculative task, without the first `skipped` ones.
    pub fn list_events(&self, skipped: usize) -> Vec<String> {
        self.lock().events.iter().skip(skipped).cloned().collect()
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, QueryProgressSnapshot> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl QueryProgressSnapshot {
    /// Returns the number of unfinished tasks in running stages.
    pub fn unfinished_tasks(&self) -> u64 {
        let running = self.stages.iter().filter(|stage| stage.state == StageState::Running);
        running.map(|stage| u64::from(stage.tasks.saturating_sub(stage.tasks_done))).sum()
    }

    /// Returns whether no worker has had a task slot for the query for a while.
    pub fn waits_for_slot(&self) -> bool {
        self.stalled_since.is_some_and(|since| since.elapsed() >= MIN_SLOT_WAIT) && self.unfinished_tasks() > 0
    }

    pub(crate) fn set_stages(&mut self, stages: Vec<QueryStageProgress>) {
        let count_done = |stages: &[QueryStageProgress]| stages.iter().map(|stage| stage.tasks_done).sum::<u32>();
        let is_stalled =
            count_done(&stages) == count_done(&self.stages) && stages.iter().all(|stage| stage.running_executors.is_empty());
        self.stalled_since = is_stalled.then(|| self.stalled_since.unwrap_or_else(Instant::now));
        self.stages = stages;
    }

    /// Marks all unfinished stages as stopped.
    pub(crate) fn stop(&mut self) {
        for stage in self.stages.iter_mut().filter(|stage| stage.state != StageState::Done) {
            stage.state = StageState::Stopped;
            stage.running_executors.clear();
        }
    }
}

impl QueryStageProgress {
    /// Returns the total duration of the finished tasks.
    pub fn seconds(&self) -> f64 {
        self.busy_ms as f64 / 1e3
    }
}

impl StageState {
    /// Returns the name of the state, as used in text and JSON output.
    pub fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Done => "done",
            Self::Stopped => "stopped",
        }
    }
}

impl TaskMetricSummary {
    /// Summarizes the values, or returns `None` if there are none.
    fn from_values(mut values: Vec<u64>) -> Option<Self> {
        values.sort_unstable();
        Some(Self { min: *values.first()?, median: values[(values.len() - 1) / 2], max: *values.last()? })
    }
}

impl fmt::Display for TaskMetricSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.min, self.median, self.max)
    }
}

/// Formats the stage as one log line.
impl fmt::Display for QueryStageProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { stage, description, tasks, tasks_done, rows, .. } = self;
        write!(f, "query stage {stage} {} ({description}): {tasks_done} of {tasks} tasks, {rows} rows", self.state.name())?;
        match (self.task_rows, self.task_ms) {
            (Some(rows), Some(ms)) => write!(f, "; per task (min/median/max): {rows} rows, {ms} ms"),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_shows_one_skewed_task() {
        let summarize = |values: &[u64]| TaskMetricSummary::from_values(values.to_vec()).map(|summary| summary.to_string());
        assert_eq!(summarize(&[]), None);
        assert_eq!(summarize(&[900, 1]).as_deref(), Some("1/1/900"));
        assert_eq!(summarize(&[5, 900, 1]).as_deref(), Some("1/5/900"));
    }

    #[test]
    fn a_stopped_query_has_no_unfinished_tasks() {
        let stage = |state, tasks_done| QueryStageProgress { state, tasks: 6, tasks_done, ..QueryStageProgress::default() };
        let stages = vec![stage(StageState::Done, 6), stage(StageState::Running, 2), stage(StageState::Waiting, 0)];
        let mut snapshot = QueryProgressSnapshot { stages, ..QueryProgressSnapshot::default() };
        assert_eq!(snapshot.unfinished_tasks(), 4);
        snapshot.stop();
        assert_eq!(snapshot.unfinished_tasks(), 0);
        assert_eq!(snapshot.stages.iter().map(|stage| stage.state.name()).collect::<Vec<_>>(), ["done", "stopped", "stopped"]);
    }

    #[test]
    fn a_loss_is_unrelated_once_all_its_tasks_have_succeeded() {
        let mut losses = WorkerLosses::default();
        losses.add([(1, 0), (1, 1)]);
        losses.add([(1, 0)]);
        losses.add([]);
        losses.clear((1, 1));
        assert_eq!((losses.count((1, 0)), losses.most_of_one_partition(), losses.count_unrelated()), (2, 2, 1));
        losses.clear((1, 0));
        assert_eq!((losses.most_of_one_partition(), losses.count_unrelated()), (0, 3));
    }
}

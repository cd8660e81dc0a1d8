//! What can be seen of a query from outside: its stages, their tasks, and how evenly rows and time fall on those. It decides
//! nothing.

pub(crate) mod graph;
mod words;

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub(crate) use graph::stages;

/// A window on one query, through all its starts; cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Sight(Arc<Mutex<Seen>>);

/// A query at one moment.
#[derive(Debug, Clone, Default)]
pub struct Seen {
    /// There is no worker to plan it for.
    pub waits_for_worker: bool,
    /// Stages of its latest start, each after those that it reads.
    pub stages: Vec<StageView>,
}

/// One stage.
#[derive(Debug, Clone, Default)]
pub struct StageView {
    /// Its number, from 1.
    pub stage: u32,
    /// What it does, for people.
    pub does: String,
    /// Where it stands.
    pub state: StageState,
    /// Its tasks; 0 while it waits.
    pub tasks: u32,
    /// Tasks that are done.
    pub tasks_done: u32,
    /// The member that has it, for each task that runs.
    pub running: Vec<String>,
    /// Rows that finished tasks gave.
    pub rows: u64,
    /// Time of the finished tasks together.
    pub busy_ms: u64,
    /// Rows of a finished task.
    pub task_rows: Option<Spread>,
    /// Time of a task; one that runs counts once it has outlasted all finished ones.
    pub task_ms: Option<Spread>,
}

/// Where a stage stands.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum StageState {
    /// Earlier stages are not done.
    #[default]
    Waiting,
    /// Its tasks can be worked on.
    Running,
    /// All its tasks are done.
    Done,
    /// The query ended before it did.
    Stopped,
}

/// How a figure falls on the tasks of a stage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Spread {
    /// The least.
    pub min: u64,
    /// The middle one; of two the lower, so that one heavy task of two shows.
    pub median: u64,
    /// The most.
    pub max: u64,
}

impl Sight {
    /// The query as it was last looked at, a fifth of a second ago at most.
    pub fn seen(&self) -> Seen {
        self.lock().clone()
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Seen> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Seen {
    /// Tasks that can be worked on and are not done.
    pub fn open_tasks(&self) -> u64 {
        let running = self.stages.iter().filter(|stage| stage.state == StageState::Running);
        running.map(|stage| u64::from(stage.tasks.saturating_sub(stage.tasks_done))).sum()
    }

    /// Its one task has written so many rows as shards. The engine counts only those that are exchanged.
    pub(crate) fn written_alone(&mut self, rows: u64) {
        if let [stage] = &mut self.stages[..] {
            (stage.rows, stage.task_rows) = (rows, Spread::of(vec![rows]));
        }
    }

    /// Nothing of it runs any more.
    pub(crate) fn stop(&mut self) {
        for stage in self.stages.iter_mut().filter(|stage| stage.state != StageState::Done) {
            stage.state = StageState::Stopped;
            stage.running.clear();
        }
    }
}

impl StageState {
    /// Its name for people and programs.
    pub fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Done => "done",
            Self::Stopped => "stopped",
        }
    }
}

impl Spread {
    fn of(mut values: Vec<u64>) -> Option<Self> {
        values.sort_unstable();
        Some(Self { min: *values.first()?, median: values[(values.len() - 1) / 2], max: *values.last()? })
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.min, self.median, self.max)
    }
}

/// As a line of a log.
impl fmt::Display for StageView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { stage, does, tasks, tasks_done, rows, .. } = self;
        write!(f, "query stage {stage} {} ({does}): {tasks_done} of {tasks} tasks, {rows} rows", self.state.name())?;
        match (self.task_rows, self.task_ms) {
            (Some(rows), Some(ms)) => write!(f, "; min/median/max of a task {rows} rows, {ms} ms"),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_heavy_task_shows() {
        let of = |values: &[u64]| Spread::of(values.to_vec()).map(|spread| spread.to_string());
        assert_eq!(of(&[]), None);
        assert_eq!(of(&[900, 1]).as_deref(), Some("1/1/900"));
        assert_eq!(of(&[5, 900, 1]).as_deref(), Some("1/5/900"));
    }

    #[test]
    fn a_query_that_is_stopped_wants_no_workers() {
        let stage = |state, tasks_done| StageView { state, tasks: 6, tasks_done, ..StageView::default() };
        let stages = vec![stage(StageState::Done, 6), stage(StageState::Running, 2), stage(StageState::Waiting, 0)];
        let mut seen = Seen { stages, ..Seen::default() };
        assert_eq!(seen.open_tasks(), 4);
        seen.stop();
        assert_eq!(seen.open_tasks(), 0);
        assert_eq!(seen.stages.iter().map(|stage| stage.state.name()).collect::<Vec<_>>(), ["done", "stopped", "stopped"]);
    }
}

//! The progress of a running stage, and the schedule on which it is checkpointed.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use sheaf_learn_core::algorithm::ProgressMetric;

/// The progress of a stage: the next step, the reports of earlier steps, and the latest serialized state.
#[derive(Debug, Clone, Default)]
pub struct StagePosition {
    /// The number of the next step.
    pub step: u64,
    /// The reports of the completed steps.
    pub reports: Vec<Vec<ProgressMetric>>,
    /// The number of reports before `step`. A step loop adds its reports before the position advances.
    pub earlier_reports: usize,
    /// The latest serialized state, which is often from an earlier step.
    pub snapshot: Option<StageSnapshot>,
}

impl StagePosition {
    /// Records a completed step and its report, if any.
    pub fn advance(&mut self, step: u64, report: &[ProgressMetric]) {
        self.step = step;
        if !report.is_empty() {
            self.reports.push(report.to_vec());
        }
        self.earlier_reports = self.reports.len();
    }

    /// Records the serialized state before the next step.
    pub fn take_snapshot(&mut self, state: Vec<u8>) {
        let reports = self.reports[..self.earlier_reports].to_vec();
        self.snapshot = Some(StageSnapshot { step: self.step, state: Arc::new(state), reports });
    }
}

/// Everything needed to resume a stage at one step.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct StageSnapshot {
    /// The number of the next step.
    pub step: u64,
    /// The serialized state before that step.
    pub state: Arc<Vec<u8>>,
    /// The reports of the earlier steps.
    pub reports: Vec<Vec<ProgressMetric>>,
}

/// Decides when the next checkpoint is due.
///
/// The stage thread polls it after every step and serializes its state only when a checkpoint is due. The
/// `CheckpointWriter` reports when the write has finished. At most one checkpoint is in flight.
#[derive(Debug)]
pub struct CheckpointSchedule {
    interval: Duration,
    state: Mutex<ScheduleState>,
}

impl CheckpointSchedule {
    /// Creates a schedule whose first interval starts now.
    pub fn new(interval: Duration) -> Self {
        let now = Instant::now();
        Self { interval, state: Mutex::new(ScheduleState { last_saved: now, last_step: now, is_writing: false }) }
    }

    /// Returns whether to checkpoint after the step that just ended.
    ///
    /// A checkpoint is due if another step of the same length would make the unsaved work exceed the interval. After
    /// returning `true`, it returns `false` until [`Self::mark_written`] is called.
    pub fn claim_if_due(&self) -> bool {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let step_duration = state.last_step.elapsed();
        state.last_step = Instant::now();
        let due = !state.is_writing && state.last_saved.elapsed() + step_duration >= self.interval;
        state.is_writing |= due;
        due
    }

    /// Records that the checkpoint write has finished, successfully or not.
    pub(crate) fn mark_written(&self) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        (state.last_saved, state.is_writing) = (Instant::now(), false);
    }
}

#[derive(Debug)]
struct ScheduleState {
    /// The time at which the last checkpoint write finished.
    last_saved: Instant,
    /// The time at which the last step ended.
    last_step: Instant,
    is_writing: bool,
}

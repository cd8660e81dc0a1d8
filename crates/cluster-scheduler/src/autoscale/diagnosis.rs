//! Launch diagnostics: when the provider is asked for a machine's status and log, and which launch explains a problem.
//!
//! Terminating a pod deletes its log, so a failed machine is diagnosed first. EC2 publishes the console output only minutes
//! after an instance has stopped, so an empty log is asked for again.

use super::launch::LaunchState;
use super::{AutoscaleCommand, AutoscalerStateMachine};
use crate::id::Millis;

/// The number of starting machines that are watched. A hundred stuck machines have the same reason.
const MAX_WATCHED_LAUNCHES: usize = 3;

/// The bounds of the time between two diagnoses of one machine, in milliseconds.
const MIN_INTERVAL_MS: u64 = 5_000;
const MAX_INTERVAL_MS: u64 = 30_000;

/// The longest time by which a diagnosis delays a termination.
const DIAGNOSIS_TIMEOUT: Millis = Millis(15_000);

/// The time after a failure for which a missing log is asked for.
const LATE_LOG_PERIOD: Millis = Millis(300_000);

/// The least time after which a starting machine counts as stuck, although the provider has no reason.
const MIN_STUCK_TIME: Millis = Millis(30_000);

/// The progress of the diagnosis of one launch.
#[derive(Debug, Default)]
pub(super) struct DiagnosisProgress {
    /// When the machine failed or was lost.
    pub failed: Option<Millis>,
    requested: Option<Millis>,
    is_pending: bool,
    is_stuck: bool,
}

impl DiagnosisProgress {
    /// Returns whether the termination and the report of a failed machine must wait.
    pub fn is_awaited(&self, now: Millis) -> bool {
        self.failed.is_some_and(|time| now.since(time) < DIAGNOSIS_TIMEOUT) && (self.is_pending || self.requested < self.failed)
    }
}

impl AutoscalerStateMachine {
    /// Records the answer to [`AutoscaleCommand::Diagnose`]. An empty text does not replace what is known of a failure.
    pub fn record_diagnosis(&mut self, id: &str, status: String, log_tail: String, now: Millis) {
        let Some(launch) = self.launches.get_mut(id) else { return };
        launch.diagnosis.is_pending = false;
        let record = &mut launch.record;
        let is_starting = record.state == LaunchState::Starting;
        if !is_starting && launch.diagnosis.failed.is_none() {
            return;
        }

        let is_late = now.since(record.requested) >= Millis(3 * self.policy.boot_time.0).max(MIN_STUCK_TIME);
        launch.diagnosis.is_stuck = !status.is_empty() || (is_late && !log_tail.is_empty());
        // After the termination, the provider's reason would be the termination itself.
        if is_starting || (!status.is_empty() && launch.last_terminated.is_none()) {
            record.provider_status = status;
        }
        if !log_tail.is_empty() && (!is_starting || launch.diagnosis.is_stuck) {
            record.log_tail = log_tail;
        }
    }

    pub(super) fn find_stuck_launch(&self) -> Option<&String> {
        let mut stuck = self.launches.iter().filter(|(_, launch)| launch.diagnosis.is_stuck);
        stuck.find_map(|(id, launch)| (launch.record.state == LaunchState::Starting).then_some(id))
    }

    pub(super) fn request_diagnoses(&mut self, now: Millis) -> Vec<AutoscaleCommand> {
        let interval = Millis((self.policy.boot_time.0 / 4).clamp(MIN_INTERVAL_MS, MAX_INTERVAL_MS));
        let mut watched = 0;
        let mut commands = Vec::new();
        for (id, launch) in &mut self.launches {
            let Some(created) = launch.record.created else { continue };
            let progress = &mut launch.diagnosis;
            let is_periodic = if launch.record.state == LaunchState::Starting {
                watched += 1;
                watched <= MAX_WATCHED_LAUNCHES
            } else {
                let is_recent = progress.failed.is_some_and(|time| now.since(time) < LATE_LOG_PERIOD);
                let is_last_failure = self.backoff.failure.as_ref().is_some_and(|(failed, _)| failed == id);
                is_recent && is_last_failure && launch.record.log_tail.is_empty()
            };
            let is_due = is_periodic && now.since(progress.requested.unwrap_or(created)) >= interval;
            if !progress.is_pending && (is_due || progress.requested < progress.failed) {
                progress.is_pending = true;
                progress.requested = Some(now);
                commands.push(AutoscaleCommand::Diagnose(id.clone()));
            }
        }
        commands
    }

    /// Returns the launches that have failed and been diagnosed since the last call.
    pub(super) fn take_failures(&mut self, now: Millis) -> Vec<String> {
        let mut failures = Vec::new();
        for (id, launch) in &mut self.launches {
            if launch.record.has_failed && !launch.is_failure_reported && !launch.diagnosis.is_awaited(now) {
                launch.is_failure_reported = true;
                failures.push(id.clone());
            }
        }
        failures
    }
}

//! Exponential backoff after failed launches and crash loops.
//!
//! As with Kubernetes' `CrashLoopBackOff`, a worker that merely starts does not end a crash loop. It must stay up.

use super::launch::{LaunchRecord, LaunchState};
use crate::id::Millis;

/// The time from joining within which the loss of a worker counts as a crash.
pub(super) const HEALTHY_PERIOD: Millis = Millis(60_000);

/// The number of successive crashes from which only one new worker runs at a time.
const CRASH_LOOP_LENGTH: u32 = 3;

/// The bounds of the pause after a failed launch, in milliseconds.
const MIN_BACKOFF_MS: u64 = 1_000;
const MAX_BACKOFF_MS: u64 = 300_000;

/// The time after a pause at which a failure is forgotten, if nothing is starting.
const FAILURE_RETENTION: Millis = Millis(600_000);

#[derive(Debug, Default)]
pub(super) struct LaunchBackoff {
    /// The launch ID and the description of the last failure.
    pub failure: Option<(String, String)>,
    pause: Millis,
    until: Millis,
    /// Whether a machine has failed to join since the last one joined. Such failures cost money, so only one machine
    /// starts at a time.
    pub is_probing: bool,
    /// The number of crashes whose worker was launched after the previous crash.
    crashes: u32,
    last_crash: Millis,
}

impl LaunchBackoff {
    pub fn record_failure(&mut self, id: &str, problem: &str, now: Millis) {
        self.failure = Some((id.to_owned(), problem.to_owned()));
        // Launches that fail together count once.
        if now >= self.until {
            self.pause = Millis((self.pause.0 * 2).clamp(MIN_BACKOFF_MS, MAX_BACKOFF_MS));
            self.until = now.plus(self.pause);
        }
    }

    pub fn record_crash(&mut self, id: &str, record: &LaunchRecord, now: Millis) {
        if record.requested < self.last_crash {
            return;
        }
        self.crashes += 1;
        self.last_crash = now;
        let problem = match self.crashes {
            1 => record.end_reason.clone(),
            count => format!("{} ({count} times in a row)", record.end_reason),
        };
        self.record_failure(id, &problem, now);
    }

    pub fn record_creation(&mut self, now: Millis) {
        if !self.is_probing && self.crashes == 0 && now >= self.until {
            *self = Self::default();
        }
    }

    pub fn record_join(&mut self) {
        self.is_probing = false;
        if self.crashes == 0 {
            *self = Self::default();
        }
    }

    /// Records that a worker has stayed up for the healthy period, or for as long as it was needed.
    pub fn record_health(&mut self, record: &LaunchRecord) {
        if self.crashes > 0 && record.requested >= self.last_crash {
            *self = Self::default();
        }
    }

    pub fn expire(&mut self, now: Millis) {
        if now.since(self.until) >= FAILURE_RETENTION {
            *self = Self::default();
        }
    }

    /// Returns the number of machines that may be launched now, given the existing launches.
    pub fn count_allowed<'a>(&self, mut records: impl Iterator<Item = &'a LaunchRecord>, now: Millis) -> usize {
        if now < self.until {
            0
        } else if self.crashes >= CRASH_LOOP_LENGTH {
            usize::from(!records.any(|record| record.state <= LaunchState::Running && record.requested >= self.last_crash))
        } else if self.is_probing {
            usize::from(!records.any(|record| record.state == LaunchState::Starting))
        } else {
            usize::MAX
        }
    }
}

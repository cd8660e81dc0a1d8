//! Launch records: the replicated life cycle of each machine that the autoscaler has requested.
//!
//! ```text
//! Starting ─ joins ─▶ Running ─ not needed ─▶ Draining ─ has left ─▶ Terminating ─ no longer listed ─▶ Ended
//!     └─ fails ──────────┴─ is lost ──────────────────────────────────────▲
//! ```

use serde::{Deserialize, Serialize};

use super::demand::WorkerSize;
use crate::id::Millis;

/// The state of a launch. All but `Ended` count toward the maximum number of workers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LaunchState {
    /// The machine may exist, and its worker has not joined.
    #[default]
    Starting,
    /// The worker has joined.
    Running,
    /// The worker is finishing its work.
    Draining,
    /// The provider is asked to remove the machine.
    Terminating,
    /// The machine is gone.
    Ended,
}

impl LaunchState {
    /// Returns the name that clients see.
    pub fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Draining => "draining",
            Self::Terminating => "terminating",
            Self::Ended => "ended",
        }
    }
}

/// One request for a machine with one worker.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LaunchRecord {
    /// The state.
    pub state: LaunchState,
    /// Why it was requested.
    pub reason: String,
    /// Why it is being stopped or has ended, or empty.
    pub end_reason: String,
    /// The provider's description of the machine, or empty.
    pub machine: String,
    /// The price, if the provider has reported one.
    pub price_per_hour: Option<f64>,
    /// The resources of the worker, once it has joined.
    pub size: Option<WorkerSize>,
    /// When it was requested.
    pub requested: Millis,
    /// When the machine was first known to exist.
    pub created: Option<Millis>,
    /// When the worker first joined.
    pub joined: Option<Millis>,
    /// When the machine was known to be gone.
    pub ended: Option<Millis>,
    /// Whether it was refused, or its worker did not join or stopped soon afterwards.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_failed: bool,
    /// The provider's reason why the machine is stuck or has stopped, or empty.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub provider_status: String,
    /// The last lines of the output of a machine that is stuck, has failed or was lost.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub log_tail: String,
}

impl LaunchRecord {
    /// Moves to a later state. The first reason for stopping is kept.
    pub(super) fn stop(&mut self, state: LaunchState, reason: &str) {
        self.state = state;
        if self.end_reason.is_empty() {
            reason.clone_into(&mut self.end_reason);
        }
    }
}

/// The provider's answer to a launch.
#[derive(Debug, Clone, PartialEq)]
pub enum LaunchOutcome {
    /// The machine exists.
    Created {
        /// Its description.
        machine: String,
        /// Its price, if the provider knows it.
        price_per_hour: Option<f64>,
    },
    /// No machine was created, for this reason.
    Refused(String),
    /// The call failed with this error, but may have created a machine.
    Unknown(String),
}

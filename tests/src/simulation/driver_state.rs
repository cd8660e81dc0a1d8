//! The state of a simulated [job driver](super::driver).

use std::collections::BTreeMap;

use sheaf_cluster_scheduler::{JobOutcome, StageId};

use super::job::JobSpec;
use super::problem::SimStageSpec;
use super::stage_state::ResumePoint;

/// The names of the phases, in order.
pub(super) const PHASES: [&str; 5] = ["plan", "prepare", "profile", "train", "publish"];

/// The operation that a driver is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DriverState {
    /// Committing `JobStarted` to the log.
    Starting,
    /// Reading the job specification and the checkpoint from the store.
    Loading,
    /// Reading the result of a phase that an earlier leader finished.
    Replaying,
    /// Committing `PhaseEntered` to the log.
    Entering,
    /// Writing the stage specification to the store.
    Staging,
    /// Running the stage.
    InStage,
    /// Committing `CommitDecided` to the log.
    Deciding,
    /// Waiting to be stopped, because the log has rejected the commit decision.
    AwaitingStop,
    /// Recording the model version that the job is about to create.
    Claiming(usize),
    /// Creating that model version.
    Publishing(usize),
    /// Writing the phase's result to the store.
    Storing,
    /// Committing `PhaseFinished` to the log.
    Finishing,
}

/// The state of one running job.
#[derive(Debug)]
pub(super) struct SimDriver {
    pub id: u64,
    pub spec: JobSpec,
    pub state: DriverState,
    pub phase: u32,
    pub journal: BTreeMap<u32, String>,
    pub checkpoint: Option<(u32, ResumePoint)>,
    /// The hash of the current phase's result document.
    pub document: String,
    pub stage: Option<StageId>,
    /// The results of the profile and train phases.
    pub results: Vec<String>,
    /// Whether a commit decision may be in the log. Stop commands are then deferred.
    pub is_committing: bool,
    pub deferred_stop: Option<JobOutcome>,
}

impl SimDriver {
    pub fn stage_spec(&self) -> Option<SimStageSpec> {
        let number = self.spec.problem;
        match PHASES.get(self.phase as usize).copied() {
            Some("prepare") if self.spec.writes => Some(SimStageSpec::Write(number)),
            Some("prepare") => Some(SimStageSpec::Count(number)),
            Some("profile") => Some(SimStageSpec::Profile(number)),
            Some("train") => Some(SimStageSpec::Train(number)),
            _ => None,
        }
    }

    /// Records the result of the current phase and advances to the next one.
    pub fn finish_phase(&mut self, document: String) {
        if matches!(PHASES.get(self.phase as usize), Some(&"profile" | &"train")) {
            self.results.push(document);
        }
        self.phase += 1;
    }
}

//! Durability invariant: a submission or a cancellation that was acknowledged to a client is committed, and no later
//! leader loses it.

use std::collections::BTreeSet;

use sheaf_cluster_scheduler::{JobId, ReplicatedState};

use super::{ReferenceModel, SimInvariant, SimObservation};

#[derive(Default)]
pub(super) struct AcknowledgedWritesSurvive {
    jobs: BTreeSet<JobId>,
    cancellations: BTreeSet<JobId>,
}

impl AcknowledgedWritesSurvive {
    fn check(&self, durable: &ReplicatedState) -> Result<(), String> {
        if let Some(job) = self.jobs.iter().find(|job| !durable.jobs.contains_key(*job)) {
            return Err(format!("{job} was acknowledged but is not in the log"));
        }
        // Canceling a job that has already ended succeeds and changes nothing.
        let is_lost = |job: &&JobId| !durable.jobs.get(*job).is_some_and(|record| record.cancel_requested || record.has_ended());
        match self.cancellations.iter().find(is_lost) {
            Some(job) => Err(format!("the cancellation of {job} was acknowledged but is not in the log")),
            None => Ok(()),
        }
    }
}

impl SimInvariant for AcknowledgedWritesSurvive {
    fn name(&self) -> &'static str {
        "acknowledged"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, reference: &ReferenceModel) -> Result<(), String> {
        match observation {
            SimObservation::Acknowledged { job, .. } => {
                self.jobs.insert((*job).clone());
                self.check(&reference.committed)
            }
            SimObservation::CancelAcknowledged { job } => {
                self.cancellations.insert((*job).clone());
                self.check(&reference.committed)
            }
            SimObservation::Applied { durable, .. } => self.check(durable),
            SimObservation::NotFound { job: Some(job) } if self.jobs.contains(*job) => {
                Err(format!("{job} was acknowledged, but its client was later told that it does not exist"))
            }
            _ => Ok(()),
        }
    }
}

//! Durability invariant: a job that was acknowledged to a client is never lost.

use std::collections::BTreeSet;

use sheaf_cluster::{JobId, ReplicatedState};

use super::{ReferenceModel, SimInvariant, SimObservation};

#[derive(Default)]
pub(super) struct AcknowledgedJobsSurvive {
    jobs: BTreeSet<JobId>,
}

impl AcknowledgedJobsSurvive {
    fn check(&self, durable: &ReplicatedState) -> Result<(), String> {
        match self.jobs.iter().find(|job| !durable.jobs.contains_key(*job)) {
            Some(job) => Err(format!("{job} was acknowledged but is not in the log")),
            None => Ok(()),
        }
    }
}

impl SimInvariant for AcknowledgedJobsSurvive {
    fn name(&self) -> &'static str {
        "acknowledged"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, _: &ReferenceModel) -> Result<(), String> {
        match observation {
            SimObservation::Acknowledged { job, .. } => {
                self.jobs.insert((*job).clone());
                Ok(())
            }
            SimObservation::Applied { durable, .. } | SimObservation::Recovered { durable } => self.check(durable),
            SimObservation::NotFound { job: Some(job) } if self.jobs.contains(*job) => {
                Err(format!("{job} was acknowledged, but its client was later told that it does not exist"))
            }
            _ => Ok(()),
        }
    }
}

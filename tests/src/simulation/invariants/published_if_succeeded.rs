//! Invariant: the model registry agrees with the log. A job that succeeds has published a model. A job that fails or is
//! canceled publishes none, not even later through a deposed leader.

use sheaf_cluster_scheduler::{ClusterLogEntry, JobOutcome};

use super::{ReferenceModel, SimInvariant, SimObservation};

pub(super) struct PublishedIfSucceeded;

impl SimInvariant for PublishedIfSucceeded {
    fn name(&self) -> &'static str {
        "published if succeeded"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, reference: &ReferenceModel) -> Result<(), String> {
        match observation {
            SimObservation::Published { job } => match reference.committed.jobs.get(*job) {
                Some(record) if record.has_ended() => Err(format!("{job} published a model in the state {:?}", record.state)),
                _ => Ok(()),
            },
            SimObservation::Applied { entry: ClusterLogEntry::JobEnded { job, outcome, .. }, .. } => {
                match (matches!(outcome, JobOutcome::Succeeded { .. }), reference.published.contains(job)) {
                    (true, false) => Err(format!("{job} succeeded without publishing its model")),
                    (false, true) => Err(format!("{job} published its model, but ended with {outcome:?}")),
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }
}

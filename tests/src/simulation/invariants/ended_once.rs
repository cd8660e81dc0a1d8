//! Invariant: a job ends exactly once. Clients never see two different outcomes, or an outcome that is not durable in
//! the log.

use std::collections::BTreeMap;

use sheaf_cluster_scheduler::{ClusterLogEntry, JobId, JobOutcome, JobState, LogEntryReply, ReplicatedState};

use super::{ReferenceModel, SimInvariant, SimObservation};

#[derive(Default)]
pub(super) struct EndedOnce {
    logged: BTreeMap<JobId, JobOutcome>,
    reported: BTreeMap<JobId, JobOutcome>,
}

impl EndedOnce {
    fn check_outcomes_unchanged(&self, durable: &ReplicatedState) -> Result<(), String> {
        for (job, outcome) in self.logged.iter().chain(&self.reported) {
            let current = durable.jobs.get(job).map(|record| &record.state);
            if current != Some(&JobState::Ended(outcome.clone())) {
                return Err(format!("{job} had ended with {outcome:?} but is now {current:?}"));
            }
        }
        Ok(())
    }

    fn check_reported_state(&mut self, job: &JobId, state: &JobState) -> Result<(), String> {
        // A read may overlap with the end of the job. The invariant `fresh reads` checks that it is not stale.
        let JobState::Ended(outcome) = state else { return Ok(()) };
        if self.logged.get(job) != Some(outcome) {
            return Err(format!("{job} was reported as ended with {outcome:?}, but the log has {:?}", self.logged.get(job)));
        }
        match self.reported.insert(job.clone(), outcome.clone()) {
            Some(earlier) if earlier != *outcome => {
                Err(format!("{job} was reported as ended with both {earlier:?} and {outcome:?}"))
            }
            _ => Ok(()),
        }
    }
}

impl SimInvariant for EndedOnce {
    fn name(&self) -> &'static str {
        "ended once"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, _: &ReferenceModel) -> Result<(), String> {
        match observation {
            SimObservation::Applied { entry: ClusterLogEntry::JobEnded { job, outcome, .. }, reply, durable } => {
                if let LogEntryReply::Rejected(reason) = reply {
                    return Err(format!("{job} was ended twice: {reason}"));
                }
                self.logged.entry(job.clone()).or_insert_with(|| outcome.clone());
                self.check_outcomes_unchanged(durable)
            }
            SimObservation::StateReported { job, state } => self.check_reported_state(job, state),
            _ => Ok(()),
        }
    }
}

//! Invariant: every job outcome is justified.
//!
//! A job may only fail or be canceled for one of these reasons:
//!
//! * It has a poison shard, which the error names. Poison in one job never fails another.
//! * A shard used up its attempts through failures, as on full disks. Unrelated worker losses are no reason.
//! * Its deadline passed.
//! * Its client canceled it.

use sheaf_cluster_scheduler::{ClusterLogEntry, FailKind, JobId, JobOutcome, Millis, SchedulingOptions};

use super::super::job::JobSpec;
use super::{ReferenceModel, SimInvariant, SimObservation};

#[derive(Default)]
pub(super) struct JustifiedOutcomes {
    now: Millis,
}

impl JustifiedOutcomes {
    fn check_outcome(
        &self,
        job: &JobId,
        outcome: &JobOutcome,
        deadline: Option<Millis>,
        reference: &ReferenceModel,
    ) -> Result<(), String> {
        let Some(spec) = reference.spec(job) else { return Err(format!("{job} ended but was never submitted")) };
        match outcome {
            JobOutcome::Succeeded { .. } if spec.poison.is_some() => Err(format!("{job} has a poison shard but succeeded")),
            JobOutcome::Succeeded { .. } => Ok(()),
            JobOutcome::Cancelled if reference.was_cancelled(job) => Ok(()),
            JobOutcome::Cancelled => Err(format!("{job} was canceled without a request")),
            JobOutcome::Failed { kind: FailKind::Deadline, .. } => match deadline {
                Some(deadline) if deadline <= self.now => Ok(()),
                _ => Err(format!("{job} failed with the deadline {deadline:?}, which had not passed at {}", self.now)),
            },
            JobOutcome::Failed { kind: FailKind::Data, message, .. } => check_shard_failure(job, spec, message, reference),
            JobOutcome::Failed { kind, message, .. } => Err(format!("{job} failed ({kind:?}): {message}")),
        }
    }
}

fn check_shard_failure(job: &JobId, spec: &JobSpec, message: &str, reference: &ReferenceModel) -> Result<(), String> {
    if let Some(poison) = spec.poison
        && message.contains(&format!("shard {} of stage {job}/", poison.shard))
    {
        return Ok(());
    }
    let max_attempts = SchedulingOptions::default().max_attempts;
    let is_exhausted = |((stage, shard), count): (&(sheaf_cluster_scheduler::StageId, u32), &u32)| {
        stage.job == *job && *count >= max_attempts && message.contains(&format!("shard {shard} of stage {stage} "))
    };
    match reference.failures.iter().any(is_exhausted) {
        true => Ok(()),
        false => Err(format!("{job} failed because of a shard that did not fail {max_attempts} times: {message}")),
    }
}

impl SimInvariant for JustifiedOutcomes {
    fn name(&self) -> &'static str {
        "outcomes"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, reference: &ReferenceModel) -> Result<(), String> {
        match observation {
            SimObservation::Event { now, .. } => {
                // Clocks may differ and jump back, so compare deadlines with the latest time that any leader has shown.
                self.now = self.now.max(*now);
                Ok(())
            }
            // Workers keep leaving a deposed leader, which may blame a shard for that. Its proposal is never committed.
            SimObservation::Proposed {
                entry: ClusterLogEntry::JobEnded { outcome: JobOutcome::Failed { kind: FailKind::Data, .. }, .. },
            } => Ok(()),
            SimObservation::Proposed { entry: ClusterLogEntry::JobEnded { job, outcome, .. } }
            | SimObservation::Applied {
                entry: ClusterLogEntry::JobEnded { job, outcome: outcome @ JobOutcome::Failed { kind: FailKind::Data, .. }, .. },
                ..
            } => {
                let deadline = reference.committed.jobs.get(job).and_then(|record| record.deadline);
                self.check_outcome(job, outcome, deadline, reference)
            }
            _ => Ok(()),
        }
    }
}

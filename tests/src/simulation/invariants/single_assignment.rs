//! Invariant: each shard of a step is assigned to one worker, and an accepted shard is never assigned again.
//!
//! The only exception is speculative execution, which may assign a shard to a second, idle worker on a tick.

use sheaf_cluster_scheduler::{SchedulerCommand, SchedulerEvent};

use super::{ReferenceModel, SimInvariant, SimObservation};

pub(super) struct SingleAssignment;

impl SimInvariant for SingleAssignment {
    fn name(&self) -> &'static str {
        "single assignment"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, reference: &ReferenceModel) -> Result<(), String> {
        let SimObservation::Command { event, command: SchedulerCommand::Compute { worker, stage, step, ranges, .. } } =
            observation
        else {
            return Ok(());
        };
        let Some(current) = reference.leases().step(stage, *step) else { return Err(format!("{stage} is not at step {step}")) };
        let is_member = reference.leases().stages.get(stage).is_some_and(|open| open.members.contains(worker));
        if current.complete || !is_member {
            return Err(format!(
                "invalid assignment of {stage} step {step} to worker {worker} (step complete: {}, stage open on the \
                 worker: {is_member})",
                current.complete
            ));
        }
        // Speculative execution only happens on a tick, and only uses workers that have finished their shards of the
        // step.
        let is_speculative = **event == SchedulerEvent::Tick && !current.has_unfinished_shards(*worker);
        for shard in ranges.iter().cloned().flatten() {
            let Some(owners) = current.owners.get(shard as usize) else { return Err(format!("{stage} has no shard {shard}")) };
            if current.counts[shard as usize] > 0 {
                return Err(format!(
                    "shard {shard} of {stage} step {step} was already accepted but is assigned to worker {worker}"
                ));
            }
            if let Some((owner, token)) = owners.first()
                && !(is_speculative && owners.len() == 1)
            {
                return Err(format!(
                    "shard {shard} of {stage} step {step} is assigned to worker {worker} while {owner} holds it with \
                     token {token}"
                ));
            }
        }
        Ok(())
    }
}

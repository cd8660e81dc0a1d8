//! Fencing invariant: a block with a stale token is never accepted.
//!
//! The sender of an accepted block must still hold the lease on its shards, with the same token, in the current term
//! and step.

use sheaf_cluster_scheduler::{SchedulerCommand, SchedulerEvent};

use super::{ReferenceModel, SimInvariant, SimObservation};

pub(super) struct StaleTokens;

impl SimInvariant for StaleTokens {
    fn name(&self) -> &'static str {
        "stale tokens"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, reference: &ReferenceModel) -> Result<(), String> {
        let SimObservation::Command { event, command: SchedulerCommand::Accept { stage, step, block } } = observation else {
            return Ok(());
        };
        let SchedulerEvent::BlockArrived { worker, stage: sent_stage, step: sent_step, token, block: sent, .. } = event else {
            return Err(format!("{block:?} of {stage} was accepted in response to {event:?}"));
        };
        if (sent_stage, sent_step, sent) != (stage, step, block) {
            return Err(format!(
                "{sent:?} of {sent_stage} step {sent_step} arrived, but {block:?} of {stage} step {step} was accepted"
            ));
        }
        if token.term != reference.leases().term {
            return Err(format!("{block:?} of {stage} was accepted with token {token} in term {}", reference.leases().term));
        }
        let Some(current) = reference.leases().step(stage, *step) else { return Err(format!("{stage} is not at step {step}")) };
        let is_not_leased = |shard: &u32| !current.owners[*shard as usize].contains(&(*worker, *token));
        match block.range(current.counts.len() as u32).find(is_not_leased) {
            Some(shard) => Err(format!(
                "shard {shard} of {stage} was accepted from worker {worker}, which has no lease on it with token {token}"
            )),
            None => Ok(()),
        }
    }
}

//! Invariant: each shard of a step is assigned to one worker, and an accepted shard is never assigned again.
//!
//! The only exception is speculative execution, which may assign a shard to a second, idle worker on a tick.

use sheaf_cluster::{Command, Event};

use super::{Book, Fact, Invariant};

pub(super) struct OneOrder;

impl Invariant for OneOrder {
    fn name(&self) -> &'static str {
        "single assignment"
    }

    fn see(&mut self, fact: &Fact<'_>, book: &Book) -> Result<(), String> {
        let Fact::Command { event, command: Command::Compute { worker, stage, step, ranges, .. } } = fact else { return Ok(()) };
        let Some(now) = book.ledger.step(stage, *step) else { return Err(format!("{stage} is not at step {step}")) };
        let knows = book.ledger.stages.get(stage).is_some_and(|open| open.members.contains(worker));
        if now.complete || !knows {
            return Err(format!("invalid assignment of {stage} step {step} to worker {worker} (step complete: {}, stage open on the worker: {knows})", now.complete));
        }
        // Speculative execution only happens on a tick, and only uses workers that have finished their shards of the
        // step.
        let speculates = **event == Event::Tick && !now.owes(*worker);
        for shard in ranges.iter().cloned().flatten() {
            let Some(owners) = now.owners.get(shard as usize) else { return Err(format!("{stage} has no shard {shard}")) };
            if now.counts[shard as usize] > 0 {
                return Err(format!("shard {shard} of {stage} step {step} was already accepted but is assigned to worker {worker}"));
            }
            if let Some((owner, token)) = owners.first()
                && !(speculates && owners.len() == 1)
            {
                return Err(format!(
                    "shard {shard} of {stage} step {step} is assigned to worker {worker} while {owner} holds it with token {token}"
                ));
            }
        }
        Ok(())
    }
}

//! Fencing invariant: a block with a stale token is never accepted.
//!
//! The sender of an accepted block must still hold the lease on its shards, with the same token, in the current term
//! and step.

use sheaf_cluster::{Command, Event};

use super::{Book, Fact, Invariant};

pub(super) struct StaleTokens;

impl Invariant for StaleTokens {
    fn name(&self) -> &'static str {
        "stale tokens"
    }

    fn see(&mut self, fact: &Fact<'_>, book: &Book) -> Result<(), String> {
        let Fact::Command { event, command: Command::Accept { stage, step, block } } = fact else { return Ok(()) };
        let Event::BlockArrived { worker, stage: of, step: at, token, block: sent, .. } = event else {
            return Err(format!("{block:?} of {stage} was accepted in response to {event:?}"));
        };
        if (of, at, sent) != (stage, step, block) {
            return Err(format!("{sent:?} of {of} step {at} arrived, but {block:?} of {stage} step {step} was accepted"));
        }
        if token.term != book.ledger.term {
            return Err(format!("{block:?} of {stage} was accepted with token {token} in term {}", book.ledger.term));
        }
        let Some(now) = book.ledger.step(stage, *step) else { return Err(format!("{stage} is not at step {step}")) };
        let foreign = |shard: &u32| !now.owners[*shard as usize].contains(&(*worker, *token));
        match block.range(now.counts.len() as u32).find(foreign) {
            Some(shard) => {
                Err(format!("shard {shard} of {stage} was accepted from worker {worker}, which has no lease on it with token {token}"))
            }
            None => Ok(()),
        }
    }
}

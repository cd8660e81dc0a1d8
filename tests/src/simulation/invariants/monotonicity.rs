//! Monotonicity invariant: the log's clock and term never decrease, every leader has a term of its own, and a leader's
//! fencing tokens never decrease.

use std::collections::BTreeMap;

use sheaf_cluster_scheduler::{ClusterLogEntry, FencingToken, Millis, ReplicatedState, SchedulerCommand, Term};

use super::{ReferenceModel, SimInvariant, SimObservation};

#[derive(Default)]
pub(super) struct Monotonicity {
    clock: Millis,
    term: Term,
    /// The latest token of each leader.
    tokens: BTreeMap<Term, FencingToken>,
}

impl Monotonicity {
    fn check_durable_state(&mut self, durable: &ReplicatedState) -> Result<(), String> {
        if durable.clock < self.clock || durable.term < self.term {
            let (term, clock) = (durable.term, durable.clock);
            return Err(format!("the log went back from term {} at {} to term {term} at {clock}", self.term, self.clock));
        }
        (self.clock, self.term) = (durable.clock, durable.term);
        Ok(())
    }

    fn check_token(&mut self, token: FencingToken, term: Term) -> Result<(), String> {
        let previous = self.tokens.insert(term, token).unwrap_or_default();
        if token.term != term || token < previous {
            return Err(format!("invalid token {token} in term {term}; the previous token was {previous}"));
        }
        Ok(())
    }
}

impl SimInvariant for Monotonicity {
    fn name(&self) -> &'static str {
        "monotonicity"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, reference: &ReferenceModel) -> Result<(), String> {
        match observation {
            SimObservation::Applied { entry, durable, .. } => {
                let before = self.term;
                self.check_durable_state(durable)?;
                if matches!(entry, ClusterLogEntry::LeaderStarted { .. }) && durable.term <= before {
                    return Err(format!("a leader started but the term stayed at {before}"));
                }
                Ok(())
            }
            // A suspended leader may start to serve only after its successor has, so terms need not start in order.
            SimObservation::BecameLeader { term } => match self.tokens.insert(*term, FencingToken::default()) {
                Some(_) => Err(format!("two leaders have the term {term}")),
                None => Ok(()),
            },
            // Only `OpenStage` is checked. `Compute` may reuse an earlier shard layout, together with its older token.
            SimObservation::Command { command: SchedulerCommand::OpenStage { token, .. }, .. } => {
                self.check_token(*token, reference.leases().term)
            }
            _ => Ok(()),
        }
    }
}

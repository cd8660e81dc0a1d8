//! Monotonicity invariant: the log's clock and term never decrease, every new leader has a higher term, and a leader's
//! fencing tokens never decrease.

use sheaf_cluster::{ClusterLogEntry, FencingToken, Millis, ReplicatedState, SchedulerCommand, Term};

use super::{ReferenceModel, SimInvariant, SimObservation};

#[derive(Default)]
pub(super) struct Monotonicity {
    clock: Millis,
    term: Term,
    leader_term: Term,
    token: FencingToken,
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

    fn check_token(&mut self, token: FencingToken) -> Result<(), String> {
        if token.term != self.leader_term || token < self.token {
            return Err(format!("invalid token {token} in term {}; the previous token was {}", self.leader_term, self.token));
        }
        self.token = token;
        Ok(())
    }
}

impl SimInvariant for Monotonicity {
    fn name(&self) -> &'static str {
        "monotonicity"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, _: &ReferenceModel) -> Result<(), String> {
        match observation {
            SimObservation::Applied { entry, durable, .. } => {
                let before = self.term;
                self.check_durable_state(durable)?;
                if matches!(entry, ClusterLogEntry::LeaderStarted { .. }) && durable.term <= before {
                    return Err(format!("a leader started but the term stayed at {before}"));
                }
                Ok(())
            }
            SimObservation::Recovered { durable } => self.check_durable_state(durable),
            SimObservation::BecameLeader { term } => {
                if *term <= self.leader_term {
                    return Err(format!("a leader with term {term} followed one with term {}", self.leader_term));
                }
                (self.leader_term, self.token) = (*term, FencingToken { term: *term, ..FencingToken::default() });
                Ok(())
            }
            // Only `OpenStage` is checked. `Compute` may reuse an earlier shard layout, together with its older token.
            SimObservation::Command { command: SchedulerCommand::OpenStage { token, .. }, .. } => self.check_token(*token),
            _ => Ok(()),
        }
    }
}

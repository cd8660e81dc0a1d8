//! Raft's safety properties: a term has at most one leader, and all members apply the same entry at each position.
//!
//! They check the simulation's model of Raft, on which the other invariants rely. They say nothing about `openraft`.

use std::collections::BTreeSet;

use super::{ReferenceModel, SimInvariant, SimObservation};

#[derive(Default)]
pub(super) struct OneLog {
    elected_terms: BTreeSet<u64>,
    /// The Raft term of each committed entry. A term and a position identify an entry.
    entry_terms: Vec<u64>,
}

impl SimInvariant for OneLog {
    fn name(&self) -> &'static str {
        "one log"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, _: &ReferenceModel) -> Result<(), String> {
        match observation {
            SimObservation::Elected { raft_term } => match self.elected_terms.insert(*raft_term) {
                true => Ok(()),
                false => Err(format!("two leaders were elected in Raft term {raft_term}")),
            },
            SimObservation::Committed { position, raft_term } => match self.entry_terms.get(*position) {
                Some(earlier) if earlier == raft_term => Ok(()),
                Some(earlier) => Err(format!("entry {position} was committed from both Raft terms {earlier} and {raft_term}")),
                None => {
                    self.entry_terms.push(*raft_term);
                    Ok(())
                }
            },
            _ => Ok(()),
        }
    }
}

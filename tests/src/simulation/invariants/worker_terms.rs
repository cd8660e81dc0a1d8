//! Fencing invariant for workers: a process that has served one leader never serves an earlier one.

use std::collections::BTreeMap;

use sheaf_cluster_scheduler::Term;

use super::{ReferenceModel, SimInvariant, SimObservation};

#[derive(Default)]
pub(super) struct WorkerTerms {
    /// The latest term that each worker process has served, by machine and incarnation.
    terms: BTreeMap<(usize, u32), Term>,
}

impl SimInvariant for WorkerTerms {
    fn name(&self) -> &'static str {
        "worker terms"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, _: &ReferenceModel) -> Result<(), String> {
        let SimObservation::LeaderAdmitted { machine, incarnation, term } = observation else { return Ok(()) };
        match self.terms.insert((*machine, *incarnation), *term) {
            Some(earlier) if earlier > *term => {
                Err(format!("the worker on machine {machine} serves term {term} after it has served term {earlier}"))
            }
            _ => Ok(()),
        }
    }
}

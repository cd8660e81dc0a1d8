//! Linearizability of reads: a client's request sees every entry that was committed before the request arrived.

use super::{ReferenceModel, SimInvariant, SimObservation};

pub(super) struct FreshReads;

impl SimInvariant for FreshReads {
    fn name(&self) -> &'static str {
        "fresh reads"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, _: &ReferenceModel) -> Result<(), String> {
        match observation {
            SimObservation::StateRead { applied, committed_before } if applied < committed_before => {
                Err(format!("a client was answered from {applied} entries, although {committed_before} were committed"))
            }
            _ => Ok(()),
        }
    }
}

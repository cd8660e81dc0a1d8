//! Liveness invariant: within a time limit after the chaos period, every job ends and its client learns the outcome.

use super::{ReferenceModel, SimInvariant, SimObservation};

pub(super) struct EventualProgress;

impl SimInvariant for EventualProgress {
    fn name(&self) -> &'static str {
        "progress"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, _: &ReferenceModel) -> Result<(), String> {
        match observation {
            SimObservation::RunEnded { unfinished } if !unfinished.is_empty() => {
                Err(format!("still unfinished at the end of the recovery period: {}", unfinished.join("; ")))
            }
            _ => Ok(()),
        }
    }
}

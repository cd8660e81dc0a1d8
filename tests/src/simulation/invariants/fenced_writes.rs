//! Lease invariant: a leader begins no write to the store once a later leader has been elected.
//!
//! A write whose lease check began before that election may still arrive after it. The invariants `intact files`,
//! `published once` and `published if succeeded` require that such a write does no harm.

use super::super::trace_format::format_write;
use super::{ReferenceModel, SimInvariant, SimObservation};

pub(super) struct FencedWrites;

impl SimInvariant for FencedWrites {
    fn name(&self) -> &'static str {
        "fenced writes"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, _: &ReferenceModel) -> Result<(), String> {
        match observation {
            SimObservation::WriteAllowed { write, epoch, was_deposed: true } => {
                Err(format!("the leader of epoch {epoch} began a write after it was deposed: {}", format_write(write)))
            }
            _ => Ok(()),
        }
    }
}

//! Invariant: a job publishes one model version, however many leaders work on it, in turn or at the same time.

use super::{ReferenceModel, SimInvariant, SimObservation};

pub(super) struct PublishedOnce;

impl SimInvariant for PublishedOnce {
    fn name(&self) -> &'static str {
        "published once"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, reference: &ReferenceModel) -> Result<(), String> {
        match observation {
            SimObservation::Published { job } if reference.published.contains(*job) => {
                Err(format!("{job} published a version after it had already published one"))
            }
            _ => Ok(()),
        }
    }
}

//! Invariant: a job publishes one model version, however often the coordinator restarts.

use super::{ReferenceModel, SimInvariant, SimObservation};

pub(super) struct PublishedOnce;

impl SimInvariant for PublishedOnce {
    fn name(&self) -> &'static str {
        "published once"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, _: &ReferenceModel) -> Result<(), String> {
        let SimObservation::Published { versions } = observation else { return Ok(()) };
        let twice = versions.iter().enumerate().find(|(version, job)| versions[..*version].contains(job));
        twice
            .map_or(Ok(()), |(version, job)| Err(format!("{job} published version {version} after it had already published one")))
    }
}

//! Idempotency invariant: any number of submissions with the same key create one job.

use std::collections::{BTreeMap, BTreeSet};

use sheaf_cluster_scheduler::{ClusterLogEntry, JobId};

use super::{ReferenceModel, SimInvariant, SimObservation};

#[derive(Default)]
pub(super) struct OneJobPerKey {
    jobs: BTreeMap<String, JobId>,
}

impl SimInvariant for OneJobPerKey {
    fn name(&self) -> &'static str {
        "one job per key"
    }

    fn observe(&mut self, observation: &SimObservation<'_>, _: &ReferenceModel) -> Result<(), String> {
        match observation {
            SimObservation::Acknowledged { job, key: Some(key) } => {
                let first = self.jobs.entry((*key).to_owned()).or_insert_with(|| (*job).clone());
                if first == *job { Ok(()) } else { Err(format!("the key {key} created both {first} and {job}")) }
            }
            SimObservation::Applied { entry: ClusterLogEntry::JobSubmitted { .. }, durable, .. } => {
                let mut keys = BTreeSet::new();
                match durable.jobs.iter().find(|(_, record)| record.key.as_ref().is_some_and(|key| !keys.insert(key))) {
                    Some((job, record)) => Err(format!("{job} is a second job with the key {:?}", record.key)),
                    None => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }
}

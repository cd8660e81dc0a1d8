//! Store health: probes whether the stores answer, and records the outages that jobs wait for.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sheaf_cluster_scheduler::id::JobId;
use sheaf_data_storage::documents::join;
use sheaf_data_storage::stores::StoreRegistry;

/// The time between two probes of a store.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(3);

/// The time after which a store that has only failed or stayed silent counts as unavailable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);

/// Asks for an object under `location`, and returns a description of the outage if there is one. A refusal is not an
/// outage, because waiting does not help.
pub async fn probe_store(stores: &StoreRegistry, location: &str) -> Option<String> {
    match tokio::time::timeout(PROBE_TIMEOUT, stores.size(&join(location, "created-once"))).await {
        Ok(result) => {
            result.err().filter(|error| error.is_retryable()).map(|error| format!("{location} does not answer: {error}"))
        }
        Err(_) => Some(format!("{location} does not answer within {} s", PROBE_TIMEOUT.as_secs())),
    }
}

/// The current outages. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct StoreHealth(Arc<Mutex<Outages>>);

#[derive(Debug, Default)]
struct Outages {
    /// The outage of the coordinator's own store.
    own_store: Option<String>,
    /// The outages of the stores that running jobs use.
    by_job: BTreeMap<JobId, String>,
}

impl StoreHealth {
    fn lock(&self) -> MutexGuard<'_, Outages> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the outage of the coordinator's own store.
    pub fn find_outage(&self) -> Option<String> {
        self.lock().own_store.clone()
    }

    /// Records the state of the coordinator's own store, and returns whether it has changed.
    pub fn set_outage(&self, outage: Option<String>) -> bool {
        outage.is_some() != std::mem::replace(&mut self.lock().own_store, outage).is_some()
    }

    /// Records the state of a job's stores, and returns whether it has changed.
    pub fn set_job_outage(&self, job: &JobId, outage: Option<String>) -> bool {
        let previous = match &outage {
            Some(outage) => self.lock().by_job.insert(job.clone(), outage.clone()),
            None => self.lock().by_job.remove(job),
        };
        previous.is_some() != outage.is_some()
    }

    /// Returns the reason why a job waits, if a store is the reason.
    pub fn describe_wait(&self, job: &JobId) -> Option<String> {
        let outages = self.lock();
        outages.by_job.get(job).or(outages.own_store.as_ref()).map(|outage| format!("waits for the store: {outage}"))
    }
}

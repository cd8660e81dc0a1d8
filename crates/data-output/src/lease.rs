//! Staging leases, which tell other writers whether a job that cannot be resumed still needs its staged files.
//!
//! A lease names the job's process. On the same machine, that decides. Elsewhere, the job counts as dead once it has not
//! renewed the lease for [`EXPIRY`]. A job that can be resumed has no lease, so no other writer removes its files.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::process_identity::ProcessIdentity;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_data_storage::timestamp::now_ns;
use sheaf_errors::{ExecutionError, record_format};
use tokio::task::AbortHandle;

use crate::staging::write_json;
use crate::target::OutputTarget;

/// The directory of the leases in an output that is not replaced as a whole. Each is named after its job.
pub(crate) const LEASES: &str = "_temporary/leases";

const RENEWAL_INTERVAL: Duration = Duration::from_secs(600);

/// It is long, because clocks differ and laptops sleep, while staged files only take space.
const EXPIRY: Duration = Duration::from_secs(86_400);

/// The content of a lease.
#[derive(Serialize, Deserialize)]
pub(crate) struct LeaseRecord {
    pub(crate) job: String,
    pub(crate) first_job: Option<String>,
    process: Option<ProcessIdentity>,
}

/// Renews a lease until it is dropped.
#[derive(Debug)]
pub(crate) struct LeaseRenewal(AbortHandle);

impl Drop for LeaseRenewal {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Writes this process's lease to `file`.
pub(crate) async fn acquire(stores: &StoreRegistry, target: &OutputTarget, file: String) -> Result<LeaseRenewal, ExecutionError> {
    let record =
        LeaseRecord { job: target.token.clone(), first_job: target.first_job.clone(), process: ProcessIdentity::current() };
    write_json(stores, &file, &record).await?;

    let stores = stores.clone();
    let task = tokio::spawn(async move {
        loop {
            tokio::time::sleep(RENEWAL_INTERVAL).await;
            if let Err(error) = write_json(&stores, &file, &record).await {
                tracing::info!(file, %error, "a staging lease could not be renewed; trying again later");
            }
        }
    });
    Ok(LeaseRenewal(task.abort_handle()))
}

/// Returns the lease in `file` if there is one and its job is dead.
pub(crate) async fn read_if_dead(stores: &StoreRegistry, file: &str) -> Result<Option<LeaseRecord>, ExecutionError> {
    let record: LeaseRecord = match stores.get(file).await {
        Ok(bytes) if !bytes.is_empty() => record_format::decode(file, &bytes)?,
        Ok(_) | Err(DataError::NotFound { .. }) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    let is_expired = |renewed_ms: i64| now_ns() / 1_000_000 - renewed_ms > EXPIRY.as_millis() as i64;
    let is_dead = match record.process.as_ref().and_then(ProcessIdentity::has_ended) {
        Some(has_ended) => has_ended,
        None => stores.modified_ms(file).await?.is_some_and(is_expired),
    };
    Ok(is_dead.then_some(record))
}

//! Version pinning: resolves the version of each Delta or Iceberg table once, when a job is accepted.
//!
//! The accepted job has the versions, so every phase, a new leader and a retry read the same rows while the tables change.

use std::collections::BTreeMap;

use sheaf_data_formats::table::versions::VersionResolver;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::Job;
use sheaf_job_spec::table_versions::PREDICT_TABLES;

/// Pins the tables of a job that are not pinned yet. The models that its SQL calls must be pinned.
pub async fn pin_table_versions(stores: &StoreRegistry, job: &mut Job) -> Result<(), ExecutionError> {
    let mut resolver = VersionResolver::default();
    let mut versions = BTreeMap::new();
    for (key, table) in job.list_tables_to_pin()? {
        let job_path = if key.starts_with(PREDICT_TABLES) { key.clone() } else { format!("tables.{key}") };
        if let Some(version) = Box::pin(resolver.resolve(stores, &table, &job_path)).await? {
            versions.insert(key, version);
        }
    }
    job.set_table_versions(&versions);
    Ok(())
}

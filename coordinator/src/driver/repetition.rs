//! Repetition after a conflict: a job that only writes computes its rows again from the table's latest version.
//!
//! That version is journaled as the result of the phase whose commit has failed, so a new leader takes the same path. Each
//! repetition has its own phases, directories and file names.

use sheaf_data_features::plan::write_scope::WritingJob;
use sheaf_data_formats::table::versions::VersionResolver;
use sheaf_data_output::OutputTarget;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::Job;
use sheaf_table_spec::TableSpec;
use sheaf_table_spec::table_version::TableVersion;

use super::JobDriver;

/// The number of times that a job starts again.
pub(super) const MAX_REPETITIONS: u32 = 5;

/// The state of a job's repetitions.
#[derive(Debug, Default)]
pub(super) struct Repetition {
    /// The number of conflicts so far.
    pub(super) number: u32,
    /// Whether another may follow.
    pub(super) is_allowed: bool,
    /// The version from which the job must start again.
    pub(super) newer_version: Option<TableVersion>,
}

/// Returns the version from which a job starts again after an error of its commit, if it does.
pub(super) async fn find_newer_version(
    driver: &JobDriver,
    target: &OutputTarget,
    error: &ExecutionError,
) -> Result<Option<TableVersion>, ExecutionError> {
    let Some(read) = target.scope.read.as_ref().filter(|_| error.is_conflict && driver.repetition.is_allowed) else {
        return Ok(None);
    };
    let stores = driver.context.execution.stores.without_read_cache();
    let latest = VersionResolver::default().resolve(&stores, &TableSpec::from_path("output", &target.location), "").await?;
    // The statement was not meant for a table that has replaced its own.
    Ok(latest.filter(|latest| latest.table_id == read.table_id))
}

/// Makes a job read this version of the table that it writes.
pub(super) fn pin_output_table(driver: &JobDriver, job: &mut Job, version: &TableVersion) {
    let writer = WritingJob { job, stores: &driver.context.execution.stores, now_ns: driver.now_ns };
    let tables = writer.list_tables_at(job.write.prepared.as_deref().unwrap_or_default());
    let names: Vec<String> = tables.into_iter().map(|table| table.name.clone()).collect();
    for table in
        job.tables.iter_mut().filter(|table| names.contains(&table.name) && table.version.is_none() && table.as_of.is_none())
    {
        table.pinned = Some(version.clone());
    }
}

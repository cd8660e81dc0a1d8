//! Commit receipts, which leave a directory as Spark does: with data files, `_SUCCESS`, and no other content.
//!
//! Polars rejects a directory that has a JSON file beside its data, but skips empty files. Once a commit is complete, its
//! marker is therefore replaced by the empty file `.sheaf-runs/RUN`, which tells a retry that the run has committed. The
//! receipt is written first, so one of the two always exists.

use sheaf_data_storage::error::DataError;
use sheaf_data_storage::json_store::join;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::ExecutionError;

use crate::lock::with_lock;
use crate::marker::{OutputMarker, is_marker, marker_name};
use crate::staging::{PLAN_FILE, TEMPORARY, read_json};
use crate::target::{OutputTarget, is_hidden, with_outcome};

/// The directory of the receipts.
pub(crate) const RECEIPTS: &str = ".sheaf-runs";
/// The empty file for which the schedulers of Spark jobs wait.
pub(crate) const SUCCESS_FILE: &str = "_SUCCESS";
/// The empty file that tells PySpark's output from the tables of release 0.4.0, which have no mark.
pub const FILES_MARKER: &str = ".sheaf-files-v1";
/// The number of replaced runs that get a receipt too. Each costs a synced write in every overwrite.
const MAX_REPLACED_RECEIPTS: usize = 16;

/// Returns whether a relative path is a receipt or a marker of an output in a subdirectory.
pub(crate) fn is_nested_record(path: &str) -> bool {
    let Some((parent, file)) = path.rsplit_once('/') else { return false };
    match parent.rsplit_once('/') {
        Some((output, RECEIPTS)) => !is_hidden(output),
        _ => !is_hidden(parent) && (is_marker(file) || file == SUCCESS_FILE || file == FILES_MARKER),
    }
}

pub(crate) async fn has_receipt(stores: &StoreRegistry, location: &str, target: &OutputTarget) -> Result<bool, DataError> {
    let receipt = join(location, &format!("{RECEIPTS}/{}", target.run()));
    Ok(target.options.spark.is_some() && stores.size(&receipt).await?.is_some())
}

impl OutputTarget {
    /// Completes a committed output that follows Spark's conventions, and does nothing for another. It can be repeated.
    pub async fn write_receipts(&self, stores: &StoreRegistry, attempt: u64) -> Result<(), ExecutionError> {
        let Some(spark) = &self.options.spark else { return Ok(()) };
        let location = self.canonical_location(stores)?;
        let work = || self.replace_marker(stores, &location, spark.is_no_table);
        let result = with_lock(stores, &location, (self, attempt), work).await.flatten();
        result.map_err(|error| with_outcome(error, "all rows are committed, but _SUCCESS may be missing"))
    }

    async fn replace_marker(&self, stores: &StoreRegistry, location: &str, is_no_table: bool) -> Result<(), ExecutionError> {
        let marker_file = join(location, &marker_name(self));
        let marker: Option<OutputMarker> = read_json(stores, &marker_file).await?;
        // Otherwise this has been done, or another run has replaced the output.
        let Some(marker) = marker.filter(|marker| marker.token == self.run()) else { return Ok(()) };

        let runs = marker.replaced_runs.iter().rev().take(MAX_REPLACED_RECEIPTS).chain([&marker.token]);
        let mut names: Vec<String> = runs.map(|run| format!("{RECEIPTS}/{run}")).collect();
        names.extend(is_no_table.then(|| FILES_MARKER.to_owned()));
        names.push(SUCCESS_FILE.to_owned());
        for name in names {
            let file = join(location, &name);
            stores.put_atomic(&file, Default::default()).await?;
        }

        // Without its marker, a commit whose plan could not be removed would be rolled back.
        let temporary = join(location, TEMPORARY);
        let staged = stores.list(&temporary).await?;
        if !staged.iter().any(|file| file.ends_with(PLAN_FILE)) {
            stores.delete(&marker_file).await?;
        }
        Ok(())
    }
}

//! Checkpoints of the Delta log. With them, opening a table reads a bounded number of log files however long its history is.

use std::num::NonZero;
use std::sync::Arc;

use delta_kernel::actions::Protocol;
use delta_kernel::table_configuration::TableConfiguration;
use delta_kernel::table_features::{Operation, TableFeature};
use delta_kernel::{KernelResult, Snapshot, SnapshotRef};

use super::engine::KernelEngine;
use super::features::VALUE_FEATURES;
use super::flatten_error;
use super::transactions::list_dropped;

/// Commits between two checkpoints if the table does not set `delta.checkpointInterval`. Spark has the same default.
const DEFAULT_INTERVAL: u64 = 10;

/// Returns whether the commit that follows a snapshot should get a checkpoint.
pub(super) fn is_due_after(snapshot: &Snapshot) -> bool {
    let interval = snapshot.table_properties().checkpoint_interval.map_or(DEFAULT_INTERVAL, NonZero::get);
    (snapshot.version() + 1).saturating_sub(snapshot.log_segment().checkpoint_version.unwrap_or(0)) >= interval
}

/// Writes a checkpoint of a snapshot, and updates `_last_checkpoint`. This function blocks.
pub(super) fn write(snapshot: SnapshotRef, engine: &KernelEngine) -> KernelResult<()> {
    let engine = KernelEngine { hidden_transactions: Arc::new(list_dropped(&snapshot, engine)?), ..engine.clone() };
    without_unused_features(snapshot).and_then(|snapshot| snapshot.checkpoint(&engine, None)).map(drop).map_err(flatten_error)
}

/// Returns a copy of the snapshot whose protocol the Delta kernel supports for writing.
///
/// The kernel rejects writer versions 3 to 6 because they allow constraints, which do not affect a checkpoint. It copies
/// the actions of a checkpoint from the log, so the checkpoint still contains the table's real protocol.
fn without_unused_features(snapshot: SnapshotRef) -> delta_kernel::Result<SnapshotRef> {
    let table = snapshot.table_configuration();
    if table.ensure_operation_supported(Operation::Write).is_ok() {
        return Ok(snapshot);
    }
    let mut reader_features = table.protocol().reader_features().unwrap_or_default().to_vec();
    // Legacy protocol versions imply column mapping without listing it.
    if table.is_feature_supported(&TableFeature::ColumnMapping) && !reader_features.contains(&TableFeature::ColumnMapping) {
        reader_features.push(TableFeature::ColumnMapping);
    }
    let mut writer_features = table.protocol().writer_features().unwrap_or_default().to_vec();
    writer_features
        .retain(|feature| !VALUE_FEATURES.contains(&feature.to_string().as_str()) && !reader_features.contains(feature));
    writer_features.extend(reader_features.iter().cloned());
    // Reader version 3 and writer version 7 are the versions that list their features explicitly.
    let protocol = Protocol::try_new(3, 7, Some(reader_features), Some(writer_features))?;
    let table = TableConfiguration::try_new(table.metadata().clone(), protocol, table.table_root().clone(), table.version())?;
    Ok(Arc::new(Snapshot::new(snapshot.log_segment().clone(), table)?))
}

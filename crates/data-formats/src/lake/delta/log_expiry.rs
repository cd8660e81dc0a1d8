//! Expiry of the Delta log, as in the protocol's "Metadata Cleanup".
//!
//! Only a table that sets `delta.logRetentionDuration` loses log files. It keeps the version that was current at the start of that
//! period, and so everything from that version's checkpoint on.

use delta_kernel::Snapshot;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::{ObjectEntry, StoreRegistry};

use super::properties::find_log_retention;
use super::snapshot_access::{require_table, with_version};

/// The most by which the store's time of a commit is assumed to precede the time in its actions.
const CLOCK_MARGIN_MS: i64 = 60_000;

/// Returns the oldest version that must stay readable, unless all must. `entries` are the table's files, sorted by name.
/// The commits from `needed_ms` on stay in any case.
pub(super) fn find_oldest_retained(snapshot: &Snapshot, entries: &[ObjectEntry], now_ms: i64, needed_ms: i64) -> Option<u64> {
    let cutoff_ms = now_ms
        .checked_sub(i64::try_from(find_log_retention(snapshot)?.as_millis()).ok()?)?
        .min(needed_ms.saturating_sub(CLOCK_MARGIN_MS));
    let parse_commit = |entry: &ObjectEntry| -> Option<(u64, i64)> {
        Some((entry.name.strip_prefix("_delta_log/")?.strip_suffix(".json")?.parse().ok()?, entry.modified_ms))
    };
    let (version, _) = entries.iter().filter_map(parse_commit).take_while(|(_, time_ms)| *time_ms <= cutoff_ms).last()?;
    is_retained(entries, version).then_some(version)
}

/// Returns whether the log among `entries` has a checkpoint or version 0, and all commits from there to `version`.
pub(super) fn is_retained(entries: &[ObjectEntry], version: u64) -> bool {
    let has = |prefix: String| {
        entries.get(entries.partition_point(|entry| entry.name < prefix)).is_some_and(|entry| entry.name.starts_with(&prefix))
    };
    for version in (0..=version).rev() {
        if has(format!("_delta_log/{version:020}.checkpoint.")) {
            return true;
        } else if !has(format!("_delta_log/{version:020}.json")) {
            return false;
        }
    }
    true
}

/// Returns the version from which on the log is needed to read `version`. Loading it proves that its checkpoint is complete.
pub(super) async fn find_log_start(stores: &StoreRegistry, root: &str, version: u64) -> Result<u64, DataError> {
    with_version(stores, root, Some(version), |table, _| Ok(require_table(table)?.log_segment().checkpoint_version.unwrap_or(0)))
        .await
}

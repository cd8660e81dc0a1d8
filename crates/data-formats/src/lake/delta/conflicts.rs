//! Conflict detection for a transaction that has read its table: optimistic concurrency control, as in the Delta protocol.
//!
//! Every version after the one that was read is checked on its own. A conflict is therefore final, and a deposed leader
//! cannot commit files that its successor has discarded. Reads are tracked by partition.

use std::collections::BTreeSet;

use delta_kernel::Snapshot;
use futures::{FutureExt as _, StreamExt as _};
use serde::Deserialize;
use serde::de::IgnoredAny;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::JobError;

use super::layout::{DeltaLayout, PartitionValues};
use super::log_listing::CONCURRENT_READS;
use super::url_to_location;
use crate::lake::write_scope::{TableRead, WriteScope, parse_partitions};

/// One line of a commit.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct LogAction {
    add: Option<FileAction>,
    pub(super) remove: Option<FileAction>,
    meta_data: Option<IgnoredAny>,
    protocol: Option<IgnoredAny>,
    /// The protocol allows any content.
    pub(super) commit_info: Option<serde_json::Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct FileAction {
    pub(super) path: String,
    pub(super) deletion_timestamp: Option<i64>,
    pub(super) deletion_vector: Option<serde_json::Value>,
    data_change: bool,
    /// A `remove` action may omit them.
    partition_values: Option<PartitionValues>,
}

/// Returns the location of a version's commit.
pub(super) fn locate_commit(table_dir: &str, version: u64) -> String {
    format!("{}/_delta_log/{version:020}.json", table_dir.trim_end_matches('/'))
}

pub(super) async fn read_commit(stores: &StoreRegistry, table_dir: &str, version: u64) -> Result<Vec<LogAction>, DataError> {
    let location = locate_commit(table_dir, version);
    let content = stores.get(&location).await?;
    let actions: Result<Vec<LogAction>, _> = serde_json::Deserializer::from_slice(&content).into_iter().collect();
    actions.map_err(|error| DataError::input(location, format!("not a Delta commit: {error}")))
}

pub(super) fn conflict_error(cause: &str) -> JobError {
    JobError::at("", format!("conflict with another writer: {cause}, so the job must be submitted again"))
}

/// Fails if a version up to that of `current` invalidates what a transaction has read.
pub(super) async fn check(
    stores: &StoreRegistry,
    table_dir: &str,
    current: &Snapshot,
    scope: &WriteScope,
) -> Result<(), DataError> {
    let Some(read) = &scope.read else { return Ok(()) };
    if current.table_configuration().metadata().id() != read.table_id || current.version() < read.version {
        return Err(conflict_error("the table was replaced").into());
    }
    // The kernel does not parse the spelling that other writers use.
    let isolation = current.table_configuration().metadata().configuration().get("delta.isolationLevel");
    let ignores_blind_appends = isolation.is_some_and(|level| level.eq_ignore_ascii_case("WriteSerializable"));

    let read_version = |version: u64| read_commit(stores, table_dir, version).map(move |actions| (version, actions));
    let mut commits = futures::stream::iter(read.version + 1..=current.version()).map(read_version).buffered(CONCURRENT_READS);
    while let Some((version, actions)) = commits.next().await {
        let conflict = |change: &str| DataError::from(conflict_error(&format!("version {version} {change}")));
        let actions = match actions {
            Err(DataError::NotFound { .. }) => return Err(conflict("has expired from the log while this job ran")),
            other => other?,
        };
        if actions.iter().any(|action| action.meta_data.is_some() || action.protocol.is_some()) {
            return Err(conflict("changed the table's metadata or protocol"));
        }
        if let Some(rewrite) = &scope.rewrite
            && !list_removed(current, &actions)?.is_disjoint(&rewrite.removed)
        {
            return Err(conflict("removed a file that this job rewrites"));
        }

        let is_blind_append = actions.iter().flat_map(|action| &action.commit_info).any(|info| info["isBlindAppend"] == true);
        let is_harmless = scope.is_compaction() || (is_blind_append && ignores_blind_appends);
        if !is_harmless && changes_read_rows(current, read, &actions).await? {
            return Err(conflict("changed rows in a partition that this job read"));
        }
    }
    Ok(())
}

fn list_removed(table: &Snapshot, actions: &[LogAction]) -> Result<BTreeSet<String>, DataError> {
    let locate = |file: &FileAction| {
        url_to_location(&table.table_root().join(&file.path).map_err(|error| DataError::input(&file.path, error.to_string()))?)
    };
    actions.iter().flat_map(|action| &action.remove).map(locate).collect()
}

async fn changes_read_rows(table: &Snapshot, read: &TableRead, actions: &[LogAction]) -> Result<bool, JobError> {
    let layout = DeltaLayout::from_snapshot(table);
    let mut partitions = Vec::new();
    for file in actions.iter().flat_map(|action| action.add.iter().chain(&action.remove)).filter(|file| file.data_change) {
        match &file.partition_values {
            Some(values) if !values.is_empty() => partitions.push(layout.order_partition_values(values)),
            _ => return Ok(true),
        }
    }
    let Some(filter) = &read.partitions else { return Ok(!partitions.is_empty()) };
    let values = parse_partitions(&layout.partition_schema()?, &partitions)?;
    Ok(!filter.select(values).await?.is_empty())
}

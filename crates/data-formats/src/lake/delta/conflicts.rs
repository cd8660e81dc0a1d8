//! Conflict detection for a transaction that has read its table: optimistic concurrency control, as in the Delta protocol.
//!
//! Every version after the one that was read is checked on its own. A conflict is therefore final, and a deposed leader
//! cannot commit files that its successor has discarded. A version conflicts if the transaction could not have skipped one
//! of the files that it adds or removes, by their partition values and statistics.

use std::collections::{BTreeSet, HashMap};

use delta_kernel::Snapshot;
use futures::{FutureExt as _, StreamExt as _};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_sql_spec::table_change::ChangeOperation;
use url::Url;

use super::actions::{LogAction, read_commit};
use super::log::DeltaDataFile;
use super::log_listing::CONCURRENT_READS;
use super::snapshot_access::list_files;
use super::url_to_location;
use super::versions::describe_snapshot;
use crate::lake::key_ranges::exclude_files;
use crate::lake::write_scope::{TableRead, WriteScope, conflict_error};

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
    let ignores_blind_appends = isolation.is_some_and(|level| level.eq_ignore_ascii_case("WriteSerializable"))
        && scope.rewrite.as_ref().is_none_or(|rewrite| rewrite.operation != ChangeOperation::AddConstraint);

    let mut known_files = KnownFiles { stores, table_dir, unread_version: Some(read.version), by_url: HashMap::new() };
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
        if scope.is_compaction() {
            continue;
        }

        let files = known_files.list_changed(current.table_root(), &actions).await?;
        let is_blind_append = actions.iter().flat_map(|action| &action.commit_info).any(|info| info["isBlindAppend"] == true);
        if !(is_blind_append && ignores_blind_appends) && may_have_read(current, table_dir, read, files).await? {
            return Err(conflict("changed rows that this job may have read"));
        }
    }
    Ok(())
}

fn list_removed(table: &Snapshot, actions: &[LogAction]) -> Result<BTreeSet<String>, DataError> {
    let removed = actions.iter().flat_map(|action| &action.remove);
    removed.map(|file| url_to_location(&file.to_data_file(table.table_root())?.url)).collect()
}

/// The files that the table has had since the transaction read it. A `remove` action need not describe its file.
struct KnownFiles<'a> {
    stores: &'a StoreRegistry,
    table_dir: &'a str,
    /// The version that the transaction read, until its files are needed.
    unread_version: Option<u64>,
    by_url: HashMap<Url, DeltaDataFile>,
}

impl KnownFiles<'_> {
    /// Returns the files whose rows a commit adds or removes. It must get all commits, in order.
    async fn list_changed(&mut self, table: &Url, actions: &[LogAction]) -> Result<Vec<DeltaDataFile>, DataError> {
        let mut changed = Vec::new();
        for action in actions.iter().flat_map(|action| &action.remove).filter(|action| action.data_change) {
            if let Some(version) = self.unread_version.take() {
                let files = list_files(self.stores, self.table_dir, version).await?;
                self.by_url.extend(files.into_iter().map(|file| (file.url.clone(), file)));
            }
            // Removing a file that is not in the table changes no row.
            changed.extend(self.by_url.get(&action.to_data_file(table)?.url).cloned());
        }
        for action in actions.iter().flat_map(|action| &action.add) {
            let file = action.to_data_file(table)?;
            changed.extend(action.data_change.then(|| file.clone()));
            self.by_url.insert(file.url.clone(), file);
        }
        Ok(changed)
    }
}

/// Returns whether any of the files may have a row that the transaction depends on.
async fn may_have_read(
    table: &Snapshot,
    table_dir: &str,
    read: &TableRead,
    files: Vec<DeltaDataFile>,
) -> Result<bool, DataError> {
    let Some(filter) = read.filter.as_ref().filter(|_| !files.is_empty()) else { return Ok(!files.is_empty()) };
    let snapshot = describe_snapshot(table, table_dir, files)?;
    let excluded = exclude_files(&snapshot, &read.keys).map_err(|error| DataError::internal(table_dir, error))?;
    let selected = filter.select_files(&snapshot).await;
    Ok(selected.into_iter().any(|index| !excluded.contains(&(index as usize))))
}

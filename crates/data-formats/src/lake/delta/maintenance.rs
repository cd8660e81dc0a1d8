//! Commits that write no data file: changes of table properties, `RESTORE`, and the start of `VACUUM`.
//!
//! Each is derived from the table's latest version at every attempt, and has the transaction of its run, so it happens once.

use std::collections::{BTreeMap, HashSet};

use delta_kernel::table_features::TableFeature;
use delta_kernel::{KernelError, KernelResult, Snapshot, SnapshotRef};
use futures::{StreamExt as _, TryStreamExt as _};
use serde_json::{Value, json};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::JobError;
use sheaf_table_spec::AppTransaction;
use sheaf_table_spec::table_version::{VersionSelector, unavailable_version};

use super::commit::{DeltaWriteOptions, PendingCommit, add_existing_file, metadata_actions};
use super::engine::KernelEngine;
use super::features::{FEED_PROPERTY, check_feed_columns, check_protocol};
use super::layout::DeltaLayout;
use super::log::DeltaDataFile;
use super::properties::{PropertyChanges, normalize};
use super::replay_cache::active_files;
use super::snapshot_access::{WriteError, require_table};
use super::transactions::committed_rows;
use super::vacuum::{VacuumOptions, VacuumPlan, delete_files, find_last_uses, plan_until, plan_vacuum};
use super::versions::{load_snapshot, locate_objects};
use super::write::{NextVersion, commit_version};
use crate::lake::write_scope::conflict_error;

/// Later writer versions keep state in the metadata that must not go back, such as the highest column ID.
const MAX_REVERSIBLE_WRITER_VERSION: i32 = 4;
const CONCURRENT_LOOKUPS: usize = 32;

/// The application whose transaction version is the *vacuum horizon*: the time of the latest tombstone whose file may be deleted.
const VACUUM_APP_ID: &str = "sheaf-vacuum";

/// Returns the properties of the table in a directory.
pub async fn read_properties(stores: &StoreRegistry, table_dir: &str) -> Result<BTreeMap<String, String>, DataError> {
    let snapshot = load_snapshot(stores, table_dir, VersionSelector::Latest, "").await?;
    Ok(snapshot.table_configuration().metadata().configuration().clone().into_iter().collect())
}

/// Sets or removes properties.
pub async fn change_properties(
    stores: &StoreRegistry,
    table_dir: &str,
    mut options: DeltaWriteOptions,
    changes: &PropertyChanges,
) -> Result<(), DataError> {
    let changes = normalize(changes)?;
    let values: BTreeMap<String, String> =
        changes.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?))).collect();
    let (operation, listed) = match values.is_empty() {
        true => ("UNSET TBLPROPERTIES", json!(changes.keys().collect::<Vec<_>>())),
        false => ("SET TBLPROPERTIES", json!(values)),
    };
    options.options.properties = values;
    let edit = move |table: &Snapshot, _: &KernelEngine, metadata: &mut Value| {
        if changes.get(FEED_PROPERTY).is_some_and(|value| value.as_deref() == Some("true")) {
            check_feed_columns(&table.schema())?;
        }
        if let Some(Value::Object(properties)) = metadata.get_mut("configuration") {
            properties.retain(|key, _| changes.get(key).is_none_or(Option::is_some));
        }
        Ok(())
    };
    change_metadata(stores, table_dir, options, operation, json!({"properties": listed.to_string()}), edit).await
}

/// Commits a version with the properties of `options`, in which `edit` has changed the JSON of the table's metadata.
pub(super) async fn change_metadata(
    stores: &StoreRegistry,
    table_dir: &str,
    mut options: DeltaWriteOptions,
    operation: &'static str,
    parameters: Value,
    edit: impl Fn(&Snapshot, &KernelEngine, &mut Value) -> Result<(), WriteError> + Clone + Send + Sync + 'static,
) -> Result<(), DataError> {
    let properties = std::mem::take(&mut options.options.properties);
    commit_version(stores, table_dir, move |table, engine| {
        let snapshot = require_table(table)?;
        if committed_rows(Some(snapshot.as_ref()), engine, &options.run)?.is_some() {
            return Ok(None);
        }
        check_protocol(&snapshot)?;

        let mut metadata = serde_json::to_value(snapshot.table_configuration().metadata()).map_err(KernelError::from)?;
        edit(&snapshot, engine, &mut metadata)?;
        let mut actions = start_commit(&snapshot, engine, options, &[], operation, parameters)?;
        actions.extend(metadata_actions(&snapshot, metadata, &properties)?);
        Ok(Some(NextVersion::after(&snapshot, actions)))
    })
    .await
}

/// Deletes the expired files. It first commits its horizon, so that the log orders it with every `RESTORE`: an earlier one
/// keeps its files, and a later one is rejected.
pub async fn vacuum_table(
    stores: &StoreRegistry,
    table_dir: &str,
    options: DeltaWriteOptions,
    vacuum: &VacuumOptions,
) -> Result<VacuumPlan, DataError> {
    let mut plan = plan_vacuum(stores, table_dir, vacuum).await?;
    let horizon = plan.files.iter().filter_map(|file| file.removed_ms).max();
    if let Some(horizon_ms) = horizon {
        commit_horizon(stores, table_dir, options, horizon_ms).await?;
        // Some files may have been restored before that commit. Its checkpoint must not expire more than a dry run has shown.
        plan = plan_until(stores, table_dir, vacuum, plan.log_start).await?;
        plan.files.retain(|file| file.removed_ms.is_none_or(|time_ms| time_ms <= horizon_ms));
    }
    delete_files(stores, plan.files.iter().map(|file| file.location.clone()).collect()).await?;
    // The log goes last, because it has the tombstones with which an interrupted run is continued.
    stores.delete_all(plan.log_files.clone()).await?;
    Ok(plan)
}

async fn commit_horizon(
    stores: &StoreRegistry,
    table_dir: &str,
    mut options: DeltaWriteOptions,
    horizon_ms: i64,
) -> Result<(), DataError> {
    options.options.transaction = Some(AppTransaction { app_id: VACUUM_APP_ID.to_owned(), version: horizon_ms });
    commit_version(stores, table_dir, move |table, engine| {
        let snapshot = require_table(table)?;
        if snapshot.reader().get_app_id_version(VACUUM_APP_ID, engine)?.is_some_and(|time_ms| time_ms >= horizon_ms) {
            return Ok(None);
        }
        check_protocol(&snapshot)?;
        let actions = start_commit(&snapshot, engine, options, &[], "VACUUM START", json!({}))?;
        Ok(Some(NextVersion::after(&snapshot, actions)))
    })
    .await
}

/// Commits a version with the files and the metadata of an earlier one.
pub async fn restore(
    stores: &StoreRegistry,
    table_dir: &str,
    options: DeltaWriteOptions,
    version: VersionSelector<'_>,
) -> Result<(), DataError> {
    let earlier = load_snapshot(stores, table_dir, version, "").await?;
    let root = stores.canonical(table_dir)?;
    let log_stores = stores.clone();
    commit_version(stores, table_dir, move |table, engine| {
        let current = require_table(table)?;
        if committed_rows(Some(current.as_ref()), engine, &options.run)?.is_some() {
            return Ok(None);
        }
        check_restorable(&current, &earlier)?;
        let actions = restore_actions(&log_stores, &root, engine, options, &current, &earlier)?;
        Ok(Some(NextVersion::after(&current, actions)))
    })
    .await
}

fn check_restorable(current: &Snapshot, earlier: &Snapshot) -> Result<(), JobError> {
    check_protocol(current)?;
    let table = current.table_configuration();
    let metadata = earlier.table_configuration().metadata();
    if metadata.id() != table.metadata().id() {
        return Err(conflict_error("the table was replaced"));
    }
    if table.is_feature_enabled(&TableFeature::AppendOnly) {
        let error = JobError::at("", "this Delta table uses the feature `appendOnly`, so it cannot be restored");
        return Err(error.hint("turn the feature off"));
    }
    let version = table.protocol().min_writer_version();
    if metadata != table.metadata() && version > MAX_REVERSIBLE_WRITER_VERSION {
        let message = format!("restoring other columns or properties is not supported for a table of writer version {version}");
        return Err(JobError::at("", message).hint("overwrite the table with the rows of that version"));
    }
    Ok(())
}

/// This function blocks.
fn restore_actions(
    stores: &StoreRegistry,
    root: &str,
    engine: &KernelEngine,
    options: DeltaWriteOptions,
    current: &SnapshotRef,
    earlier: &SnapshotRef,
) -> Result<Vec<Value>, WriteError> {
    let identify = |file: &DeltaDataFile| (file.path.clone(), file.vector_descriptor().map(Value::to_string));
    let mut removed = active_files(stores, current, engine)?;
    let mut restored = active_files(stores, earlier, engine)?;
    let present: HashSet<_> = removed.iter().map(identify).collect();
    let wanted: HashSet<_> = restored.iter().map(identify).collect();
    removed.retain(|file| !wanted.contains(&identify(file)));
    restored.retain(|file| !present.contains(&identify(file)));
    engine.runtime.block_on(check_files_exist(stores, earlier, &restored))?;
    if let Some(location) = find_vacuumed_file(stores, root, engine, current, &restored)? {
        let cause = format!("VACUUM has begun to delete {location}");
        return Err(unavailable_version("", earlier.version() as i64, &cause).into());
    }

    let mut actions =
        start_commit(current, engine, options, &removed, "RESTORE", json!({"version": earlier.version().to_string()}))?;
    actions[0]["commitInfo"]["operationMetrics"] =
        json!({"numRestoredFiles": restored.len().to_string(), "numRemovedFiles": removed.len().to_string()});
    let metadata = serde_json::to_value(earlier.table_configuration().metadata()).map_err(KernelError::from)?;
    actions.extend(metadata_actions(current, metadata, &BTreeMap::new())?);

    let partition_columns = DeltaLayout::from_snapshot(earlier).physical_partition_columns();
    actions.extend(restored.iter().map(|file| json!({"add": add_existing_file(file, &partition_columns)})));
    Ok(actions)
}

/// Returns the location of a file that was removed at or before the vacuum horizon. This function blocks.
fn find_vacuumed_file(
    stores: &StoreRegistry,
    root: &str,
    engine: &KernelEngine,
    current: &SnapshotRef,
    files: &[DeltaDataFile],
) -> Result<Option<String>, WriteError> {
    let Some(horizon_ms) = current.reader().get_app_id_version(VACUUM_APP_ID, engine)? else { return Ok(None) };
    let entries = engine.runtime.block_on(stores.list_entries(root))?;
    let last_uses = find_last_uses(stores, root, current, engine, &entries)?;

    let directory = format!("{root}/");
    for file in files {
        for location in locate_objects(current.table_root(), &file.path, file.vector_descriptor())? {
            let location = stores.canonical(&location)?;
            if location.starts_with(&directory) && last_uses.get(&location).is_none_or(|time_ms| *time_ms <= horizon_ms) {
                return Ok(Some(location));
            }
        }
    }
    Ok(None)
}

async fn check_files_exist(stores: &StoreRegistry, snapshot: &Snapshot, files: &[DeltaDataFile]) -> Result<(), DataError> {
    let mut locations = Vec::new();
    for file in files {
        locations.extend(locate_objects(snapshot.table_root(), &file.path, file.vector_descriptor())?);
    }
    let check = |location: String| async move {
        match stores.size(&location).await? {
            Some(_) => Ok(()),
            None => Err(DataError::from(unavailable_version("", snapshot.version() as i64, &format!("{location} was deleted")))),
        }
    };
    futures::stream::iter(locations).map(Ok).try_for_each_concurrent(CONCURRENT_LOOKUPS, check).await
}

/// Returns the actions of a commit that adds no file. The first is its entry in the history.
fn start_commit(
    snapshot: &Snapshot,
    engine: &KernelEngine,
    options: DeltaWriteOptions,
    removed: &[DeltaDataFile],
    operation: &str,
    parameters: Value,
) -> KernelResult<Vec<Value>> {
    let pending = PendingCommit { options, layout: DeltaLayout::from_snapshot(snapshot), files: Vec::new() };
    let mut actions = pending.update_actions(snapshot, engine, removed)?;
    actions[0]["commitInfo"]["operation"] = json!(operation);
    actions[0]["commitInfo"]["operationParameters"] = parameters;
    Ok(actions)
}

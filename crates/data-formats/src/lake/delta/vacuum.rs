//! `VACUUM`: deletes the files that no version within the retention period needs.
//!
//! A file expires when its last tombstone (`remove` action) is older than that period. Checkpoints drop old tombstones, so
//! all commits are read too. A file that the log does not mention may belong to a running write, or to nobody who writes this
//! table. It expires only if it has the name and the place of a data file, and never within [`DEFAULT_RETENTION`].

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use chrono::Utc;
use delta_kernel::actions::{REMOVE_NAME, get_commit_schema};
use delta_kernel::engine::arrow_data::ArrowEngineData;
use delta_kernel::{Snapshot, SnapshotRef};
use futures::{StreamExt as _, TryStreamExt as _};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::{ObjectEntry, StoreRegistry};
use sheaf_errors::JobError;
use sheaf_table_spec::table_version::TableVersion;

use super::actions::{LogAction, read_commit};
use super::engine::KernelEngine;
use super::features::check_protocol;
use super::log::decode_rows;
use super::log_expiry::{find_log_start, find_oldest_retained, is_retained};
use super::log_listing::{CONCURRENT_READS, parse_version};
use super::properties::{FILE_RETENTION, KEEP_MODEL_VERSIONS, parse_interval, read_flag};
use super::replay_cache::active_files;
use super::snapshot_access::{WriteError, require_table, with_table, with_version};
use super::versions::locate_objects;

/// The prefix of the subdirectory of the table to which an attempt of a job writes its files.
pub const RUN_PREFIX: &str = "run-";

/// A file in an attempt's directory that proves that no version of the table refers to the directory. The log alone
/// cannot prove that, because its transactions may expire.
pub const UNCOMMITTED: &str = "_uncommitted";

const DEFAULT_RETENTION: Duration = Duration::from_secs(7 * 24 * 3600);

/// A file that `VACUUM` may delete.
#[derive(Debug)]
pub struct ExpiredFile {
    /// The canonical location.
    pub location: String,
    /// The time of its last tombstone, if the log mentions it.
    pub(super) removed_ms: Option<i64>,
}

/// The arguments of `VACUUM`.
#[derive(Debug, Clone, Default)]
pub struct VacuumOptions {
    /// The retention period of data files, instead of the table's own.
    pub retention: Option<Duration>,
    /// Whether `retention` may be below the table's own.
    pub may_be_short: bool,
    /// The names of the registry's model versions, each with a version of any table that it was trained on.
    pub models: Vec<(String, TableVersion)>,
    /// The reason why the models are unknown, if they are.
    pub registry_error: Option<String>,
}

/// The effect of `VACUUM`.
#[derive(Debug, Default)]
pub struct VacuumPlan {
    /// The expired data files.
    pub files: Vec<ExpiredFile>,
    /// The locations of the expired files of the log, from the oldest on.
    pub log_files: Vec<String>,
    /// The models whose versions of the table can no longer be read afterwards, by those versions.
    pub lost_versions: BTreeMap<u64, Vec<String>>,
    /// The first version whose log files stay.
    pub(super) log_start: u64,
}

/// The data files that a table has not needed for the retention period.
struct ExpiredData {
    /// The latest version.
    snapshot: SnapshotRef,
    files: Vec<ExpiredFile>,
    /// The time of the first tombstone whose file stays for now, and would never be deleted without it.
    log_needed_ms: i64,
}

/// Returns the files that `VACUUM` would delete now.
pub async fn plan_vacuum(stores: &StoreRegistry, table_dir: &str, options: &VacuumOptions) -> Result<VacuumPlan, DataError> {
    plan_until(stores, table_dir, options, u64::MAX).await
}

/// Like [`plan_vacuum`], but keeps at least the log from the version `max_log_start` on.
pub(super) async fn plan_until(
    stores: &StoreRegistry,
    table_dir: &str,
    options: &VacuumOptions,
    max_log_start: u64,
) -> Result<VacuumPlan, DataError> {
    let stores = &stores.without_read_cache();
    let root = stores.canonical(table_dir)?;
    let now_ms = Utc::now().timestamp_millis();
    // The log is read second, so that it has every commit that was complete during the listing.
    let entries: Arc<[ObjectEntry]> = stores.list_entries(&root).await?.into();
    let ExpiredData { snapshot, mut files, log_needed_ms } =
        list_expired_files(stores, &root, options, Arc::clone(&entries), now_ms).await?;
    let mut log_start = match find_oldest_retained(&snapshot, &entries, now_ms, log_needed_ms).filter(|_| max_log_start > 0) {
        Some(version) => find_log_start(stores, &root, version.min(max_log_start)).await?,
        None => 0,
    };

    let keeps_models = read_flag(&snapshot, KEEP_MODEL_VERSIONS) == Some(true);
    if let Some(cause) = options.registry_error.as_ref().filter(|_| keeps_models) {
        let error = JobError::at("", format!("the table keeps the versions of models, but the registry cannot be read: {cause}"));
        return Err(error.hint("repair or remove that record").into());
    }
    let mut models: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    for (model, table) in &options.models {
        let version = table.version.filter(|_| table.table_id == snapshot.table_configuration().metadata().id());
        if let Some(version) =
            version.filter(|version| (!files.is_empty() || log_start > 0) && is_retained(&entries, *version as u64))
        {
            models.entry(version as u64).or_default().push(model.clone());
        }
    }
    let mut lost_versions = BTreeMap::new();
    for (version, models) in models {
        let needed = list_needed_files(stores, &root, version).await?;
        if keeps_models {
            files.retain(|file| !needed.contains(&file.location));
            if version < log_start {
                log_start = find_log_start(stores, &root, version).await?;
            }
        } else if version < log_start || files.iter().any(|file| needed.contains(&file.location)) {
            lost_versions.insert(version, models);
        }
    }

    let is_expired =
        |name: &&String| name.strip_prefix("_delta_log/").and_then(parse_version).is_some_and(|version| version < log_start);
    let log_files = entries.iter().map(|entry| &entry.name).filter(is_expired).map(|name| format!("{root}/{name}")).collect();
    Ok(VacuumPlan { files, log_files, lost_versions, log_start })
}

/// Returns the canonical locations of the files of a version.
async fn list_needed_files(stores: &StoreRegistry, root: &str, version: u64) -> Result<HashSet<String>, DataError> {
    let log_stores = stores.clone();
    with_version(stores, root, Some(version), move |table, engine| {
        let snapshot = require_table(table)?;
        let mut locations = HashSet::new();
        for file in active_files(&log_stores, &snapshot, engine)? {
            let objects = locate_objects(snapshot.table_root(), &file.path, file.vector_descriptor())?;
            locations.extend(objects.into_iter().map(|location| log_stores.canonical(&location).unwrap_or(location)));
        }
        Ok(locations)
    })
    .await
}

/// Finds the expired data files among `entries`.
async fn list_expired_files(
    stores: &StoreRegistry,
    root: &str,
    options: &VacuumOptions,
    entries: Arc<[ObjectEntry]>,
    now_ms: i64,
) -> Result<ExpiredData, DataError> {
    let (log_stores, table_dir, root) = (stores.clone(), root, root.to_owned());
    let VacuumOptions { retention, may_be_short, .. } = *options;
    with_table(stores, table_dir, move |table, engine| {
        let snapshot = require_table(table)?;
        check_protocol(&snapshot)?;
        let retention = choose_retention(&snapshot, retention, may_be_short)?;
        let last_uses = find_last_uses(&log_stores, &root, &snapshot, engine, &entries)?;
        let is_older = |time_ms: i64, age: Duration| {
            u128::try_from(now_ms.saturating_sub(time_ms)).is_ok_and(|millis| millis >= age.as_millis())
        };
        let reserved: HashSet<&str> = entries.iter().filter_map(|entry| find_reserved_directory(&entry.name)).collect();

        let (mut expired, mut log_needed_ms) = (Vec::new(), i64::MAX);
        for ObjectEntry { name, modified_ms, .. } in entries.iter() {
            let location = format!("{root}/{name}");
            let removed_ms = last_uses.get(&location).copied();
            let is_expired = match removed_ms {
                Some(time_ms) => is_older(time_ms, retention),
                None => is_data_file(name) && is_older(*modified_ms, retention.max(DEFAULT_RETENTION)),
            };
            let is_reserved =
                name.starts_with("_delta_log/") || name.match_indices('/').any(|(end, _)| reserved.contains(&name[..end]));
            if !is_expired && !is_data_file(name) {
                log_needed_ms = log_needed_ms.min(removed_ms.unwrap_or(i64::MAX));
            }
            // Deleting a link would delete its target.
            if is_expired && !is_reserved && log_stores.canonical(&location).is_ok_and(|target| target == location) {
                expired.push(ExpiredFile { location, removed_ms });
            }
        }
        Ok(ExpiredData { snapshot, files: expired, log_needed_ms })
    })
    .await
}

/// Deletes data files, and the local directories of the runs that have no other files.
pub(super) async fn delete_files(stores: &StoreRegistry, files: Vec<String>) -> Result<(), DataError> {
    stores.delete_all(files.clone()).await?;
    let parents: BTreeSet<&str> = files.iter().filter_map(|file| Some(file.rsplit_once('/')?.0)).collect();
    for parent in parents {
        if parent.rsplit_once('/').is_some_and(|(_, name)| name.starts_with(RUN_PREFIX))
            && let Ok(directory) = stores.resolve_local_path(parent)
            && let Err(error) = std::fs::remove_dir(directory)
        {
            tracing::debug!(directory = parent, %error, "the directory of a run remains");
        }
    }
    Ok(())
}

fn choose_retention(snapshot: &Snapshot, requested: Option<Duration>, may_be_short: bool) -> Result<Duration, JobError> {
    let own = match snapshot.table_configuration().metadata().configuration().get(FILE_RETENTION) {
        None => DEFAULT_RETENTION,
        Some(text) => parse_interval(text).map(|(_, duration)| duration).ok_or_else(|| {
            JobError::at("", format!("`{FILE_RETENTION}` is '{text}', which is not supported"))
                .hint("set it to a number of hours or days")
        })?,
    };
    let retention = requested.unwrap_or(own);
    if retention < own && !may_be_short {
        let hours = own.as_secs_f64() / 3600.0;
        let message =
            format!("the table retains files for {hours} hours, and a shorter period can break running queries and time travel");
        return Err(JobError::at("", message).hint(format!(
            "lower the table property `{FILE_RETENTION}`, or in PySpark set spark.databricks.delta.retentionDurationCheck.enabled \
             to false"
        )));
    }
    Ok(retention)
}

/// Returns the time until which the table needed each file that its log mentions, by canonical location. This function blocks.
pub(super) fn find_last_uses(
    stores: &StoreRegistry,
    root: &str,
    snapshot: &SnapshotRef,
    engine: &KernelEngine,
    entries: &[ObjectEntry],
) -> Result<HashMap<String, i64>, WriteError> {
    let mut last_uses: HashMap<String, i64> = HashMap::new();
    let mut record = |path: &str, vector: Option<&serde_json::Value>, time_ms: i64| -> Result<(), DataError> {
        for location in locate_objects(snapshot.table_root(), path, vector)? {
            // A location that cannot be resolved is not deleted either.
            let last_use = last_uses.entry(stores.canonical(&location).unwrap_or(location)).or_insert(time_ms);
            *last_use = time_ms.max(*last_use);
        }
        Ok(())
    };
    for file in active_files(stores, snapshot, engine)? {
        record(&file.path, file.vector_descriptor(), i64::MAX)?;
    }

    let mut record_tombstones = |actions: Vec<LogAction>, default_ms: i64| -> Result<(), DataError> {
        // A change file expires like the files that its version has removed.
        for file in actions.into_iter().filter_map(|action| action.remove.or(action.cdc)) {
            record(&file.path, file.deletion_vector.as_ref(), file.deletion_timestamp.unwrap_or(default_ms))?;
        }
        Ok(())
    };
    for batch in snapshot.log_segment().read_actions(engine, get_commit_schema().project(&[REMOVE_NAME])?)? {
        let rows = ArrowEngineData::try_from_engine_data(batch?.actions)?;
        record_tombstones(decode_rows(rows.record_batch())?, 0)?;
    }

    let parse_commit = |entry: &ObjectEntry| -> Option<(u64, i64)> {
        Some((entry.name.strip_prefix("_delta_log/")?.strip_suffix(".json")?.parse().ok()?, entry.modified_ms))
    };
    let read = |(version, time_ms): (u64, i64)| async move {
        match read_commit(stores, root, version).await {
            // Another `VACUUM` has expired the commit, so no version that can be read needs the files of its tombstones.
            Err(DataError::NotFound { .. }) if Some(version) < snapshot.log_segment().checkpoint_version => {
                Ok((Vec::new(), time_ms))
            }
            other => other.map(|actions| (actions, time_ms)),
        }
    };
    let mut commits = futures::stream::iter(entries.iter().filter_map(parse_commit)).map(read).buffered(CONCURRENT_READS);
    while let Some((actions, time_ms)) = engine.runtime.block_on(commits.try_next())? {
        record_tombstones(actions, time_ms)?;
    }
    Ok(last_uses)
}

/// Returns the directory that a file marks as another table or output, or as that of a job which may still commit.
fn find_reserved_directory(name: &str) -> Option<&str> {
    let marked = name.rsplit_once('/').filter(|(_, file)| [UNCOMMITTED, "_SUCCESS", "_sheaf.json"].contains(file));
    name.split_once("/_delta_log/").or(marked).map(|(directory, _)| directory)
}

/// Returns whether a Delta writer would give a file this path within its table.
fn is_data_file(name: &str) -> bool {
    let mut parts = name.rsplit('/');
    let file = parts.next().unwrap_or_default();
    let is_data = (file.starts_with("part-") || name.starts_with("_change_data/")) && file.ends_with(".parquet");
    (is_data || (file.starts_with("deletion_vector_") && file.ends_with(".bin")))
        && parts.all(|directory| directory.contains('=') || directory.starts_with(RUN_PREFIX) || directory == "_change_data")
}

//! The change data feed: describes the changes of a range of versions as a snapshot, so that they are read like any table.
//!
//! A version with change files has all its changes in those. In any other, the rows of added files are inserts, and those of
//! removed files are deletes. The kernel has a reader too, but it returns rows and not files that workers could share.

use std::collections::{BTreeMap, HashMap};

use arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::ScalarValue;
use delta_kernel::Snapshot;
use delta_kernel::schema::{DataType as DeltaType, StructField, StructType};
use delta_kernel::table_features::ColumnMappingMode;
use futures::{FutureExt as _, StreamExt as _};
use serde_json::Value;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::JobError;
use sheaf_table_spec::TableSpec;
use sheaf_table_spec::table_version::{VersionSelector, unavailable_version};

use super::actions::{FileAction, LogAction, read_commit};
use super::features::{COMMIT_TIMESTAMP, COMMIT_VERSION, FEED_PROPERTY, check_feed_columns};
use super::history::list_commit_times;
use super::log_listing::CONCURRENT_READS;
use super::statement_rows::CHANGE_TYPE;
use super::versions::{describe_file, describe_snapshot, load_snapshot, read_snapshot};
use crate::lake::snapshot::{SnapshotDelete, SnapshotFile, TableSnapshot};
use crate::types;

/// Reads the version that a table selects, or the changes up to that if it has `changes_from`.
pub(crate) async fn read_table(
    stores: &StoreRegistry,
    directory: &str,
    table: &TableSpec,
    job_path: &str,
) -> Result<TableSnapshot, DataError> {
    let Some(start) = table.select_first_change()? else { return read_snapshot(stores, directory, table, job_path).await };
    let end = load_snapshot(stores, directory, table.select_version()?, job_path).await?;
    Box::pin(read_changes(stores, directory, start, &end, job_path)).await
}

/// Returns the changes from the version `start` to that of `end`, with the columns of the latter.
async fn read_changes(
    stores: &StoreRegistry,
    directory: &str,
    start: VersionSelector<'_>,
    end: &Snapshot,
    job_path: &str,
) -> Result<TableSnapshot, DataError> {
    check_feed_columns(&end.schema()).map_err(|error| JobError { path: job_path.to_owned(), ..error })?;
    let mut feed = describe_snapshot(end, directory, Vec::new())?;
    let partitions: Vec<_> = feed.columns.iter().filter(|column| column.is_partition).cloned().collect();
    feed.statistics = None;
    feed.add_column(CHANGE_TYPE, &DataType::Utf8, Some(CHANGE_TYPE));
    feed.add_column(COMMIT_VERSION, &DataType::Int64, None);
    feed.add_column(COMMIT_TIMESTAMP, &DataType::Timestamp(TimeUnit::Microsecond, Some(types::UTC.into())), None);

    let first = find_first_version(stores, directory, start, end, job_path).await?;
    let metadata = |snapshot: &Snapshot| serde_json::to_value(snapshot.table_configuration().metadata());
    let earliest = load_snapshot(stores, directory, VersionSelector::Version(first.min(end.version()) as i64), job_path).await?;
    check_metadata(&metadata(&earliest).map_err(|e| DataError::internal(directory, e))?, earliest.version(), end, job_path)?;

    let times = list_commit_times(stores, directory, first).await?;
    let read_version = |version: u64| read_commit(stores, directory, version).map(move |actions| (version, actions));
    let mut commits = futures::stream::iter(first..=end.version()).map(read_version).buffered(CONCURRENT_READS);
    while let Some((version, actions)) = commits.next().await {
        let actions = actions.map_err(|error| match error {
            DataError::NotFound { .. } => unavailable_version(job_path, version as i64, "its log has expired").into(),
            other => other,
        })?;
        if let Some(metadata) = actions.iter().find_map(|action| action.meta_data.as_ref()) {
            check_metadata(metadata, version, end, job_path)?;
        }
        let own_time = actions.iter().find_map(|action| action.commit_info.as_ref()?["inCommitTimestamp"].as_i64());
        let micros = own_time.or(times.get(&version).copied()).map(|millis| millis.saturating_mul(1000));

        let describe = |action: &FileAction| {
            if action.partition_values.is_none() && !partitions.is_empty() {
                let message = format!("version {version} removes a file without its partition values; read the changes after it");
                return Err(DataError::input(directory, message));
            }
            describe_file(&action.to_data_file(end.table_root())?, &partitions, end.table_root())
        };
        for mut file in list_changes(&actions, describe)? {
            file.partition_values.insert(COMMIT_VERSION.to_owned(), ScalarValue::Int64(Some(version as i64)));
            let time = ScalarValue::TimestampMicrosecond(micros, Some(types::UTC.into()));
            file.partition_values.insert(COMMIT_TIMESTAMP.to_owned(), time);
            feed.files.push(file);
        }
    }
    Ok(feed)
}

/// Returns the first version of a range. It is the one after the last if there are no changes yet.
async fn find_first_version(
    stores: &StoreRegistry,
    directory: &str,
    start: VersionSelector<'_>,
    end: &Snapshot,
    job_path: &str,
) -> Result<u64, DataError> {
    let next = end.version() + 1;
    match start {
        VersionSelector::AsOf { millis } => {
            match load_snapshot(stores, directory, VersionSelector::AsOf { millis: millis - 1 }, job_path).await {
                Ok(previous) => Ok(next.min(previous.version() + 1)),
                // No version is that old. If the first has expired, reading it says so.
                Err(DataError::Job(_)) => Ok(0),
                Err(error) => Err(error),
            }
        }
        VersionSelector::Version(version) if (0..=next as i64).contains(&version) => Ok(version as u64),
        _ => {
            let error = JobError::at(job_path, format!("the changes end at version {}, before they start", end.version()));
            Err(error.hint(format!("start at a version from 0 to {next}")).into())
        }
    }
}

/// Checks that a version records its changes, and that the columns of `end` can show them.
fn check_metadata(metadata: &Value, version: u64, end: &Snapshot, job_path: &str) -> Result<(), JobError> {
    if !metadata["configuration"][FEED_PROPERTY].as_str().is_some_and(|flag| flag.eq_ignore_ascii_case("true")) {
        let error = JobError::at(job_path, format!("the table has no change data feed at version {version}"));
        return Err(error.hint(format!("set the table property `{FEED_PROPERTY}` to true, and start at that version or later")));
    }

    let mode = end.table_configuration().column_mapping_mode();
    let describe = |schema: &StructType, partition_columns: &[String]| -> BTreeMap<String, (Option<DeltaType>, bool)> {
        let describe_column = |column: &StructField| {
            // A struct may gain fields.
            let primitive = matches!(column.data_type(), DeltaType::Primitive(_)).then(|| column.data_type().clone());
            let name = column.metadata.get("delta.columnMapping.physicalName").map_or(column.name().clone(), ToString::to_string);
            (name, (primitive, partition_columns.contains(column.name())))
        };
        schema.fields().map(describe_column).collect()
    };
    let parse = || {
        let schema: StructType = serde_json::from_str(metadata["schemaString"].as_str()?).ok()?;
        Some(describe(&schema, &serde_json::from_value::<Vec<String>>(metadata["partitionColumns"].clone()).ok()?))
    };
    let current = describe(&end.schema(), end.table_configuration().metadata().partition_columns());
    // With column mapping, a column may have been dropped on purpose.
    let may_be_dropped = mode != ColumnMappingMode::None;
    let is_compatible = parse().is_some_and(|earlier| {
        earlier.iter().all(|(name, column)| current.get(name).map_or(may_be_dropped && !column.1, |other| other == column))
            && current.iter().all(|(name, (_, is_partition))| !is_partition || earlier.contains_key(name))
    });
    if !is_compatible {
        let message =
            format!("the table's columns or partitioning were replaced between versions {version} and {}", end.version());
        return Err(JobError::at(job_path, message).hint("read the changes before and after that separately"));
    }
    Ok(())
}

/// Returns the files with the changes of one commit.
fn list_changes(
    actions: &[LogAction],
    describe: impl Fn(&FileAction) -> Result<SnapshotFile, DataError>,
) -> Result<Vec<SnapshotFile>, DataError> {
    if actions.iter().any(|action| action.cdc.is_some()) {
        return actions.iter().flat_map(|action| &action.cdc).map(describe).collect();
    }

    let removed: Vec<&FileAction> = actions.iter().flat_map(|action| &action.remove).filter(|file| file.data_change).collect();
    let added: Vec<&FileAction> = actions.iter().flat_map(|action| &action.add).filter(|file| file.data_change).collect();
    let mut files = Vec::new();
    for (change_type, own, opposite) in [("delete", &removed, &added), ("insert", &added, &removed)] {
        let opposite: HashMap<&String, &FileAction> = opposite.iter().map(|action| (&action.path, *action)).collect();
        for action in own {
            let mut file = describe(action)?;
            // If a file only gets another deletion vector, the changed rows are those that just one side has deleted.
            if let Some(other) = opposite.get(&action.path) {
                let Some(SnapshotDelete::DeltaVector(vector)) = describe(other)?.deletes.pop() else { continue };
                file.deletes.push(SnapshotDelete::OutsideDeltaVector(vector));
                file.deleted_rows = None;
            }
            file.partition_values.insert(CHANGE_TYPE.to_owned(), change_type.into());
            files.push(file);
        }
    }
    Ok(files)
}

//! Detects directories whose current files are listed in a log: Delta, Iceberg and Hudi tables, the output of Spark
//! streams, and Hive's transactional tables.
//!
//! Such a directory also holds files that were replaced or never committed. Reading its files without the log gives
//! wrong rows, and files that are added without it are not part of the table.

use std::collections::BTreeSet;

use sheaf_data_storage::error::DataError;
use sheaf_data_storage::json_store::join;
use sheaf_data_storage::stores::{StoreRegistry, TableFileListing, is_remote};
use sheaf_table_spec::TableFormat;

use super::delta::is_known_table;

/// The kind of a table with a log. A table with several logs, as Delta UniForm writes them, is of the first kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum TableLogKind {
    /// A Delta table.
    Delta,
    /// An Apache Iceberg table.
    Iceberg,
    /// An Apache Hudi table.
    Hudi,
    /// The output of Spark's Structured Streaming.
    SparkStream,
    /// A transactional table of Hive, whose directory names serve as its log.
    Hive,
}

impl TableLogKind {
    /// Returns whether such a table can have data files of this format.
    pub(crate) fn can_store(self, format: TableFormat) -> bool {
        match self {
            Self::Delta => format == TableFormat::Parquet,
            Self::Iceberg | Self::Hudi => matches!(format, TableFormat::Parquet | TableFormat::Orc | TableFormat::Avro),
            Self::SparkStream | Self::Hive => !matches!(format, TableFormat::Files | TableFormat::Excel),
        }
    }
}

/// The subdirectory in which a kind of table keeps its log.
struct LogDirectory {
    kind: TableLogKind,
    name: &'static str,
    /// Returns whether an entry of this name shows that the directory is a log.
    is_marker: fn(&str) -> bool,
}

const LOG_DIRECTORIES: [LogDirectory; 4] = [
    LogDirectory { kind: TableLogKind::Delta, name: "_delta_log", is_marker: |_| true },
    LogDirectory { kind: TableLogKind::Iceberg, name: "metadata", is_marker: is_iceberg_metadata },
    LogDirectory { kind: TableLogKind::Hudi, name: ".hoodie", is_marker: |_| true },
    LogDirectory { kind: TableLogKind::SparkStream, name: "_spark_metadata", is_marker: |_| true },
];

/// Recognizes Iceberg's table metadata, which is named after a version or a UUID, its manifest lists and its manifests.
pub(crate) fn is_iceberg_metadata(name: &str) -> bool {
    let is_id = |text: &str| text.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
    match name.split_once('.') {
        Some((stem, "metadata.json" | "gz.metadata.json" | "metadata.json.gz")) => {
            // A version has at least five digits before its UUID, which tells it from a date.
            let version = stem.strip_prefix('v').or(stem.split('-').next().filter(|start| start.len() > 4));
            version.is_some_and(is_id) && is_id(stem.trim_start_matches('v'))
        }
        Some((stem, "avro")) => stem.strip_prefix("snap-").or(stem.strip_suffix("-m0")).is_some_and(is_id),
        _ => false,
    }
}

/// A table with a log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedTable {
    /// The kind of the table.
    pub kind: TableLogKind,
    /// The location of its directory.
    pub location: String,
}

impl std::fmt::Display for LoggedTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let location = &self.location;
        match self.kind {
            TableLogKind::Delta => write!(f, "the Delta table {location}"),
            TableLogKind::Iceberg => write!(f, "the Apache Iceberg table {location}"),
            TableLogKind::Hudi => write!(f, "the Apache Hudi table {location}"),
            TableLogKind::SparkStream => write!(f, "the output of a Spark stream in {location} (it has `_spark_metadata`)"),
            TableLogKind::Hive => write!(f, "the Hive transactional (ACID) table {location}"),
        }
    }
}

impl LoggedTable {
    /// Returns advice on how to read the table's current rows.
    pub(crate) fn reading_hint(&self) -> String {
        match self.kind {
            TableLogKind::Delta | TableLogKind::Iceberg => {
                format!("use {} as the path, and select partitions with WHERE", self.location)
            }
            TableLogKind::Hudi => {
                "this format is not supported yet; export the table as plain Parquet files and use their directory".to_owned()
            }
            TableLogKind::SparkStream => {
                "read it with Spark, and write its rows to a Delta table or a plain directory".to_owned()
            }
            TableLogKind::Hive => "copy its rows to a table that is not transactional".to_owned(),
        }
    }
}

/// Returns the table that contains `root`. As in Spark, a directory below a name that starts with `_` or `.` is not part
/// of the table.
pub async fn find_enclosing_table(stores: &StoreRegistry, root: &str) -> Result<Option<LoggedTable>, DataError> {
    let search = LOG_DIRECTORIES.map(|LogDirectory { kind, name, is_marker }| async move {
        Ok::<_, DataError>(stores.find_ancestor_with(root, name, is_marker).await?.map(|location| LoggedTable { kind, location }))
    });
    let is_hidden = |name: &str| name.starts_with('.') || (name.starts_with('_') && !name.contains('='));
    let contains_root =
        |table: &LoggedTable| root.strip_prefix(&table.location).is_some_and(|path| !path.split('/').any(is_hidden));
    let tables = futures::future::try_join_all(search).await?;
    Ok(tables.into_iter().flatten().find(contains_root).or_else(|| find_hive_table(&join(root, ""))))
}

/// Returns whether a directory is certainly a Delta table, without listing its data files. The caller's listing meets any error again.
pub(crate) async fn is_delta_table(stores: &StoreRegistry, root: &str) -> bool {
    if is_remote(root) {
        let is_file = TableFormat::from_file_name(root.rsplit('/').next().unwrap_or(root)).is_some();
        return !is_file && stores.check_writable(root).is_ok() && is_known_table(stores, root).await.unwrap_or(false);
    }
    let found = stores.find_ancestor_with(&join(root, "_delta_log"), "_delta_log", |name| name.ends_with(".json")).await;
    found.is_ok_and(|table| table.as_deref() == Some(root))
}

/// Returns the table whose own directory is `root`, from the listing of that directory.
pub(crate) fn find_table_at(root: &str, listing: &TableFileListing) -> Option<LoggedTable> {
    let root = root.trim_end_matches('/');
    let is_in_subdirectory = |file: &&String| file.rfind('/').is_some_and(|slash| slash > root.len());
    let files = listing.files.iter().chain(&listing.hidden_directories).filter(is_in_subdirectory);
    find_listed_tables(files).into_iter().find(|table| table.location == root)
}

/// Returns the tables that a recursive listing of files shows. A directory that was not entered has a final slash.
pub fn find_listed_tables<'f>(files: impl IntoIterator<Item = &'f String>) -> Vec<LoggedTable> {
    let find_table = |file: &String| {
        let by_log = LOG_DIRECTORIES.iter().find_map(|log| {
            file.rmatch_indices(log.name).find_map(|(at, _)| {
                let location = file[..at].strip_suffix('/')?;
                let entry = file[at + log.name.len()..].strip_prefix('/')?.split('/').next()?;
                (log.is_marker)(entry).then(|| (location.to_owned(), log.kind))
            })
        });
        by_log.or_else(|| find_hive_table(file).map(|table| (table.location, table.kind)))
    };
    let tables: BTreeSet<_> = files.into_iter().filter_map(find_table).collect();
    tables.into_iter().map(|(location, kind)| LoggedTable { kind, location }).collect()
}

/// Recognizes a file in one of Hive's directories `base_N`, `delta_N_N` and `delete_delta_N_N`, which may have a suffix.
fn find_hive_table(file: &str) -> Option<LoggedTable> {
    let (location, name) = file.rsplit_once('/')?.0.rsplit_once('/')?;
    // Hive pads its write IDs to seven digits, which tells them from dates.
    let is_write_id = |text: &str| text.len() == 7 && text.bytes().all(|byte| byte.is_ascii_digit());
    let mut parts = name.strip_prefix("delete_").unwrap_or(name).split('_');
    let is_match = match parts.next()? {
        "base" => is_write_id(parts.next()?),
        "delta" => is_write_id(parts.next()?) && is_write_id(parts.next()?),
        _ => false,
    };
    is_match.then(|| LoggedTable { kind: TableLogKind::Hive, location: location.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_recognized_by_the_names_of_their_directories() {
        let find = |file: &str| find_listed_tables(&[file.to_owned()]).pop().map(|table| (table.kind, table.location));
        for (file, kind) in [
            ("/t/_delta_log/0.json", TableLogKind::Delta),
            ("/t/metadata/v3.gz.metadata.json", TableLogKind::Iceberg),
            ("/t/.hoodie/", TableLogKind::Hudi),
            ("/t/_spark_metadata/9.compact", TableLogKind::SparkStream),
            ("/t/base_0000002_v0000031/000000_0", TableLogKind::Hive),
            ("/t/delete_delta_0000003_0000003_0000/bucket_00000", TableLogKind::Hive),
        ] {
            assert_eq!(find(file), Some((kind, "/t".to_owned())), "{file}");
        }
        for file in [
            "/t/old_delta_log/0.json",
            "/t/_delta_log.csv",
            "/t/metadata/sales.metadata.json",
            "/t/base_20260101/a.csv",
            "/t/delta_0000001/a.csv",
            "/t/base_0000001",
        ] {
            assert_eq!(find(file), None, "{file}");
        }
    }
}

//! Detects directories whose current files are listed in a log: Delta tables, the output of Spark streams, and Hive's
//! transactional tables.
//!
//! Such a directory also holds files that were replaced or never committed. Reading its files without the log gives
//! wrong rows, and files that are added without it are not part of the table.

use std::collections::BTreeMap;

use sheaf_storage::error::DataError;
use sheaf_storage::json_store::join;
use sheaf_storage::stores::StoreRegistry;

/// The kind of a table with a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TableLogKind {
    /// A Delta table.
    Delta,
    /// The output of Spark's Structured Streaming.
    SparkStream,
    /// A transactional table of Hive, whose directory names serve as its log.
    Hive,
}

/// The name of the log's directory, for the kinds that have one.
const LOG_DIRECTORIES: [(&str, TableLogKind); 2] =
    [("_delta_log", TableLogKind::Delta), ("_spark_metadata", TableLogKind::SparkStream)];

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
            TableLogKind::SparkStream => write!(f, "the output of a Spark stream in {location} (it has `_spark_metadata`)"),
            TableLogKind::Hive => write!(f, "the Hive transactional (ACID) table {location}"),
        }
    }
}

impl LoggedTable {
    /// Returns advice on how to read the table's current rows.
    pub(crate) fn reading_hint(&self) -> String {
        match self.kind {
            TableLogKind::Delta => format!("use {} as the path, and select partitions with WHERE", self.location),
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
    let search = LOG_DIRECTORIES.map(|(name, kind)| async move {
        Ok::<_, DataError>(stores.find_ancestor_with(root, name).await?.map(|location| LoggedTable { kind, location }))
    });
    let is_hidden = |name: &str| name.starts_with('.') || (name.starts_with('_') && !name.contains('='));
    let contains_root =
        |table: &LoggedTable| root.strip_prefix(&table.location).is_some_and(|path| !path.split('/').any(is_hidden));
    let tables = futures::future::try_join_all(search).await?;
    Ok(tables.into_iter().flatten().find(contains_root).or_else(|| find_hive_table(&join(root, ""))))
}

/// Returns the tables that a recursive listing of files shows.
pub fn find_listed_tables(files: &[String]) -> Vec<LoggedTable> {
    let find_table = |file: &String| {
        let by_log = LOG_DIRECTORIES.iter().find_map(|(name, kind)| {
            let (end, _) = file
                .rmatch_indices(name)
                .find(|(at, _)| file[..*at].ends_with('/') && file[at + name.len()..].starts_with('/'))?;
            Some(LoggedTable { kind: *kind, location: file[..end - 1].to_owned() })
        });
        by_log.or_else(|| find_hive_table(file))
    };
    let by_location: BTreeMap<_, _> = files.iter().filter_map(find_table).map(|table| (table.location.clone(), table)).collect();
    by_location.into_values().collect()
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
            ("/t/_spark_metadata/9.compact", TableLogKind::SparkStream),
            ("/t/base_0000002_v0000031/000000_0", TableLogKind::Hive),
            ("/t/delete_delta_0000003_0000003_0000/bucket_00000", TableLogKind::Hive),
        ] {
            assert_eq!(find(file), Some((kind, "/t".to_owned())), "{file}");
        }
        for file in [
            "/t/old_delta_log/0.json",
            "/t/_delta_log.csv",
            "/t/base_20260101/a.csv",
            "/t/delta_0000001/a.csv",
            "/t/base_0000001",
        ] {
            assert_eq!(find(file), None, "{file}");
        }
    }
}

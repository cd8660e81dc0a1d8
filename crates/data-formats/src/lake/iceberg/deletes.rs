//! Delete file index: finds the Iceberg delete files that apply to a data file.
//!
//! Position deletes and deletion vectors apply to data of the same or an earlier commit, and equality deletes only to
//! earlier data. A deletion vector includes all earlier position deletes of its file.

use std::collections::HashMap;

use sheaf_data_storage::error::DataError;
use sheaf_data_storage::read_transform::DeleteContent;

use super::locations::TableLocations;
use super::manifests::{FileContent, ManifestEntry};
use super::partitions::{PartitionSpec, find_spec};
use crate::lake::snapshot::SnapshotDelete;

/// The ID of the column `file_path` in a position delete file.
const FILE_PATH_FIELD: i32 = 2_147_483_546;

/// The data files to which a delete file may apply.
#[derive(PartialEq, Eq, Hash)]
enum DeleteScope<'e> {
    File(&'e [u8]),
    Partition { spec_id: i32, key: &'e [Option<Vec<u8>>] },
    Table,
}

impl<'e> DeleteScope<'e> {
    fn for_delete_file(entry: &'e ManifestEntry, specs: &[PartitionSpec]) -> Self {
        if entry.content == FileContent::EqualityDeletes {
            let is_partitioned = find_spec(specs, entry.spec_id).is_some_and(PartitionSpec::is_partitioned);
            return if is_partitioned { Self::for_partition(entry) } else { Self::Table };
        }
        let last_path = entry.statistics.upper_bounds.get(FILE_PATH_FIELD);
        let only_path = entry.statistics.lower_bounds.get(FILE_PATH_FIELD).filter(|path| last_path == Some(*path));
        entry.referenced_file.as_deref().map(str::as_bytes).or(only_path).map_or_else(|| Self::for_partition(entry), Self::File)
    }

    fn for_partition(entry: &'e ManifestEntry) -> Self {
        Self::Partition { spec_id: entry.spec_id, key: &entry.partition_key }
    }
}

/// The delete files of a snapshot, each with its canonical location.
pub(super) struct DeleteIndex<'e>(HashMap<DeleteScope<'e>, Vec<(&'e ManifestEntry, String)>>);

impl<'e> DeleteIndex<'e> {
    pub(super) fn new(
        delete_files: &'e [ManifestEntry],
        specs: &[PartitionSpec],
        locations: &TableLocations,
    ) -> Result<Self, DataError> {
        let mut index = Self(HashMap::new());
        for entry in delete_files {
            index.0.entry(DeleteScope::for_delete_file(entry, specs)).or_default().push((entry, locations.resolve(&entry.path)?));
        }
        Ok(index)
    }

    /// Returns the deletes of a data file, and the number of deleted rows if it is known.
    pub(super) fn find_deletes(&self, data: &'e ManifestEntry) -> Result<(Vec<SnapshotDelete>, Option<u64>), DataError> {
        let path = data.path.as_bytes();
        let may_contain_path = |delete: &ManifestEntry| {
            delete.statistics.lower_bounds.get(FILE_PATH_FIELD).is_none_or(|lower| lower <= path)
                && delete.statistics.upper_bounds.get(FILE_PATH_FIELD).is_none_or(|upper| path <= upper)
        };
        let scopes = [DeleteScope::File(path), DeleteScope::for_partition(data), DeleteScope::Table];
        let candidates = scopes.iter().filter_map(|scope| self.0.get(scope)).flatten();

        let mut vector = None;
        let mut positions = Vec::new();
        for (delete, location) in candidates.filter(|(delete, _)| delete.sequence_number >= data.sequence_number) {
            let describe = |content| SnapshotDelete::File { location: location.clone(), content };
            match delete.content {
                FileContent::EqualityDeletes if delete.sequence_number > data.sequence_number => {
                    let message = "the Iceberg table has equality deletes, which are not supported; compact it, for example \
                                   with Spark's `rewrite_data_files`";
                    return Err(DataError::input(location, message));
                }
                FileContent::DeletionVector { .. } if vector.is_some() => {
                    return Err(DataError::input(
                        &data.path,
                        "the Iceberg snapshot is invalid: this file has two deletion vectors",
                    ));
                }
                FileContent::DeletionVector { offset, length } => {
                    delete.check_readable("puffin")?;
                    vector = Some((vec![describe(DeleteContent::Vector { offset, length })], Some(delete.rows)));
                }
                FileContent::PositionDeletes if may_contain_path(delete) => {
                    delete.check_readable("parquet")?;
                    positions.push(describe(DeleteContent::Positions { data_file: data.path.clone() }));
                }
                _ => {}
            }
        }
        let deleted_rows = positions.is_empty().then_some(0);
        Ok(vector.unwrap_or((positions, deleted_rows)))
    }
}

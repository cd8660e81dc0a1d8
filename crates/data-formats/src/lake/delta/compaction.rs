//! Compaction: selects the files that `OPTIMIZE` rewrites, and the order in which it combines them.

use std::collections::BTreeMap;
use std::sync::Arc;

use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;

use super::layout::DeltaLayout;
use super::log::DeltaDataFile;
use super::replay_cache::active_files;
use super::snapshot_access::{require_table, with_version};
use super::url_to_location;
use crate::lake::write_scope::{PartitionFilter, encode_partitions, parse_partitions};

/// `OPTIMIZE` combines the files below this size, which is half of that of new files.
const SMALL_FILE_BYTES: u64 = 64 << 20;

/// Returns the locations of the files to rewrite in the partitions that satisfy `filter`: all if their rows are to be sorted, and
/// otherwise those with deleted rows, and the small ones unless they are alone.
///
/// Each partition's files are in the order in which they were written, so rows that arrived together stay together.
pub async fn plan_compaction(
    stores: &StoreRegistry,
    table_dir: &str,
    version: Option<u64>,
    filter: Arc<dyn PartitionFilter>,
    sorts_rows: bool,
) -> Result<Vec<String>, DataError> {
    let log_stores = stores.clone();
    with_version(stores, table_dir, version, move |table, engine| {
        let snapshot = require_table(table)?;
        let layout = DeltaLayout::from_snapshot(&snapshot);
        let mut files = active_files(&log_stores, &snapshot, engine)?;
        files.retain(|file| sorts_rows || file.size < SMALL_FILE_BYTES || file.deletion_vector.is_some());
        files.sort_by_key(|file| file.modified_ms);

        // Writers spell a partition's values differently.
        let texts: Vec<_> = files.iter().map(|file| layout.order_partition_values(&file.partition_values)).collect();
        let values = parse_partitions(&layout.partition_schema()?, &texts)?;
        let keys = encode_partitions(&values)?;
        let mut groups: BTreeMap<&[u8], Vec<&DeltaDataFile>> = BTreeMap::new();
        for index in engine.runtime.block_on(filter.select(values))? {
            groups.entry(&keys[index as usize]).or_default().push(&files[index as usize]);
        }
        groups.retain(|_, files| sorts_rows || files.len() > 1 || files[0].deletion_vector.is_some());
        Ok(groups.values().flatten().map(|file| url_to_location(&file.url)).collect::<Result<_, _>>()?)
    })
    .await
}

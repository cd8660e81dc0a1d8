//! Content-based row IDs for rows that are read in place.
//!
//! Without a key, such a row's ID is the hash of its values and of the number of identical rows before it. The shard
//! writer gives the same IDs to the rows that it sorts, so a row is in the same split either way. Here identical rows are
//! found without moving any row, by two rounds of tasks:
//!
//! 1. Each *block* of consecutive shards writes the content hashes of its rows, grouped by their first byte, the *prefix*.
//! 2. Each range of prefixes reads its part of every block in order, and writes where repeated hashes occur.
//!
//! A block's file has the prefix of each row in row order, and then the rest of each hash, ordered by prefix and row. That
//! is 16 bytes per row. A file of duplicates has an offset for each block, and then the blocks' [`DUPLICATE_BYTES`] entries.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use datafusion::common::HashMap;
use futures::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::{MAX_CONCURRENT_OPENS, PinnedFile};
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_data_storage::stores::metadata_cache::ContentKey;
use sheaf_numeric::hash::content_row_id;

/// The number of distinct prefixes.
const PREFIXES: usize = 256;
/// The size of a hash without its prefix.
const SUFFIX_BYTES: usize = 15;
/// The size of the entry for the first repetition of a hash in a block: its index among the block's suffixes as a `u32`,
/// and the number of identical rows before it as a `u64`.
const DUPLICATE_BYTES: usize = 12;
/// The number of blocks to aim for.
const TARGET_BLOCKS: u64 = 1024;
/// The largest target size of a block, in rows.
const MAX_BLOCK_ROWS: u64 = 1 << 20;
/// The number of rows to aim for in a task that finds duplicates.
const DUPLICATE_TASK_ROWS: u64 = 1 << 20;
/// An upper bound on the memory that a task or a reader needs for each row, in bytes.
pub const WORKING_BYTES_PER_ROW: u64 = 64;

/// The files from which the IDs of a dataset's rows are read. The default stands for files that are not written yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ContentIds {
    /// The directory of the files.
    pub directory: String,
    /// The first row of each block, followed by the number of rows.
    block_bounds: Vec<u64>,
    /// The size of the file that each task wrote for its duplicates, or 0 if it found none.
    pub duplicate_file_sizes: Vec<u64>,
}

/// The number of a block's rows that have each prefix.
pub type PrefixCounts = Vec<u32>;

impl ContentIds {
    /// Divides rows into blocks of whole shards. A block starts at one of the shards in `unit_boundaries`, unless it would
    /// become too large. The blocks of a smaller table are its load units, so the worker that hashes rows also gets their shards.
    pub(crate) fn plan(directory: String, rows: u64, shard_rows: u32, unit_boundaries: &[u32]) -> Self {
        let target_rows = (rows / TARGET_BLOCKS).clamp(1, MAX_BLOCK_ROWS);
        let (mut block_bounds, mut block_start) = (vec![0], 0);
        for (shard, row) in (0..).zip((0..rows).step_by(shard_rows as usize)) {
            let length = row - block_start;
            if length >= 2 * MAX_BLOCK_ROWS || (length >= target_rows && unit_boundaries.binary_search(&shard).is_ok()) {
                block_bounds.push(row);
                block_start = row;
            }
        }
        block_bounds.push(rows);
        Self { directory, block_bounds, duplicate_file_sizes: Vec::new() }
    }

    /// Returns the number of blocks.
    pub fn count_blocks(&self) -> u32 {
        self.block_bounds.len().saturating_sub(1) as u32
    }

    /// Returns the rows of a block.
    pub fn block_rows(&self, block: u32) -> Range<u64> {
        self.block_bounds[block as usize]..self.block_bounds[block as usize + 1]
    }

    /// Returns the number of rows in the largest block.
    pub fn max_block_rows(&self) -> u64 {
        self.block_bounds.windows(2).map(|bounds| bounds[1] - bounds[0]).max().unwrap_or(0)
    }

    /// Returns the number of tasks that find duplicates, which divides the number of prefixes.
    pub fn count_duplicate_tasks(&self) -> u32 {
        self.rows().div_ceil(DUPLICATE_TASK_ROWS).clamp(1, PREFIXES as u64).next_power_of_two() as u32
    }

    /// Returns the number of rows in all blocks.
    pub fn rows(&self) -> u64 {
        self.block_bounds.last().copied().unwrap_or(0)
    }

    /// Writes the content hashes of a block's rows, which are in row order.
    pub async fn write_hashes(&self, stores: &StoreRegistry, block: u32, hashes: &[u128]) -> Result<PrefixCounts, DataError> {
        let file = self.hash_file(block);
        let mut bytes: Vec<u8> = hashes.iter().map(|hash| hash.to_be_bytes()[0]).collect();
        let counts = count_prefixes(&bytes);
        let mut next_index = first_indexes(&counts);
        bytes.resize(hashes.len() * (1 + SUFFIX_BYTES), 0);
        if bytes.len() as u64 != file.size {
            return Err(DataError::internal(file.location, "the number of hashes differs from the number of rows"));
        }
        let suffixes = bytes[hashes.len()..].as_chunks_mut::<SUFFIX_BYTES>().0;
        for hash in hashes {
            let [prefix, suffix @ ..] = hash.to_be_bytes();
            suffixes[next_index[usize::from(prefix)]] = suffix;
            next_index[usize::from(prefix)] += 1;
        }
        stores.put_with_block_checksums(&file.location, bytes.into()).await?;
        Ok(counts)
    }

    /// Finds the repeated hashes among one task's prefixes, given the results of [`Self::write_hashes`] for all blocks.
    /// Returns the size of the file that it wrote, or 0 if there are none.
    pub async fn write_duplicates(&self, stores: &StoreRegistry, task: u32, counts: &[PrefixCounts]) -> Result<u64, DataError> {
        let width = PREFIXES / self.count_duplicate_tasks() as usize;
        let prefixes = task as usize * width..(task as usize + 1) * width;
        let mut reads = Vec::new();
        for (block, counts) in (0..).zip(counts) {
            let (file, starts) = (self.hash_file(block), first_indexes(counts));
            let offset = |prefix: usize| (starts[PREFIXES] + starts[prefix] * SUFFIX_BYTES) as u64;
            let range = offset(prefixes.start)..offset(prefixes.end);
            reads.push(async move { file.open(stores)?.read(range).await.map(|suffixes| (block, starts, suffixes)) });
        }
        let mut blocks = futures::stream::iter(reads).buffered(MAX_CONCURRENT_OPENS).boxed();
        // For each hash, the number of its rows so far, and the last block that has an entry for it.
        let mut seen = HashMap::<[u8; 16], (u64, Option<u32>)>::new();
        let header_bytes = (counts.len() + 1) * size_of::<u64>();
        let (mut header, mut entries) = ((header_bytes as u64).to_le_bytes().to_vec(), Vec::new());
        while let Some((block, starts, suffixes)) = blocks.try_next().await? {
            let mut suffixes = suffixes.as_chunks::<SUFFIX_BYTES>().0.iter();
            for prefix in prefixes.clone() {
                for (index, suffix) in (starts[prefix]..starts[prefix + 1]).zip(&mut suffixes) {
                    let (rows, last_block) = seen.entry(join_hash(prefix as u8, suffix)).or_default();
                    if *rows > 0 && last_block.replace(block) != Some(block) {
                        entries.extend((index as u32).to_le_bytes());
                        entries.extend(rows.to_le_bytes());
                    }
                    *rows += 1;
                }
            }
            header.extend(((header_bytes + entries.len()) as u64).to_le_bytes());
        }
        if entries.is_empty() {
            return Ok(0);
        }
        let file = self.duplicate_file(task, (header.len() + entries.len()) as u64);
        stores.put_with_block_checksums(&file.location, [header, entries].concat().into()).await?;
        Ok(file.size)
    }

    /// Returns the block that contains a row, or an error if the files are not written yet.
    pub fn find_block(&self, row: u64) -> Result<u32, DataError> {
        match row < self.rows() && !self.duplicate_file_sizes.is_empty() {
            true => Ok(self.block_bounds.partition_point(|start| *start <= row) as u32 - 1),
            false => Err(DataError::internal("reader", "the row IDs have not been computed")),
        }
    }

    /// Returns the IDs of a block's rows, in row order.
    pub async fn read_block(&self, stores: &StoreRegistry, block: u32) -> Result<Arc<Vec<u128>>, DataError> {
        let file = self.hash_file(block);
        // The location contains the fingerprint of the dataset.
        let key = ContentKey::for_description(&file.location);
        if let Some(ids) = stores.input_cache().get(key).and_then(|ids| ids.downcast().ok()) {
            return Ok(ids);
        }
        let bytes = file.open(stores)?.read(0..file.size).await?;
        let (prefixes, suffixes) = bytes.split_at(bytes.len() / (1 + SUFFIX_BYTES));
        let suffixes = suffixes.as_chunks::<SUFFIX_BYTES>().0;
        let first_repetitions = self.read_duplicates(stores, block).await?;
        let mut next_index = first_indexes(&count_prefixes(prefixes));
        // For each hash that has been repeated, the number of its rows so far.
        let mut occurrences = HashMap::<u128, u64>::new();
        let row_id = |prefix: &u8| {
            let index = next_index[usize::from(*prefix)];
            next_index[usize::from(*prefix)] += 1;
            let hash = u128::from_be_bytes(join_hash(*prefix, &suffixes[index]));
            occurrences.extend(first_repetitions.get(&index).map(|earlier_rows| (hash, *earlier_rows)));
            content_row_id(hash, occurrences.get_mut(&hash).map_or(0, |rows| std::mem::replace(rows, *rows + 1)))
        };
        let ids = Arc::new(prefixes.iter().map(row_id).collect::<Vec<_>>());
        stores.input_cache().insert(key, Arc::<Vec<u128>>::clone(&ids), size_of_val(&ids[..]));
        Ok(ids)
    }

    /// Reads a block's entries from all files of duplicates.
    async fn read_duplicates(&self, stores: &StoreRegistry, block: u32) -> Result<HashMap<usize, u64>, DataError> {
        let mut reads = Vec::new();
        for (task, size) in (0..).zip(&self.duplicate_file_sizes).filter(|(_, size)| **size > 0) {
            let file = self.duplicate_file(task, *size);
            reads.push(async move {
                let (object, start) = (file.open(stores)?, u64::from(block) * size_of::<u64>() as u64);
                let offsets = object.read(start..start + 2 * size_of::<u64>() as u64).await?;
                let offsets = offsets.as_chunks().0;
                object.read(u64::from_le_bytes(offsets[0])..u64::from_le_bytes(offsets[1])).await
            });
        }
        let parts: Vec<Bytes> = futures::stream::iter(reads).buffered(MAX_CONCURRENT_OPENS).boxed().try_collect().await?;
        let decode = |&[a, b, c, d, earlier_rows @ ..]: &[u8; DUPLICATE_BYTES]| {
            (u32::from_le_bytes([a, b, c, d]) as usize, u64::from_le_bytes(earlier_rows))
        };
        Ok(parts.iter().flat_map(|entries| entries.as_chunks().0).map(decode).collect())
    }

    fn hash_file(&self, block: u32) -> PinnedFile {
        let Range { start, end } = self.block_rows(block);
        self.pin(format!("hashes-{start}-{end}"), (end - start) * (1 + SUFFIX_BYTES as u64))
    }

    fn duplicate_file(&self, task: u32, size: u64) -> PinnedFile {
        self.pin(format!("duplicates-{task}"), size)
    }

    fn pin(&self, name: String, size: u64) -> PinnedFile {
        PinnedFile::with_checksums(format!("{}/{name}", self.directory), name, size)
    }
}

fn count_prefixes(prefixes: &[u8]) -> PrefixCounts {
    let mut counts = vec![0; PREFIXES];
    prefixes.iter().for_each(|prefix| counts[usize::from(*prefix)] += 1);
    counts
}

/// Returns the index of the first suffix of each prefix, followed by the number of rows.
fn first_indexes(counts: &[u32]) -> Vec<usize> {
    let mut indexes = vec![0];
    for (prefix, count) in counts.iter().enumerate() {
        indexes.push(indexes[prefix] + *count as usize);
    }
    indexes
}

fn join_hash(prefix: u8, suffix: &[u8; SUFFIX_BYTES]) -> [u8; 16] {
    let mut hash = [prefix; 16];
    hash[1..].copy_from_slice(suffix);
    hash
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use sheaf_data_storage::stores::StoreOptions;

    use super::*;

    #[test]
    fn blocks_start_at_load_units_unless_those_are_huge() {
        let bounds = |rows, boundaries: &[u32]| ContentIds::plan(String::new(), rows, 1 << 16, boundaries).block_bounds;
        assert_eq!(bounds(5, &[0]), [0, 5]);
        assert_eq!(bounds(400_000, &[0, 1, 3, 4, 5]), [0, 1 << 16, 3 << 16, 4 << 16, 5 << 16, 400_000]);
        assert_eq!(bounds(1 << 27, &Vec::from_iter(0..2048))[..3], [0, 2 << 16, 4 << 16]);
        assert_eq!(bounds(5_000_000, &[0]), [0, 2 << 20, 4 << 20, 5_000_000]);
    }

    #[tokio::test]
    async fn identical_rows_are_numbered_across_blocks_and_tasks() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let stores = StoreRegistry::new(StoreOptions { local_roots: vec![root.clone()], ..StoreOptions::default() }).unwrap();
        // The last block stands for so many rows that four tasks find the duplicates. It is never read.
        let block_bounds = vec![0, 700, 701, 2000, 4 * DUPLICATE_TASK_ROWS];
        let mut ids = ContentIds { directory: root.display().to_string(), block_bounds, duplicate_file_sizes: Vec::new() };
        let content = |row: u128| if row.is_multiple_of(3) { row % 5 } else { row % 1500 };
        let hashes: Vec<u128> =
            (0..2000).map(|row| content(row).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835)).collect();
        let mut counts = Vec::new();
        for block in 0..3 {
            let Range { start, end } = ids.block_rows(block);
            counts.push(ids.write_hashes(&stores, block, &hashes[start as usize..end as usize]).await.unwrap());
        }
        assert!(ids.find_block(0).is_err());
        for task in 0..ids.count_duplicate_tasks() {
            let size = ids.write_duplicates(&stores, task, &counts).await.unwrap();
            ids.duplicate_file_sizes.push(size);
        }
        assert_eq!(ids.duplicate_file_sizes.len(), 4);
        assert_eq!([699, 700, 701].map(|row| ids.find_block(row).unwrap()), [0, 1, 2]);
        let mut found = Vec::new();
        for block in 0..3 {
            found.extend_from_slice(&ids.read_block(&stores, block).await.unwrap());
        }
        let identical_before = |row: usize| hashes[..row].iter().filter(|hash| **hash == hashes[row]).count() as u64;
        assert_eq!(found, (0..2000).map(|row| content_row_id(hashes[row], identical_before(row))).collect::<Vec<_>>());
    }
}

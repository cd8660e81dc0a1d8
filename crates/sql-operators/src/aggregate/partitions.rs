//! Hash partitioning of partial states on disk.

use std::sync::Arc;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::compute::{concat_batches, take_record_batch};
use datafusion::common::Result;
use datafusion::common::hash_utils::{RandomState, create_hashes};
use sheaf_sql_functions::values::column_words::mix_word;
use sheaf_sql_functions::values::sort_keys::normalize_floats;
use sheaf_sql_spill::spill_file::{SpillFile, SpillSegment, SpillSpace};

use super::splitting::{measure_columns, slice_batch};

/// The number of hash bits that each level of partitioning uses.
const LEVEL_BITS: u32 = 5;
/// The partition after the regular ones, for the key with the largest state.
const HOT_PARTITION: usize = 1 << LEVEL_BITS;
/// The number of rows that the state of a hot key takes at least.
const MIN_HOT_ROWS: usize = 64;
const MAX_BUFFER_BYTES: usize = 8 << 20;

/// All partial states of some keys.
#[derive(Clone, Default)]
pub(super) struct SpilledPartition {
    pub(super) batches: Vec<SpillSegment>,
    /// The number of times that the states were partitioned.
    pub(super) level: u32,
    first_hash: Option<u64>,
    /// Whether further partitioning can separate the keys.
    pub(super) has_several_hashes: bool,
}

pub(super) struct Partitioner {
    file: Arc<SpillFile>,
    key_count: usize,
    level: u32,
    /// Isolating a hot key at once saves writing its values again at each level.
    hot_hash: Option<u64>,
    partitions: Vec<SpilledPartition>,
    buffer: Vec<RecordBatch>,
    buffered_bytes: usize,
    max_buffered_bytes: usize,
}

impl Partitioner {
    /// Finds the hot key in `sample`, a batch whose first `key_count` columns are the keys.
    pub(super) fn try_new(space: &SpillSpace, sample: &RecordBatch, key_count: usize, level: u32) -> Result<Self> {
        let hashes = hash_keys(sample, key_count)?;
        let longest_run = hashes.chunk_by(|a, b| a == b).max_by_key(|run| run.len());
        Ok(Self {
            file: space.disk.create_file()?,
            key_count,
            level,
            hot_hash: longest_run.filter(|run| run.len() >= MIN_HOT_ROWS).map(|run| run[0]),
            partitions: vec![SpilledPartition { level: level + 1, ..SpilledPartition::default() }; HOT_PARTITION + 1],
            buffer: Vec::new(),
            buffered_bytes: 0,
            max_buffered_bytes: MAX_BUFFER_BYTES.min(space.memory_bytes / 8),
        })
    }

    pub(super) fn add(&mut self, states: RecordBatch) -> Result<()> {
        let is_large = measure_columns(states.columns()) >= self.max_buffered_bytes;
        for slice in slice_batch(states, usize::MAX) {
            self.buffered_bytes += measure_columns(slice.columns());
            self.buffer.push(slice);
            if self.buffered_bytes >= self.max_buffered_bytes {
                self.flush()?;
            }
        }
        // A buffered slice would keep the whole batch in memory.
        if is_large { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<()> {
        let Some(schema) = self.buffer.first().map(RecordBatch::schema) else { return Ok(()) };
        let states = concat_batches(&schema, &std::mem::take(&mut self.buffer))?;
        self.buffered_bytes = 0;

        let mut partition_rows: Vec<Vec<u32>> = vec![Vec::new(); self.partitions.len()];
        for (row, hash) in hash_keys(&states, self.key_count)?.into_iter().enumerate() {
            // Mixing makes the partition independent of the one that a shuffle chose.
            let bits = mix_word(0, hash).rotate_left(self.level * LEVEL_BITS) >> (64 - LEVEL_BITS);
            let index = if self.hot_hash == Some(hash) { HOT_PARTITION } else { bits as usize };
            let partition = &mut self.partitions[index];
            partition.has_several_hashes |= *partition.first_hash.get_or_insert(hash) != hash;
            partition_rows[index].push(row as u32);
        }
        for (partition, rows) in self.partitions.iter_mut().zip(partition_rows).filter(|(_, rows)| !rows.is_empty()) {
            partition.batches.push(self.file.append_batch(&take_record_batch(&states, &UInt32Array::from(rows))?)?);
        }
        Ok(())
    }

    /// Returns the partitions that have rows.
    pub(super) fn finish(mut self) -> Result<Vec<SpilledPartition>> {
        self.flush()?;
        self.partitions.retain(|partition| !partition.batches.is_empty());
        Ok(self.partitions)
    }
}

fn hash_keys(states: &RecordBatch, key_count: usize) -> Result<Vec<u64>> {
    let keys = states.columns()[..key_count].iter().map(normalize_floats).collect::<Result<Vec<_>>>()?;
    let mut hashes = vec![0; states.num_rows()];
    create_hashes(&keys, &RandomState::with_seed(1), &mut hashes)?;
    Ok(hashes)
}

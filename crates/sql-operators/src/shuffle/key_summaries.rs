//! Blocked Bloom filters, sampling and range bounds over key columns.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, BooleanArray, RecordBatch, UInt32Array, UInt64Array, make_comparator};
use arrow::buffer::BooleanBuffer;
use arrow::compute::{SortColumn, SortOptions, filter_record_batch, lexsort_to_indices, take_record_batch};
use arrow::datatypes::{SchemaRef, UInt64Type};
use datafusion::common::Result;
use datafusion::common::hash_utils::create_hashes;
use datafusion::execution::SendableRecordBatchStream;
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::physical_plan::repartition::REPARTITION_RANDOM_STATE;
use futures::TryStreamExt;
use serde::{Deserialize, Serialize};

/// The number of keys per 64-bit word of a Bloom filter, with which about 0.5% of all other keys pass.
const KEYS_PER_WORD: usize = 4;
/// 2⁶⁴ divided by the golden ratio. Its multiples are evenly spread, and have no short period.
const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

/// The number of partitions from which a quantile of all rows is faster in ranges than in one task.
pub const MIN_QUANTILE_PARTITIONS: usize = 16;

/// A summary of rows that consist only of keys.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub enum KeySummary {
    /// The words of a Bloom filter that is sized for a number of keys.
    BloomFilter {
        /// The expected number of keys.
        keys: usize,
    },
    /// A sample of the rows.
    Sample {
        /// The mean distance between two sampled rows.
        step: usize,
    },
}

/// The use of a summary on rows whose last columns are keys.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum SummaryUse {
    /// Drops the rows whose keys are not in the filter. An absent filter drops none.
    BloomFilter {
        /// The number of key columns.
        keys: usize,
    },
    /// Appends a label that a hash shuffle sends to the partition of the row's range.
    Ranges {
        /// The direction of each key.
        order: Vec<KeyOrder>,
        /// The number of ranges.
        ranges: usize,
    },
}

/// The serializable form of [`SortOptions`].
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct KeyOrder {
    /// Whether the largest value comes first.
    pub descending: bool,
    /// Whether nulls precede all values.
    pub nulls_first: bool,
}

impl KeyOrder {
    fn options(self) -> SortOptions {
        SortOptions { descending: self.descending, nulls_first: self.nulls_first }
    }
}

/// Hashes keys as a shuffle does. Keys that can meet in a partitioned join therefore have equal hashes.
fn hash_keys(keys: &[ArrayRef]) -> Result<Vec<u64>> {
    let mut hashes = vec![0; keys[0].len()];
    create_hashes(keys, REPARTITION_RANDOM_STATE.random_state(), &mut hashes)?;
    Ok(hashes)
}

/// Returns the word of a Bloom filter that holds a hash, and its four bits in that word.
fn locate(hash: u64, words: usize) -> (usize, u64) {
    let mixed = (hash ^ (hash >> 32)).wrapping_mul(GOLDEN_RATIO);
    let bits = [8, 14, 20, 26].iter().fold(0_u64, |bits, shift| bits | (1_u64 << ((mixed >> shift) & 63)));
    ((((mixed >> 32) * words as u64) >> 32) as usize, bits)
}

/// Returns the words of a Bloom filter that contains the keys of all rows.
pub async fn build_bloom_filter(
    mut input: SendableRecordBatchStream,
    keys: usize,
    schema: SchemaRef,
    reservation: MemoryReservation,
) -> Result<RecordBatch> {
    let count = keys / KEYS_PER_WORD + 1;
    reservation.try_grow(count * size_of::<u64>())?;
    let mut words = vec![0_u64; count];
    while let Some(batch) = input.try_next().await? {
        for hash in hash_keys(batch.columns())? {
            let (word, bits) = locate(hash, count);
            words[word] |= bits;
        }
    }
    Ok(RecordBatch::try_new(schema, vec![Arc::new(UInt64Array::from(words))])?)
}

/// Returns the rows whose keys may be in the filter.
pub fn apply_bloom_filter(filter: &RecordBatch, keys: &[ArrayRef], rows: RecordBatch) -> Result<RecordBatch> {
    let words = filter.column(0).as_primitive::<UInt64Type>().values();
    if words.is_empty() {
        return Ok(rows);
    }
    let hashes = hash_keys(keys)?;
    let selected = BooleanBuffer::collect_bool(hashes.len(), |row| {
        let (word, bits) = locate(hashes[row], words.len());
        words[word] & bits == bits
    });
    Ok(filter_record_batch(&rows, &BooleanArray::new(selected, None))?)
}

/// Returns about one of every `step` rows. `position` carries the state from one batch to the next.
pub fn sample_rows(batch: &RecordBatch, step: usize, position: &mut u64) -> Result<RecordBatch> {
    let limit = u64::MAX / step.max(1) as u64;
    let selected = BooleanBuffer::collect_bool(batch.num_rows(), |_| {
        *position = position.wrapping_add(GOLDEN_RATIO);
        *position <= limit
    });
    Ok(filter_record_batch(batch, &BooleanArray::new(selected, None))?)
}

/// Returns the first key of every range but the first. The order of the sample's rows does not affect them.
pub fn find_bounds(sample: RecordBatch, order: &[KeyOrder], ranges: usize) -> Result<RecordBatch> {
    if sample.num_rows() == 0 {
        return Ok(sample);
    }
    let keys = sample.columns().iter().zip(order);
    let keys: Vec<_> =
        keys.map(|(values, order)| SortColumn { values: Arc::clone(values), options: Some(order.options()) }).collect();
    let sorted = lexsort_to_indices(&keys, None)?;
    let bounds = UInt32Array::from_iter_values((1..ranges).map(|range| sorted.value(range * sorted.len() / ranges)));
    Ok(take_record_batch(&sample, &bounds)?)
}

/// Returns the label of each row's range.
pub fn label_ranges(bounds: &RecordBatch, keys: &[ArrayRef], order: &[KeyOrder], labels: &[u32]) -> Result<ArrayRef> {
    let mut comparators = Vec::new();
    for ((bound, key), order) in bounds.columns().iter().zip(keys).zip(order) {
        comparators.push(make_comparator(bound, key, order.options())?);
    }
    let starts_before = |bound: usize, row: usize| {
        comparators.iter().map(|compare| compare(bound, row)).find(|order| order.is_ne()) != Some(Ordering::Greater)
    };
    let indices: Vec<usize> = (0..bounds.num_rows()).collect();
    let ranges = (0..keys[0].len()).map(|row| indices.partition_point(|&bound| starts_before(bound, row)));
    Ok(Arc::new(UInt32Array::from_iter_values(ranges.map(|range| labels[range]))))
}

/// Returns, for each partition of a hash shuffle, the smallest number that is sent to it.
pub fn find_partition_labels(partitions: usize) -> Result<Vec<u32>> {
    let mut labels = vec![None; partitions];
    let mut numbers = 0..partitions as u32;
    while labels.contains(&None) {
        let hashes = hash_keys(&[Arc::new(UInt32Array::from_iter_values(numbers.clone())) as ArrayRef])?;
        for (number, hash) in numbers.clone().zip(hashes) {
            labels[(hash % partitions as u64) as usize].get_or_insert(number);
        }
        numbers = numbers.end..2 * numbers.end;
    }
    Ok(labels.into_iter().flatten().collect())
}

//! The canonical order in which prepared rows are materialized: by the hash that selects the bucket (hash partition),
//! then by the hash of the key, then by content.
//!
//! The order is total, except among identical rows. Sorting all rows at once and merging sorted runs therefore give the
//! same sequence.

use std::cmp::Ordering;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::buffer::ScalarBuffer;
use arrow::compute::concat_batches;
use datafusion::common::{DataFusionError, Result as QueryResult};
use sheaf_data_formats::columns::gather::take_rows;
use sheaf_data_formats::columns::rowid::RowValues;
use sheaf_data_storage::error::DataError;
use sheaf_numeric::hash::ValueHasher;
use sheaf_sql_spill::external_sort::{RowComparison, RowOrder};

use super::{RowOrdering, sink_error, sort_hashes};

/// Rows in canonical order, with the hashes that they are sorted by.
#[derive(Debug, Clone)]
pub struct SortedRows {
    /// The rows.
    pub batch: RecordBatch,
    /// The hash whose top bits select each row's bucket: that of the ranking query if there is one, otherwise the sort
    /// hash.
    pub(super) bucket_hashes: ScalarBuffer<u128>,
    /// The hash of each row's key, or of its content if there is no key.
    pub(super) sort_hashes: ScalarBuffer<u128>,
}

impl SortedRows {
    /// Sorts the rows in memory.
    pub fn sort(batch: RecordBatch, ordering: &RowOrdering) -> Result<Self, DataError> {
        // `from_sorted` only computes the hashes, so it also works on unsorted rows.
        let unsorted = Self::from_sorted(batch, ordering)?;
        let sort_indices = unsorted.find_order()?;
        let reorder =
            |hashes: &[u128]| sort_indices.values().iter().map(|row| hashes[*row as usize]).collect::<ScalarBuffer<u128>>();
        let sorted_hashes = reorder(&unsorted.sort_hashes);
        let bucket_hashes =
            if ordering.query_id_column.is_some() { reorder(&unsorted.bucket_hashes) } else { sorted_hashes.clone() };
        Ok(Self {
            batch: take_rows(&unsorted.batch, &sort_indices).map_err(sink_error)?,
            bucket_hashes,
            sort_hashes: sorted_hashes,
        })
    }

    /// Returns the row numbers of unsorted rows in canonical order.
    fn find_order(&self) -> Result<UInt32Array, DataError> {
        // The bits that all hashes share, such as those of their bucket, would only cause ties.
        let differences = self.bucket_hashes.iter().fold(1_u128, |bits, hash| bits | (hash ^ self.bucket_hashes[0]));
        let shared_bits = differences.leading_zeros();
        let mut keys = sort_prefixes(self.bucket_hashes.iter().map(|hash| ((hash << shared_bits) >> 96) as u32))?;

        let mut comparator = RowComparator::new(std::slice::from_ref(self))?;
        for ties in find_ties(&mut keys) {
            ties.sort_by(|a, b| comparator.compare((0, *a as u32 as usize), (0, *b as u32 as usize)));
        }
        Ok(to_row_numbers(&keys))
    }

    /// Computes the hashes of rows that are in canonical order already.
    pub fn from_sorted(batch: RecordBatch, ordering: &RowOrdering) -> Result<Self, DataError> {
        let row_hashes = ScalarBuffer::from(sort_hashes(&batch, &ordering.key)?);
        let buckets = if ordering.query_id_column.is_some() {
            ScalarBuffer::from(ordering.bucket_hashes(&batch)?)
        } else {
            row_hashes.clone()
        };
        Ok(Self { batch, bucket_hashes: buckets, sort_hashes: row_hashes })
    }

    /// Returns the number of rows.
    pub fn num_rows(&self) -> usize {
        self.batch.num_rows()
    }

    pub(super) fn slice(&self, offset: usize, rows: usize) -> Self {
        let (buckets, sort_hashes) = (self.bucket_hashes.slice(offset, rows), self.sort_hashes.slice(offset, rows));
        Self { batch: self.batch.slice(offset, rows), bucket_hashes: buckets, sort_hashes }
    }

    /// Returns these rows followed by `other`.
    pub(super) fn concat(&self, other: &Self) -> Result<Self, DataError> {
        Ok(Self {
            batch: concat_batches(self.batch.schema_ref(), [&self.batch, &other.batch]).map_err(sink_error)?,
            bucket_hashes: self.bucket_hashes.iter().chain(other.bucket_hashes.iter()).copied().collect(),
            sort_hashes: self.sort_hashes.iter().chain(other.sort_hashes.iter()).copied().collect(),
        })
    }
}

impl RowOrder for RowOrdering {
    fn sort(&self, rows: &RecordBatch) -> QueryResult<UInt32Array> {
        let order = SortedRows::from_sorted(rows.clone(), self).and_then(|unsorted| unsorted.find_order());
        order.map_err(|error| DataFusionError::External(Box::new(error)))
    }

    fn compare<'a>(&'a self, left: &'a RecordBatch, right: &'a RecordBatch) -> QueryResult<RowComparison<'a>> {
        // Only the rows that are compared are hashed.
        let compare = move |left_row, right_row| -> Result<Ordering, DataError> {
            let left = SortedRows::from_sorted(left.slice(left_row, 1), self)?;
            let right = SortedRows::from_sorted(right.slice(right_row, 1), self)?;
            Ok(RowComparator::new(&[left, right])?.compare((0, 0), (1, 0)))
        };
        Ok(Box::new(move |left, right| compare(left, right).map_err(|error| DataFusionError::External(Box::new(error)))))
    }
}

/// Sorts rows into canonical order, and hashes only those that tie in the low 32 bits of their `prefixes`. These bits must
/// never descend in that order.
pub fn sort_by_hash_prefix(batch: &RecordBatch, prefixes: &[u64], ordering: &RowOrdering) -> Result<RecordBatch, DataError> {
    let mut keys = sort_prefixes(prefixes.iter().map(|prefix| *prefix as u32))?;

    // The tied rows of all prefixes are sorted together, and then take each other's places.
    let tied_keys: Vec<u64> = find_ties(&mut keys).flatten().map(|key| *key).collect();
    let tied_rows = take_rows(batch, &to_row_numbers(&tied_keys)).map_err(sink_error)?;
    let order = SortedRows::from_sorted(tied_rows, ordering)?.find_order()?;
    for (key, index) in find_ties(&mut keys).flatten().zip(order.values().iter()) {
        *key = tied_keys[*index as usize];
    }
    take_rows(batch, &to_row_numbers(&keys)).map_err(sink_error)
}

/// Returns ascending keys, each of which has a prefix in its high half and the row's number in its low half.
fn sort_prefixes(prefixes: impl ExactSizeIterator<Item = u32>) -> Result<Vec<u64>, DataError> {
    let rows = u32::try_from(prefixes.len()).map_err(|_| sink_error("cannot sort more than 2^32 rows in memory"))?;
    let mut keys: Vec<u64> = prefixes.zip(0..rows).map(|(prefix, row)| (u64::from(prefix) << 32) | u64::from(row)).collect();
    keys.sort_unstable();
    Ok(keys)
}

fn find_ties(keys: &mut [u64]) -> impl Iterator<Item = &mut [u64]> {
    keys.chunk_by_mut(|a, b| a >> 32 == b >> 32).filter(|ties| ties.len() > 1)
}

fn to_row_numbers(keys: &[u64]) -> UInt32Array {
    UInt32Array::from_iter_values(keys.iter().map(|key| *key as u32))
}

/// Compares rows of several batches, each named by the index of its batch and its row number.
struct RowComparator<'a> {
    batches: &'a [SortedRows],
    values: Vec<RowValues<'a>>,
    /// Scratch buffers for the serialized values of the two rows.
    left: ValueHasher,
    right: ValueHasher,
}

impl<'a> RowComparator<'a> {
    fn new(batches: &'a [SortedRows]) -> Result<Self, DataError> {
        let values = batches.iter().map(|rows| RowValues::new(rows.batch.columns())).collect::<Result<_, _>>()?;
        Ok(Self { batches, values, left: ValueHasher::new(), right: ValueHasher::new() })
    }

    fn compare(&mut self, a: (usize, usize), b: (usize, usize)) -> Ordering {
        let hashes =
            |(batch, row): (usize, usize)| (self.batches[batch].bucket_hashes[row], self.batches[batch].sort_hashes[row]);
        let by_hashes = hashes(a).cmp(&hashes(b));
        by_hashes.then_with(|| {
            self.left.clear();
            self.right.clear();
            self.values[a.0].append(&mut self.left, a.1);
            self.values[b.0].append(&mut self.right, b.1);
            self.left.content().cmp(self.right.content())
        })
    }
}

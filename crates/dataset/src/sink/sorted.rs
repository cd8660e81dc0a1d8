//! The canonical order in which prepared rows are materialized: by the hash that selects the bucket (hash partition),
//! then by the hash of the key, then by content.
//!
//! The order is total, except among identical rows. Sorting all rows at once and merging sorted runs therefore give the
//! same sequence.

use std::cmp::Ordering;

use arrow::array::{RecordBatch, UInt32Array};
use arrow::buffer::ScalarBuffer;
use arrow::compute::{concat_batches, interleave_record_batch, take_record_batch};
use sheaf_formats::rowid::RowValues;
use sheaf_numeric::hash::ValueHasher;
use sheaf_storage::error::DataError;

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
        let rows = u32::try_from(unsorted.num_rows()).map_err(|_| sink_error("cannot sort more than 2^32 rows in memory"))?;
        // The top 32 bits of the hash and the row number fit one integer. Only ties need the full comparison.
        let packed = |(hash, row): (&u128, u32)| ((hash >> 96) as u64) << 32 | u64::from(row);
        let mut sort_indices: Vec<u64> = unsorted.bucket_hashes.iter().zip(0..rows).map(packed).collect();
        sort_indices.sort_unstable();
        let mut comparator = RowComparator::new(std::slice::from_ref(&unsorted))?;
        for ties in sort_indices.chunk_by_mut(|a, b| a >> 32 == b >> 32).filter(|ties| ties.len() > 1) {
            ties.sort_by(|a, b| comparator.compare((0, *a as u32 as usize), (0, *b as u32 as usize)));
        }
        let sort_indices = UInt32Array::from_iter_values(sort_indices.into_iter().map(|packed| packed as u32));
        let reorder =
            |hashes: &[u128]| sort_indices.values().iter().map(|row| hashes[*row as usize]).collect::<ScalarBuffer<u128>>();
        let sorted_hashes = reorder(&unsorted.sort_hashes);
        let bucket_hashes =
            if ordering.query_id_column.is_some() { reorder(&unsorted.bucket_hashes) } else { sorted_hashes.clone() };
        Ok(Self {
            batch: take_record_batch(&unsorted.batch, &sort_indices).map_err(sink_error)?,
            bucket_hashes,
            sort_hashes: sorted_hashes,
        })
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

    /// Performs one step of a k-way merge, given the next rows of each run.
    ///
    /// Removes and returns all rows that no later row of any run can precede. At least one of `heads` is empty
    /// afterwards, and the caller must refill or drop it before the next step. There must be at least one head, and
    /// each must have rows.
    pub fn merge_step(heads: &mut [Self]) -> Result<Self, DataError> {
        let mut emitted_row_counts = Vec::with_capacity(heads.len());
        // The rows to emit, as `(run, row)` pairs.
        let mut order: Vec<(usize, usize)> = Vec::new();
        {
            let mut comparator = RowComparator::new(heads)?;
            let last_rows = heads.iter().enumerate().map(|(run, head)| (run, head.num_rows() - 1));
            // No row after the smallest of the heads' last rows is safe to emit yet.
            let bound =
                last_rows.min_by(|a, b| comparator.compare(*a, *b)).ok_or_else(|| sink_error("there are no runs to merge"))?;
            for (run, head) in heads.iter().enumerate() {
                let previous_len = order.len();
                order
                    .extend((0..head.num_rows()).map(|row| (run, row)).take_while(|row| comparator.compare(*row, bound).is_le()));
                emitted_row_counts.push(order.len() - previous_len);
            }
            // The stable sort finds the ascending runs and merges them.
            order.sort_by(|a, b| comparator.compare(*a, *b));
        }
        let batches: Vec<&RecordBatch> = heads.iter().map(|head| &head.batch).collect();
        let merged = Self {
            batch: interleave_record_batch(&batches, &order).map_err(sink_error)?,
            bucket_hashes: order.iter().map(|(run, row)| heads[*run].bucket_hashes[*row]).collect(),
            sort_hashes: order.iter().map(|(run, row)| heads[*run].sort_hashes[*row]).collect(),
        };
        for (head, emitted_row_counts) in heads.iter_mut().zip(emitted_row_counts) {
            *head = head.slice(emitted_row_counts, head.num_rows() - emitted_row_counts);
        }
        Ok(merged)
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

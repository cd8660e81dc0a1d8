//! Computes the output of the sort-free window operator, one bucket at a time.
//!
//! Results are needed only for *marked* rows, that is, rows with a true flag column. An *entity* is one value of the
//! `PARTITION BY` key, and a *bucket* is a group of entities that is small enough to sort within the CPU caches. The
//! *events* are the input rows that the window functions aggregate.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, UInt32Array};
use arrow::compute::take_arrays;
use datafusion::common::Result;
use datafusion::execution::memory_pool::MemoryReservation;

use super::entity_partitions::{EntitySlot, PartitionedRun, SortedBucket};
use super::frames::FrameBounds;
use super::input_buffer::MarkedWindowSpec;
use super::range_aggregates::RangeAggregator;

/// A row for which window results are needed.
#[derive(Debug, Clone, Copy)]
pub(super) struct MarkedRow {
    /// The bucket of the row's entity, and the entity's index in that bucket.
    pub(super) slot: EntitySlot,
    /// The row's `ORDER BY` position.
    pub(super) time: i64,
    /// The row's index among the marked rows.
    pub(super) row: u32,
}

/// An iterator that yields one result batch per bucket.
pub(super) struct BucketResults {
    pub(super) spec: Arc<MarkedWindowSpec>,
    /// Keeps the memory of the buffered input reserved until the iterator is dropped.
    pub(super) _memory: MemoryReservation,
    /// The events, in chunks that are each grouped by bucket.
    pub(super) runs: Vec<PartitionedRun>,
    /// The input columns of the marked rows, indexed by [`MarkedRow::row`].
    pub(super) marked_batch: RecordBatch,
    /// The marked rows that remain to be processed, sorted by slot and time.
    pub(super) pending: std::vec::IntoIter<MarkedRow>,
}

impl Iterator for BucketResults {
    type Item = Result<RecordBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        let remaining_rows = self.pending.as_slice();
        let bucket = remaining_rows.first()?.slot.bucket();
        let count = remaining_rows.partition_point(|row| row.slot.bucket() == bucket);
        let batch = self.evaluate_bucket(&remaining_rows[..count]);
        // Advance past the rows of this bucket.
        self.pending.nth(count - 1);
        Some(batch)
    }
}

impl BucketResults {
    /// Returns the marked rows of one bucket with their window results appended.
    fn evaluate_bucket(&self, marked_rows: &[MarkedRow]) -> Result<RecordBatch> {
        let (spec, frames, last_slot) = (&self.spec, &self.spec.windows.frames, marked_rows[marked_rows.len() - 1].slot);
        let bucket = SortedBucket::from_runs(&self.runs, last_slot)?;
        let bounds = self.frame_bounds(&bucket, marked_rows);
        let mut results: Vec<(usize, ArrayRef)> = Vec::new();
        // Evaluate the calls grouped by argument, so that they share one aggregator, and then restore the order of the
        // calls.
        for (argument, column) in bucket.arguments.iter().enumerate() {
            let mut aggregator = RangeAggregator::new(column);
            for (call_index, call) in
                spec.windows.calls.iter().enumerate().filter(|(call_index, _)| spec.argument_indices[*call_index] == argument)
            {
                results.push((call_index, aggregator.evaluate(call, &bounds[call.frame], frames[call.frame].start.is_none())?));
            }
        }
        results.sort_by_key(|(call, _)| *call);
        let rows = UInt32Array::from_iter_values(marked_rows.iter().map(|marked_row| marked_row.row));
        let mut columns = take_arrays(self.marked_batch.columns(), &rows, None)?;
        columns.extend(results.into_iter().map(|(_, column)| column));
        Ok(RecordBatch::try_new(Arc::clone(&spec.output), columns)?)
    }

    /// Returns the bounds of each frame for each marked row, found by binary search.
    fn frame_bounds(&self, bucket: &SortedBucket, marked_rows: &[MarkedRow]) -> Vec<Vec<FrameBounds>> {
        let (order, frames) = (&self.spec.order, &self.spec.windows.frames);
        let mut bounds_by_frame: Vec<Vec<FrameBounds>> = Vec::new();
        for frame in frames {
            // Most frames have the same end offset, so reuse the end bounds of an earlier frame.
            let same_end = frames
                .iter()
                .zip(&bounds_by_frame)
                .find(|(other, _)| other.end == frame.end)
                .map(|(_, earlier_bounds)| earlier_bounds);
            let row_bounds = |(row_index, row): (usize, &MarkedRow)| {
                let entity_rows = bucket.rows(row.slot);
                let (times, last) = (&bucket.times[entity_rows.clone()], order.before(row.time, frame.end));
                let to = same_end.map_or_else(
                    || entity_rows.start + times.partition_point(|time| *time <= last),
                    |earlier_bounds| earlier_bounds[row_index].end,
                );
                let first = frame.start.map(|offset| order.before(row.time, offset));
                let from = entity_rows.start + first.map_or(0, |first| times.partition_point(|time| *time < first));
                FrameBounds { start: from.min(to), end: to }
            };
            bounds_by_frame.push(marked_rows.iter().enumerate().map(row_bounds).collect());
        }
        bounds_by_frame
    }
}

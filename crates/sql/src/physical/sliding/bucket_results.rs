//! Computes the window results of marked rows, one bucket of entities at a time.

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
    pub(super) slot: EntitySlot,
    pub(super) at: i64,
    /// The row's index among the marked rows.
    pub(super) row: u32,
}

/// An iterator that yields one result batch per bucket.
pub(super) struct BucketResults {
    pub(super) shape: Arc<MarkedWindowSpec>,
    pub(super) _memory: MemoryReservation,
    pub(super) runs: Vec<PartitionedRun>,
    pub(super) marked: RecordBatch,
    /// The marked rows that remain to be processed, sorted by slot and time.
    pub(super) pending: std::vec::IntoIter<MarkedRow>,
}

impl Iterator for BucketResults {
    type Item = Result<RecordBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        let rest = self.pending.as_slice();
        let bucket = rest.first()?.slot.bucket();
        let count = rest.partition_point(|row| row.slot.bucket() == bucket);
        let batch = self.evaluate_bucket(&rest[..count]);
        self.pending.nth(count - 1);
        Some(batch)
    }
}

impl BucketResults {
    /// Returns the marked rows of one bucket with their window results appended.
    fn evaluate_bucket(&self, marked_rows: &[MarkedRow]) -> Result<RecordBatch> {
        let (shape, frames, last) = (&self.shape, &self.shape.windows.frames, marked_rows[marked_rows.len() - 1].slot);
        let bucket = SortedBucket::from_runs(&self.runs, last)?;
        let spans = self.frame_bounds(&bucket, marked_rows);
        let mut found: Vec<(usize, ArrayRef)> = Vec::new();
        for (argument, column) in bucket.arguments.iter().enumerate() {
            let mut column = RangeAggregator::new(column);
            for (at, call) in shape.windows.calls.iter().enumerate().filter(|(at, _)| shape.argument_indices[*at] == argument) {
                found.push((at, column.evaluate(call, &spans[call.frame], frames[call.frame].start.is_none())?));
            }
        }
        found.sort_by_key(|(call, _)| *call);
        let rows = UInt32Array::from_iter_values(marked_rows.iter().map(|marked_rows| marked_rows.row));
        let mut columns = take_arrays(self.marked.columns(), &rows, None)?;
        columns.extend(found.into_iter().map(|(_, column)| column));
        Ok(RecordBatch::try_new(Arc::clone(&shape.output), columns)?)
    }

    /// Returns the bounds of each frame for each marked row, found by binary search.
    fn frame_bounds(&self, bucket: &SortedBucket, marked_rows: &[MarkedRow]) -> Vec<Vec<FrameBounds>> {
        let (order, frames) = (&self.shape.order, &self.shape.windows.frames);
        let mut all: Vec<Vec<FrameBounds>> = Vec::new();
        for frame in frames {
            // Most frames have the same end offset, so reuse the end bounds of an earlier frame.
            let same_end = frames.iter().zip(&all).find(|(other, _)| other.end == frame.end).map(|(_, spans)| spans);
            let span = |(at, row): (usize, &MarkedRow)| {
                let entity_rows = bucket.rows(row.slot);
                let (times, last) = (&bucket.at[entity_rows.clone()], order.before(row.at, frame.end));
                let to =
                    same_end.map_or_else(|| entity_rows.start + times.partition_point(|at| *at <= last), |spans| spans[at].to);
                let first = frame.start.map(|by| order.before(row.at, by));
                let from = entity_rows.start + first.map_or(0, |first| times.partition_point(|at| *at < first));
                FrameBounds { from: from.min(to), to }
            };
            all.push(marked_rows.iter().enumerate().map(span).collect());
        }
        all
    }
}

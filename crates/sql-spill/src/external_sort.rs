//! External merge sort: spills sorted runs when the memory is full, and merges them.
//!
//! The merge works in rounds instead of row by row. It holds about one batch of each run. No row on disk precedes the
//! smallest of their last rows, so a round sorts and returns all rows up to that one.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::sync::Arc;

use arrow::array::{RecordBatch, UInt32Array};
use datafusion::common::Result;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};

use crate::measure::{compact_batch, measure_batch};
use crate::row_buffer::{BATCH_BYTES, RowBuffer, SelectedRows, concatenate};
use crate::spill_file::{BatchReader, BatchWriter, SpillDisk, SpillFile, SpillSegment};

/// The number of batches into which a full buffer is divided. About a third as many runs can be merged at once.
const BATCHES_PER_RUN: usize = 192;
/// The size below which a batch of a run would cost more time than it saves memory.
const MIN_BATCH_BYTES: usize = 128 << 10;
/// The number of runs that share a file. The oldest runs are merged first, so their file can then be removed.
const RUNS_PER_FILE: usize = 16;

/// Compares a row of one batch with a row of another.
pub type RowComparison<'a> = Box<dyn FnMut(usize, usize) -> Result<Ordering> + 'a>;

/// An order of rows.
pub trait RowOrder: Send + Sync {
    /// Returns the row numbers of a batch in this order.
    fn sort(&self, rows: &RecordBatch) -> Result<UInt32Array>;

    /// Returns a comparison for a few pairs of rows of two batches.
    fn compare<'a>(&'a self, left: &'a RecordBatch, right: &'a RecordBatch) -> Result<RowComparison<'a>>;
}

/// A sorted run on disk.
struct Run {
    segment: SpillSegment,
    /// The memory for merging this run: two copies of one and a half batches.
    merge_bytes: usize,
}

/// A run that is being merged.
struct Cursor {
    unread: BatchReader,
    pending: RecordBatch,
    /// The number of pending rows at or below which the next batch is read.
    refill_rows: usize,
}

/// Sorts one stream of rows.
pub struct ExternalSorter {
    order: Arc<dyn RowOrder>,
    buffer: RowBuffer,
    disk: SpillDisk,
    batch_rows: usize,
    runs: VecDeque<Run>,
    /// The file for the next run, and the number of runs that it has.
    file: Option<(Arc<SpillFile>, usize)>,
    /// The size of the last full buffer, which is also the memory of a merge.
    run_bytes: usize,
}

impl ExternalSorter {
    /// Creates a sorter whose output has at most `batch_rows` rows per batch.
    pub fn new(order: Arc<dyn RowOrder>, buffer: RowBuffer, disk: SpillDisk, batch_rows: usize) -> Self {
        Self { order, buffer, disk, batch_rows, runs: VecDeque::new(), file: None, run_bytes: 0 }
    }

    /// Reads all input, and returns its rows in order.
    pub async fn sort(
        mut self,
        mut input: BoxStream<'static, Result<RecordBatch>>,
    ) -> Result<BoxStream<'static, Result<RecordBatch>>> {
        while let Some(batch) = input.try_next().await? {
            if !self.buffer.push(batch) {
                self.run_bytes = self.buffer.bytes;
                let sorted = self.sort_buffer()?;
                self.write_run(Some(sorted), Vec::new()).await?;
            }
        }
        drop(input);

        let sorted = self.sort_buffer()?;
        let batch_rows = self.batch_rows;
        let mut cursors = Vec::new();
        let unspilled = if self.runs.is_empty() {
            self.buffer.shrink_to(&sorted);
            Some(Ok(sorted))
        } else {
            // Merge groups of runs until all that remain can be open at once.
            self.write_run(Some(sorted), Vec::new()).await?;
            cursors = self.open_runs()?;
            while !self.runs.is_empty() {
                self.file = None;
                self.write_run(None, cursors).await?;
                cursors = self.open_runs()?;
            }
            None
        };

        // This iterator also keeps the reservation until the last row is read.
        let merged = std::iter::from_fn(move || self.merge_round(&mut cursors).transpose());
        let rounds = stream::iter(unspilled.into_iter().chain(merged));
        Ok(rounds.map_ok(move |rows| stream::iter(rows.into_batches(batch_rows, BATCH_BYTES))).try_flatten().boxed())
    }

    fn sort_buffer(&mut self) -> Result<SelectedRows> {
        let rows = self.buffer.take()?;
        Ok(SelectedRows { indices: self.order.sort(&rows)?, rows })
    }

    /// Writes a new run, from either sorted rows or other runs. It yields after each round, so that a task can be canceled.
    async fn write_run(&mut self, mut sorted: Option<SelectedRows>, mut cursors: Vec<Cursor>) -> Result<()> {
        let (file, run_count) = match self.file.take() {
            Some((file, run_count)) if run_count < RUNS_PER_FILE => (file, run_count),
            _ => (self.disk.create_file()?, 0),
        };
        let mut writer = BatchWriter::new(&file, &self.buffer.schema)?;
        self.file = Some((file, run_count + 1));

        let batch_bytes = (self.run_bytes / BATCHES_PER_RUN).max(MIN_BATCH_BYTES);
        let mut largest_batch = MIN_BATCH_BYTES;
        if sorted.is_none() {
            sorted = self.merge_round(&mut cursors)?;
        }
        while let Some(rows) = sorted {
            for batch in rows.into_batches(self.batch_rows, batch_bytes) {
                let batch = batch?;
                largest_batch = largest_batch.max(measure_batch(&batch));
                writer.write(&batch)?;
            }
            tokio::task::yield_now().await;
            sorted = self.merge_round(&mut cursors)?;
        }
        self.runs.push_back(Run { segment: writer.finish()?, merge_bytes: 3 * largest_batch });
        Ok(())
    }

    /// Opens as many of the oldest runs as fit in memory, and at least two.
    fn open_runs(&mut self) -> Result<Vec<Cursor>> {
        let mut cursors = Vec::new();
        let mut bytes = 0;
        while self.runs.front().is_some_and(|run| cursors.len() < 2 || bytes + run.merge_bytes <= self.run_bytes)
            && let Some(run) = self.runs.pop_front()
        {
            bytes += run.merge_bytes;
            let pending = RecordBatch::new_empty(Arc::clone(&self.buffer.schema));
            cursors.push(Cursor { unread: run.segment.read_batches()?, pending, refill_rows: 0 });
        }
        self.buffer.memory.resize(bytes);
        Ok(cursors)
    }

    /// Returns the next rows of a merge, or `None` at its end.
    fn merge_round(&self, cursors: &mut Vec<Cursor>) -> Result<Option<SelectedRows>> {
        for cursor in &mut *cursors {
            if cursor.pending.num_rows() <= cursor.refill_rows
                && let Some(batch) = cursor.unread.next().transpose()?
            {
                cursor.refill_rows = batch.num_rows() / 2;
                // A slice of string views would keep the buffers of all earlier batches.
                cursor.pending = concatenate(&self.buffer.schema, vec![compact_batch(&cursor.pending)?, batch])?;
            }
        }
        cursors.retain(|cursor| cursor.pending.num_rows() > 0);
        if cursors.is_empty() {
            return Ok(None);
        }
        let rows = concatenate(&self.buffer.schema, take_leading_rows(cursors, self.order.as_ref())?)?;
        Ok(Some(SelectedRows { indices: self.order.sort(&rows)?, rows }))
    }
}

/// Removes the pending rows that do not follow the last pending row of any run.
fn take_leading_rows(cursors: &mut [Cursor], order: &dyn RowOrder) -> Result<Vec<RecordBatch>> {
    let mut bound = &cursors[0].pending;
    for Cursor { pending, .. } in &cursors[1..] {
        if order.compare(pending, bound)?(pending.num_rows() - 1, bound.num_rows() - 1)?.is_lt() {
            bound = pending;
        }
    }
    let bound = bound.clone();
    let bound_row = bound.num_rows() - 1;

    let mut pieces = Vec::new();
    for cursor in cursors {
        // Find the first row after the bound by bisection.
        let mut undecided = 0..cursor.pending.num_rows();
        let mut compare = order.compare(&cursor.pending, &bound)?;
        while !undecided.is_empty() {
            let middle = undecided.start + undecided.len() / 2;
            if compare(middle, bound_row)?.is_le() { undecided.start = middle + 1 } else { undecided.end = middle }
        }
        drop(compare);

        if undecided.start > 0 {
            pieces.push(cursor.pending.slice(0, undecided.start));
            cursor.pending = cursor.pending.slice(undecided.start, cursor.pending.num_rows() - undecided.start);
        }
    }
    Ok(pieces)
}

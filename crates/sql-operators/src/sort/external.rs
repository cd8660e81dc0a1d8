//! External merge sort: spills sorted runs when the memory is full, and merges them.
//!
//! The merge works in rounds instead of row by row. It holds about one batch of each run. No row on disk precedes the
//! smallest of their last rows, so a round sorts and returns all rows up to that one.

use std::collections::VecDeque;
use std::sync::Arc;

use arrow::array::RecordBatch;
use datafusion::common::Result;
use datafusion::execution::SendableRecordBatchStream;
use datafusion::execution::spill_file::SpillFile;
use datafusion::physical_plan::SpillManager;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};

use super::buffer::{BATCH_BYTES, RowBuffer, Selection, compact_batch, concatenate, measure_batch};
use super::keys::{RowComparator, SortKey, key_columns};
use super::permutation::Permutation;

/// The number of batches into which a full buffer is divided. About a third as many runs can be merged at once.
const BATCHES_PER_RUN: usize = 192;
/// The size of the buffer with which DataFusion reads a spill file. Smaller batches would save little memory.
const READ_BUFFER_BYTES: usize = 128 << 10;

/// A sorted run on disk.
struct Run {
    file: Arc<dyn SpillFile>,
    /// The memory for merging this run: two copies of one and a half batches.
    merge_bytes: usize,
}

/// A run that is being merged.
struct Cursor {
    unread: stream::Fuse<SendableRecordBatchStream>,
    pending: RecordBatch,
    /// The number of pending rows at or below which the next batch is read.
    refill_rows: usize,
}

/// Sorts one partition.
pub(super) struct ExternalSorter {
    keys: Arc<[SortKey]>,
    buffer: RowBuffer,
    spills: SpillManager,
    batch_rows: usize,
    runs: VecDeque<Run>,
    /// The size of the last full buffer, which is also the memory of a merge.
    run_bytes: usize,
}

impl ExternalSorter {
    pub(super) fn new(keys: Arc<[SortKey]>, buffer: RowBuffer, spills: SpillManager, batch_rows: usize) -> Self {
        Self { keys, buffer, spills, batch_rows, runs: VecDeque::new(), run_bytes: 0 }
    }

    /// Reads all input, and returns its rows in order.
    pub(super) async fn sort(mut self, mut input: SendableRecordBatchStream) -> Result<BoxStream<'static, Result<RecordBatch>>> {
        while let Some(batch) = input.try_next().await? {
            if !self.buffer.push(batch) {
                self.run_bytes = self.buffer.bytes;
                let sorted = sort_batch(self.buffer.take()?, &self.keys)?;
                self.write_run(Some(sorted), Vec::new()).await?;
            }
        }
        drop(input);

        let sorted = sort_batch(self.buffer.take()?, &self.keys)?;
        let batch_rows = self.batch_rows;
        let mut cursors = Vec::new();
        let unspilled = if self.runs.is_empty() {
            self.buffer.shrink_to(&sorted);
            Some(Ok(sorted))
        } else {
            self.write_run(Some(sorted), Vec::new()).await?;
            cursors = self.open_runs()?;
            while !self.runs.is_empty() {
                self.write_run(None, cursors).await?;
                cursors = self.open_runs()?;
            }
            None
        };
        // This stream also keeps the reservation until the last row is read.
        let merged = stream::try_unfold((self, cursors), |(sorter, mut cursors)| async move {
            let round = sorter.merge_round(&mut cursors).await;
            round.map(|rows| rows.map(|rows| (rows, (sorter, cursors))))
        });
        let rounds = stream::iter(unspilled).chain(merged);
        Ok(rounds.map_ok(move |rows| stream::iter(rows.into_batches(batch_rows, BATCH_BYTES))).try_flatten().boxed())
    }

    /// Writes a new run, from either sorted rows or other runs.
    async fn write_run(&mut self, mut sorted: Option<Selection>, mut cursors: Vec<Cursor>) -> Result<()> {
        let mut file = self.spills.create_in_progress_file("sort")?;
        let batch_bytes = (self.run_bytes / BATCHES_PER_RUN).max(READ_BUFFER_BYTES);
        let mut largest_batch = READ_BUFFER_BYTES;
        if sorted.is_none() {
            sorted = self.merge_round(&mut cursors).await?;
        }
        while let Some(rows) = sorted {
            for batch in rows.into_batches(self.batch_rows, batch_bytes) {
                let batch = batch?;
                largest_batch = largest_batch.max(measure_batch(&batch));
                file.append_batch(&batch)?;
            }
            sorted = self.merge_round(&mut cursors).await?;
        }
        self.runs.extend(file.finish()?.map(|file| Run { file, merge_bytes: 3 * largest_batch }));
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
            let unread = self.spills.read_spill_as_stream_unbuffered(run.file, None)?.fuse();
            cursors.push(Cursor { unread, pending: RecordBatch::new_empty(Arc::clone(&self.buffer.schema)), refill_rows: 0 });
        }
        self.buffer.memory.resize(bytes);
        Ok(cursors)
    }

    /// Returns the next rows of a merge, or `None` at its end.
    async fn merge_round(&self, cursors: &mut Vec<Cursor>) -> Result<Option<Selection>> {
        for cursor in &mut *cursors {
            if cursor.pending.num_rows() <= cursor.refill_rows
                && let Some(batch) = cursor.unread.try_next().await?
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
        let rows = concatenate(&self.buffer.schema, take_leading_rows(cursors, &self.keys)?)?;
        sort_batch(rows, &self.keys).map(Some)
    }
}

fn sort_batch(rows: RecordBatch, keys: &[SortKey]) -> Result<Selection> {
    let indices = Permutation::sort(rows.num_rows(), &key_columns(keys, &rows)?)?.into_indices();
    Ok(Selection { rows, indices })
}

/// Removes the pending rows that do not follow the last pending row of any run.
fn take_leading_rows(cursors: &mut [Cursor], keys: &[SortKey]) -> Result<Vec<RecordBatch>> {
    let columns = cursors.iter().map(|cursor| key_columns(keys, &cursor.pending)).collect::<Result<Vec<_>>>()?;
    let mut bound_columns = &columns[0];
    let mut bound_row = cursors[0].pending.num_rows() - 1;
    for (cursor, columns) in cursors.iter().zip(&columns).skip(1) {
        let last_row = cursor.pending.num_rows() - 1;
        if RowComparator::new(columns, bound_columns).compare(last_row, bound_row)?.is_lt() {
            bound_columns = columns;
            bound_row = last_row;
        }
    }

    let mut pieces = Vec::new();
    for (cursor, columns) in cursors.iter_mut().zip(&columns) {
        let mut comparator = RowComparator::new(columns, bound_columns);
        let mut undecided = 0..cursor.pending.num_rows();
        while !undecided.is_empty() {
            let middle = undecided.start + undecided.len() / 2;
            if comparator.compare(middle, bound_row)?.is_le() { undecided.start = middle + 1 } else { undecided.end = middle }
        }
        if undecided.start > 0 {
            pieces.push(cursor.pending.slice(0, undecided.start));
            cursor.pending = cursor.pending.slice(undecided.start, cursor.pending.num_rows() - undecided.start);
        }
    }
    Ok(pieces)
}

//! Streaming evaluation of sliding windows over sorted input. Only the earlier rows that later frames still need are
//! retained.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::compute::{concat, concat_batches, filter_record_batch, partition};
use arrow::datatypes::SchemaRef;
use datafusion::common::Result;
use datafusion::execution::SendableRecordBatchStream;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::{StreamExt, stream};

use super::WindowSpec;
use super::frames::{BufferedRows, FrameBounds, OrderPositions};
use super::incremental::WindowCallState;

/// The minimum number of new rows to process at a time. At least as many new rows as retained rows are also required,
/// which amortizes copying the retained rows.
const MIN_CHUNK_ROWS: usize = 8192;

/// Returns a stream of the rows of the sorted `input` with the window results appended.
pub(super) fn sliding_window_stream(
    input: SendableRecordBatchStream,
    windows: Arc<WindowSpec>,
    schema: SchemaRef,
) -> SendableRecordBatchStream {
    let states = windows.calls.iter().map(super::WindowCall::initial_state).collect();
    let last_frames = vec![FrameBounds::default(); windows.frames.len()];
    let retained = RetainedRows { columns: Vec::new(), rows: 0, base: 0, partition_start: 0, last_frames, states };
    let window_stream = SlidingWindowStream {
        input,
        windows,
        schema: Arc::clone(&schema),
        pending_batches: Vec::new(),
        retained,
        input_exhausted: false,
    };
    let rows = stream::try_unfold(window_stream, |mut window_stream| async move {
        Ok(window_stream.next().await?.map(|batch| (batch, window_stream)))
    });
    Box::pin(RecordBatchStreamAdapter::new(schema, rows))
}

/// The buffered columns, their window partitions, their `ORDER BY` positions, and the mask of rows to emit.
type ChunkInput<'a> = (&'a [ArrayRef], &'a [Range<usize>], Option<&'a OrderPositions>, Option<&'a BooleanArray>);

/// The state of [`sliding_window_stream`].
struct SlidingWindowStream {
    input: SendableRecordBatchStream,
    windows: Arc<WindowSpec>,
    schema: SchemaRef,
    /// Rows whose frames are not complete yet.
    pending_batches: Vec<RecordBatch>,
    retained: RetainedRows,
    input_exhausted: bool,
}

/// Rows that were already emitted but may still fall into the frames of later rows.
struct RetainedRows {
    /// The partition keys, the order column and the function arguments.
    columns: Vec<ArrayRef>,
    rows: usize,
    /// The global index of the first retained row.
    base: usize,
    /// The global index at which the last row's partition starts.
    partition_start: usize,
    /// The frame bounds of the last row.
    last_frames: Vec<FrameBounds>,
    /// The running state of each window function call.
    states: Vec<WindowCallState>,
}

impl SlidingWindowStream {
    async fn next(&mut self) -> Result<Option<RecordBatch>> {
        while !self.input_exhausted {
            match self.input.next().await {
                Some(batch) => self.pending_batches.push(batch?),
                None => self.input_exhausted = true,
            }
            let pending_rows: usize = self.pending_batches.iter().map(RecordBatch::num_rows).sum();
            if pending_rows > 0 && (self.input_exhausted || pending_rows >= MIN_CHUNK_ROWS.max(self.retained.rows)) {
                let rows = concat_batches(&self.input.schema(), &std::mem::take(&mut self.pending_batches))?;
                if let Some(batch) = self.process_chunk(rows)? {
                    return Ok(Some(batch));
                }
            }
        }
        Ok(None)
    }

    /// Returns the rows whose frames are complete, with their window results. The other rows stay in `pending_batches`.
    fn process_chunk(&mut self, rows: RecordBatch) -> Result<Option<RecordBatch>> {
        let (windows, retained_rows) = (Arc::clone(&self.windows), self.retained.rows);
        let columns = self.retained.concat_with(&windows, &rows)?;
        let total_rows = retained_rows + rows.num_rows();
        let partitions = match windows.partition_by.len() {
            0 => std::iter::once(0..total_rows).collect(),
            key_count => partition(&columns[..key_count])?.ranges(),
        };
        let positions = windows.order.as_ref().map(|order| order.positions(&columns[windows.partition_by.len()])).transpose()?;
        // A `RANGE` frame includes the row's peers, so the last peer group is incomplete until the input ends.
        let end = match windows.frames.iter().all(|frame| frame.is_rows_frame) || self.input_exhausted {
            true => total_rows,
            false => last_peer_group_start(&partitions, positions.as_ref(), total_rows),
        };
        let ready_count = end - retained_rows;
        self.pending_batches.push(rows.slice(ready_count, rows.num_rows() - ready_count));
        if ready_count == 0 {
            return Ok(None);
        }
        let (ready_rows, output_mask) = (
            rows.slice(0, ready_count),
            windows.marker_column.map(|marker_column| output_row_mask(&rows.slice(0, ready_count), marker_column)),
        );
        let mut output_columns = match &output_mask {
            Some(output_mask) => filter_record_batch(&ready_rows, output_mask)?.columns().to_vec(),
            None => ready_rows.columns().to_vec(),
        };
        let chunk = (&columns[..], &partitions[..], positions.as_ref(), output_mask.as_ref());
        output_columns.extend(self.retained.compute(&windows, chunk, retained_rows..end)?);
        Ok(Some(RecordBatch::try_new(Arc::clone(&self.schema), output_columns)?))
    }
}

/// Returns the mask of the rows whose `marker_column` is true. The last row is always included, because the next chunk
/// continues from its frame.
fn output_row_mask(rows: &RecordBatch, marker_column: usize) -> BooleanArray {
    let (flags, last) = (rows.column(marker_column).as_boolean(), rows.num_rows() - 1);
    (0..rows.num_rows()).map(|row| Some(row == last || (flags.is_valid(row) && flags.value(row)))).collect()
}

/// Returns the index of the last row's first peer. These rows must wait, because the next batch may contain more peers.
fn last_peer_group_start(partitions: &[Range<usize>], positions: Option<&OrderPositions>, total_rows: usize) -> usize {
    let (Some(last), Some(positions)) = (partitions.last(), positions) else { return total_rows };
    let peer_count =
        positions.values[last.clone()].iter().rev().take_while(|position| **position == positions.values[total_rows - 1]).count();
    total_rows - peer_count
}

impl RetainedRows {
    /// Returns the retained columns with those of `rows` appended.
    fn concat_with(&self, windows: &WindowSpec, rows: &RecordBatch) -> Result<Vec<ArrayRef>> {
        let order = windows.order.iter().map(|order| &order.expr);
        let arguments = windows.calls.iter().map(|call| &call.argument);
        let exprs = windows.partition_by.iter().chain(order).chain(arguments);
        let new_values = exprs.map(|expr| expr.evaluate(rows)?.into_array(rows.num_rows()));
        let concatenated_columns = new_values.enumerate().map(|(index, new_values)| match self.columns.get(index) {
            Some(retained) => Ok(concat(&[retained.as_ref(), new_values?.as_ref()])?),
            None => new_values,
        });
        concatenated_columns.collect()
    }

    /// Evaluates every call for the rows in `ready`, then retains the rows that later frames need.
    fn compute(
        &mut self,
        windows: &WindowSpec,
        (columns, partitions, positions, output_mask): ChunkInput<'_>,
        ready: Range<usize>,
    ) -> Result<Vec<ArrayRef>> {
        let (base, end) = (self.base, ready.end);
        let buffered_rows =
            BufferedRows { base, partitions, partition_start: self.partition_start, positions, ready, row_mask: output_mask };
        let frame_bounds: Vec<Vec<FrameBounds>> = windows
            .frames
            .iter()
            .zip(&mut self.last_frames)
            .map(|(frame, last_frame)| buffered_rows.frame_bounds(*frame, last_frame))
            .collect();
        let arguments = &columns[columns.len() - windows.calls.len()..];
        let calls = windows.calls.iter().zip(arguments).zip(&mut self.states);
        let values = calls.map(|((call, column), state)| {
            let unbounded_start = windows.frames[call.frame].start.is_none();
            call.evaluate(state, &frame_bounds[call.frame], (column, base), unbounded_start)
        });
        let values = values.collect::<Result<Vec<_>>>()?;
        let last_partition = partitions.iter().find(|partition| partition.contains(&(end - 1)));
        // A partition that starts at row 0 of the buffer may have started earlier, so keep the recorded start in that
        // case.
        self.partition_start = last_partition
            .filter(|partition| partition.start > 0)
            .map_or(self.partition_start, |partition| base + partition.start);
        // Drop the rows that no frame needs any more. Always retain the last row, to detect whether its partition
        // continues.
        let first_needed_rows =
            windows.frames.iter().zip(&self.last_frames).map(|(frame, last_frame)| {
                if frame.start.is_some() { last_frame.start.min(last_frame.end) } else { last_frame.end }
            });
        let first_retained_row = first_needed_rows.min().unwrap_or(base + end).min(base + end - 1) - base;
        self.columns = columns.iter().map(|column| column.slice(first_retained_row, end - first_retained_row)).collect();
        (self.rows, self.base) = (end - first_retained_row, base + first_retained_row);
        Ok(values)
    }
}

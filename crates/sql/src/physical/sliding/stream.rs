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
    let spans = vec![FrameBounds::default(); windows.frames.len()];
    let retained = RetainedRows { columns: Vec::new(), rows: 0, base: 0, partition_start: 0, spans, states };
    let sliding =
        SlidingWindowStream { input, windows, schema: Arc::clone(&schema), waiting: Vec::new(), retained, ended: false };
    let rows = stream::try_unfold(sliding, |mut sliding| async move { Ok(sliding.next().await?.map(|batch| (batch, sliding))) });
    Box::pin(RecordBatchStreamAdapter::new(schema, rows))
}

/// The buffered columns, their window partitions, their `ORDER BY` positions, and the mask of wanted rows.
type ChunkInput<'a> = (&'a [ArrayRef], &'a [Range<usize>], Option<&'a OrderPositions>, Option<&'a BooleanArray>);

struct SlidingWindowStream {
    input: SendableRecordBatchStream,
    windows: Arc<WindowSpec>,
    schema: SchemaRef,
    /// Rows whose frames are not complete yet.
    waiting: Vec<RecordBatch>,
    retained: RetainedRows,
    ended: bool,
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
    spans: Vec<FrameBounds>,
    states: Vec<WindowCallState>,
}

impl SlidingWindowStream {
    async fn next(&mut self) -> Result<Option<RecordBatch>> {
        while !self.ended {
            match self.input.next().await {
                Some(batch) => self.waiting.push(batch?),
                None => self.ended = true,
            }
            let waiting: usize = self.waiting.iter().map(RecordBatch::num_rows).sum();
            if waiting > 0 && (self.ended || waiting >= MIN_CHUNK_ROWS.max(self.retained.rows)) {
                let rows = concat_batches(&self.input.schema(), &std::mem::take(&mut self.waiting))?;
                if let Some(batch) = self.process_chunk(rows)? {
                    return Ok(Some(batch));
                }
            }
        }
        Ok(None)
    }

    /// Returns the rows whose frames are complete, with their window results. The other rows stay in `waiting`.
    fn process_chunk(&mut self, rows: RecordBatch) -> Result<Option<RecordBatch>> {
        let (windows, before) = (Arc::clone(&self.windows), self.retained.rows);
        let columns = self.retained.concat_with(&windows, &rows)?;
        let total_rows = before + rows.num_rows();
        let partitions = match windows.partition_by.len() {
            0 => std::iter::once(0..total_rows).collect(),
            by => partition(&columns[..by])?.ranges(),
        };
        let positions = windows.order.as_ref().map(|order| order.positions(&columns[windows.partition_by.len()])).transpose()?;
        let end = match windows.frames.iter().all(|frame| frame.by_rows) || self.ended {
            true => total_rows,
            false => last_peer_group_start(&partitions, positions.as_ref(), total_rows),
        };
        let ready = end - before;
        self.waiting.push(rows.slice(ready, rows.num_rows() - ready));
        if ready == 0 {
            return Ok(None);
        }
        let (ready_rows, wanted) =
            (rows.slice(0, ready), windows.marker_column.map(|flag| wanted_rows(&rows.slice(0, ready), flag)));
        let mut out = match &wanted {
            Some(wanted) => filter_record_batch(&ready_rows, wanted)?.columns().to_vec(),
            None => ready_rows.columns().to_vec(),
        };
        let block = (&columns[..], &partitions[..], positions.as_ref(), wanted.as_ref());
        out.extend(self.retained.compute(&windows, block, before..end)?);
        Ok(Some(RecordBatch::try_new(Arc::clone(&self.schema), out)?))
    }
}

/// Returns the mask of marked rows. The last row is always included, because the next chunk continues from its frame.
fn wanted_rows(rows: &RecordBatch, flag: usize) -> BooleanArray {
    let (flags, last) = (rows.column(flag).as_boolean(), rows.num_rows() - 1);
    (0..rows.num_rows()).map(|row| Some(row == last || (flags.is_valid(row) && flags.value(row)))).collect()
}

/// Returns the index of the last row's first peer. These rows must wait, because the next batch may contain more peers.
fn last_peer_group_start(partitions: &[Range<usize>], positions: Option<&OrderPositions>, total_rows: usize) -> usize {
    let (Some(last), Some(positions)) = (partitions.last(), positions) else { return total_rows };
    let same = positions.at[last.clone()].iter().rev().take_while(|at| **at == positions.at[total_rows - 1]).count();
    total_rows - same
}

impl RetainedRows {
    /// Returns the retained columns with those of `rows` appended.
    fn concat_with(&self, windows: &WindowSpec, rows: &RecordBatch) -> Result<Vec<ArrayRef>> {
        let order = windows.order.iter().map(|order| &order.expr);
        let arguments = windows.calls.iter().map(|call| &call.argument);
        let exprs = windows.partition_by.iter().chain(order).chain(arguments);
        let new = exprs.map(|expr| expr.evaluate(rows)?.into_array(rows.num_rows()));
        let both = new.enumerate().map(|(at, new)| match self.columns.get(at) {
            Some(retained) => Ok(concat(&[retained.as_ref(), new?.as_ref()])?),
            None => new,
        });
        both.collect()
    }

    fn compute(
        &mut self,
        windows: &WindowSpec,
        (columns, partitions, positions, wanted): ChunkInput<'_>,
        ready: Range<usize>,
    ) -> Result<Vec<ArrayRef>> {
        let (base, end) = (self.base, ready.end);
        let block = BufferedRows { base, partitions, partition_start: self.partition_start, positions, ready, wanted };
        let spans: Vec<Vec<FrameBounds>> =
            windows.frames.iter().zip(&mut self.spans).map(|(frame, span)| block.frame_bounds(*frame, span)).collect();
        let arguments = &columns[columns.len() - windows.calls.len()..];
        let calls = windows.calls.iter().zip(arguments).zip(&mut self.states);
        let values = calls.map(|((call, column), state)| {
            let grows = windows.frames[call.frame].start.is_none();
            call.evaluate(state, &spans[call.frame], (column, base), grows)
        });
        let values = values.collect::<Result<Vec<_>>>()?;
        let last = partitions.iter().find(|partition| partition.contains(&(end - 1)));
        self.partition_start =
            last.filter(|partition| partition.start > 0).map_or(self.partition_start, |partition| base + partition.start);
        // Drop the rows that no frame needs any more. Always retain the last row, to detect whether its partition
        // continues.
        let needed = windows
            .frames
            .iter()
            .zip(&self.spans)
            .map(|(frame, span)| if frame.start.is_some() { span.from.min(span.to) } else { span.to });
        let first = needed.min().unwrap_or(base + end).min(base + end - 1) - base;
        self.columns = columns.iter().map(|column| column.slice(first, end - first)).collect();
        (self.rows, self.base) = (end - first, base + first);
        Ok(values)
    }
}

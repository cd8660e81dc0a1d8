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

use super::Windows;
use super::calls::State;
use super::frames::{Block, Places, Span};

/// The minimum number of new rows to process at a time. At least as many new rows as retained rows are also required,
/// which amortizes copying the retained rows.
const LEAST: usize = 8192;

/// Returns a stream of the rows of the sorted `input` with the window results appended.
pub(super) fn over(input: SendableRecordBatchStream, windows: Arc<Windows>, schema: SchemaRef) -> SendableRecordBatchStream {
    let states = windows.calls.iter().map(super::Call::start).collect();
    let spans = vec![Span::default(); windows.frames.len()];
    let known = Known { columns: Vec::new(), rows: 0, base: 0, began: 0, spans, states };
    let sliding = Sliding { input, windows, schema: Arc::clone(&schema), waiting: Vec::new(), known, ended: false };
    let rows = stream::try_unfold(sliding, |mut sliding| async move { Ok(sliding.next().await?.map(|batch| (batch, sliding))) });
    Box::pin(RecordBatchStreamAdapter::new(schema, rows))
}

/// The buffered columns, their window partitions, their `ORDER BY` positions, and the mask of wanted rows.
type Given<'a> = (&'a [ArrayRef], &'a [Range<usize>], Option<&'a Places>, Option<&'a BooleanArray>);

struct Sliding {
    input: SendableRecordBatchStream,
    windows: Arc<Windows>,
    schema: SchemaRef,
    /// Rows whose frames are not complete yet.
    waiting: Vec<RecordBatch>,
    known: Known,
    ended: bool,
}

/// Rows that were already emitted but may still fall into the frames of later rows.
struct Known {
    /// The partition keys, the order column and the function arguments.
    columns: Vec<ArrayRef>,
    rows: usize,
    /// The global index of the first retained row.
    base: usize,
    /// The global index at which the last row's partition starts.
    began: usize,
    /// The frame bounds of the last row.
    spans: Vec<Span>,
    states: Vec<State>,
}

impl Sliding {
    async fn next(&mut self) -> Result<Option<RecordBatch>> {
        while !self.ended {
            match self.input.next().await {
                Some(batch) => self.waiting.push(batch?),
                None => self.ended = true,
            }
            let waiting: usize = self.waiting.iter().map(RecordBatch::num_rows).sum();
            if waiting > 0 && (self.ended || waiting >= LEAST.max(self.known.rows)) {
                let rows = concat_batches(&self.input.schema(), &std::mem::take(&mut self.waiting))?;
                if let Some(batch) = self.take(rows)? {
                    return Ok(Some(batch));
                }
            }
        }
        Ok(None)
    }

    /// Returns the rows whose frames are complete, with their window results. The other rows stay in `waiting`.
    fn take(&mut self, rows: RecordBatch) -> Result<Option<RecordBatch>> {
        let (windows, before) = (Arc::clone(&self.windows), self.known.rows);
        let columns = self.known.followed_by(&windows, &rows)?;
        let all = before + rows.num_rows();
        let partitions = match windows.by.len() {
            0 => std::iter::once(0..all).collect(),
            by => partition(&columns[..by])?.ranges(),
        };
        let places = windows.order.as_ref().map(|order| order.places(&columns[windows.by.len()])).transpose()?;
        let end = match windows.frames.iter().all(|frame| frame.by_rows) || self.ended {
            true => all,
            false => last_peers(&partitions, places.as_ref(), all),
        };
        let ready = end - before;
        self.waiting.push(rows.slice(ready, rows.num_rows() - ready));
        if ready == 0 {
            return Ok(None);
        }
        let (known, wanted) = (rows.slice(0, ready), windows.only.map(|flag| wanted(&rows.slice(0, ready), flag)));
        let mut out = match &wanted {
            Some(wanted) => filter_record_batch(&known, wanted)?.columns().to_vec(),
            None => known.columns().to_vec(),
        };
        let block = (&columns[..], &partitions[..], places.as_ref(), wanted.as_ref());
        out.extend(self.known.compute(&windows, block, before..end)?);
        Ok(Some(RecordBatch::try_new(Arc::clone(&self.schema), out)?))
    }
}

/// Returns the mask of marked rows. The last row is always included, because the next chunk continues from its frame.
fn wanted(rows: &RecordBatch, flag: usize) -> BooleanArray {
    let (flags, last) = (rows.column(flag).as_boolean(), rows.num_rows() - 1);
    (0..rows.num_rows()).map(|row| Some(row == last || (flags.is_valid(row) && flags.value(row)))).collect()
}

/// Returns the index of the last row's first peer. These rows must wait, because the next batch may contain more peers.
fn last_peers(partitions: &[Range<usize>], places: Option<&Places>, all: usize) -> usize {
    let (Some(last), Some(places)) = (partitions.last(), places) else { return all };
    let same = places.at[last.clone()].iter().rev().take_while(|at| **at == places.at[all - 1]).count();
    all - same
}

impl Known {
    /// Returns the retained columns with those of `rows` appended.
    fn followed_by(&self, windows: &Windows, rows: &RecordBatch) -> Result<Vec<ArrayRef>> {
        let order = windows.order.iter().map(|order| &order.expr);
        let arguments = windows.calls.iter().map(|call| &call.argument);
        let exprs = windows.by.iter().chain(order).chain(arguments);
        let new = exprs.map(|expr| expr.evaluate(rows)?.into_array(rows.num_rows()));
        let both = new.enumerate().map(|(at, new)| match self.columns.get(at) {
            Some(known) => Ok(concat(&[known.as_ref(), new?.as_ref()])?),
            None => new,
        });
        both.collect()
    }

    fn compute(
        &mut self,
        windows: &Windows,
        (columns, partitions, places, wanted): Given<'_>,
        known: Range<usize>,
    ) -> Result<Vec<ArrayRef>> {
        let (base, end) = (self.base, known.end);
        let block = Block { base, partitions, began: self.began, places, known, wanted };
        let spans: Vec<Vec<Span>> =
            windows.frames.iter().zip(&mut self.spans).map(|(frame, span)| block.spans(*frame, span)).collect();
        let arguments = &columns[columns.len() - windows.calls.len()..];
        let calls = windows.calls.iter().zip(arguments).zip(&mut self.states);
        let values = calls.map(|((call, column), state)| {
            let grows = windows.frames[call.frame].start.is_none();
            call.values(state, &spans[call.frame], (column, base), grows)
        });
        let values = values.collect::<Result<Vec<_>>>()?;
        let last = partitions.iter().find(|partition| partition.contains(&(end - 1)));
        self.began = last.filter(|partition| partition.start > 0).map_or(self.began, |partition| base + partition.start);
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

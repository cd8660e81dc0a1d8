//! Computes the window results of marked rows, one bucket of entities at a time.

use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, UInt32Array};
use arrow::compute::take_arrays;
use datafusion::common::Result;
use datafusion::execution::memory_pool::MemoryReservation;

use super::frames::Span;
use super::gathered::Shape;
use super::piles::{Dealt, Pile, Seat};
use super::spanned::Spanned;

/// A row for which window results are needed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Asking {
    pub(super) seat: Seat,
    pub(super) at: i64,
    /// The row's index among the marked rows.
    pub(super) row: u32,
}

/// An iterator that yields one result batch per bucket.
pub(super) struct Sweep {
    pub(super) shape: Arc<Shape>,
    pub(super) _memory: MemoryReservation,
    pub(super) runs: Vec<Dealt>,
    pub(super) marked: RecordBatch,
    /// The marked rows that remain to be processed, sorted by slot and time.
    pub(super) asking: std::vec::IntoIter<Asking>,
}

impl Iterator for Sweep {
    type Item = Result<RecordBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        let rest = self.asking.as_slice();
        let pile = rest.first()?.seat.pile();
        let count = rest.partition_point(|row| row.seat.pile() == pile);
        let batch = self.batch(&rest[..count]);
        self.asking.nth(count - 1);
        Some(batch)
    }
}

impl Sweep {
    /// Returns the marked rows of one bucket with their window results appended.
    fn batch(&self, asking: &[Asking]) -> Result<RecordBatch> {
        let (shape, frames, last) = (&self.shape, &self.shape.windows.frames, asking[asking.len() - 1].seat);
        let pile = Pile::of(&self.runs, last)?;
        let spans = self.spans(&pile, asking);
        let mut found: Vec<(usize, ArrayRef)> = Vec::new();
        for (argument, column) in pile.arguments.iter().enumerate() {
            let mut column = Spanned::new(column);
            for (at, call) in shape.windows.calls.iter().enumerate().filter(|(at, _)| shape.reads[*at] == argument) {
                found.push((at, column.values(call, &spans[call.frame], frames[call.frame].start.is_none())?));
            }
        }
        found.sort_by_key(|(call, _)| *call);
        let rows = UInt32Array::from_iter_values(asking.iter().map(|asking| asking.row));
        let mut columns = take_arrays(self.marked.columns(), &rows, None)?;
        columns.extend(found.into_iter().map(|(_, column)| column));
        Ok(RecordBatch::try_new(Arc::clone(&shape.output), columns)?)
    }

    /// Returns the bounds of each frame for each marked row, found by binary search.
    fn spans(&self, pile: &Pile, asking: &[Asking]) -> Vec<Vec<Span>> {
        let (order, frames) = (&self.shape.order, &self.shape.windows.frames);
        let mut all: Vec<Vec<Span>> = Vec::new();
        for frame in frames {
            // Most frames have the same end offset, so reuse the end bounds of an earlier frame.
            let alike = frames.iter().zip(&all).find(|(other, _)| other.end == frame.end).map(|(_, spans)| spans);
            let span = |(at, row): (usize, &Asking)| {
                let own = pile.rows(row.seat);
                let (times, last) = (&pile.at[own.clone()], order.before(row.at, frame.end));
                let to = alike.map_or_else(|| own.start + times.partition_point(|at| *at <= last), |spans| spans[at].to);
                let first = frame.start.map(|by| order.before(row.at, by));
                let from = own.start + first.map_or(0, |first| times.partition_point(|at| *at < first));
                Span { from: from.min(to), to }
            };
            all.push(asking.iter().enumerate().map(span).collect());
        }
        all
    }
}

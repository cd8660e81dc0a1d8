//! Incremental evaluation of window aggregates, which are updated as rows enter and leave a frame.
//!
//! Counts, sums and means of short frames are instead differences of prefix sums, which have the same bits.

use std::ops::Range;

use arrow::array::{ArrayRef, UInt32Array};
use arrow::compute::take;
use datafusion::common::{Result, internal_err};

use super::calls::AggregateMethod;
use super::frames::FrameBounds;
use super::positional::concat_parts;
use super::range_aggregates::RangeAggregator;
use super::row_buffer::RowBuffer;

/// The size of the lists or strings at which an output batch ends.
const MAX_RESULT_BYTES: usize = 2 << 20;

/// An end of a frame. As a number, it indexes the two pages that an aggregate has loaded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FrameSide {
    Entering,
    Leaving,
}

impl FrameSide {
    pub(super) fn sign(self) -> i64 {
        if self == Self::Entering { 1 } else { -1 }
    }
}

/// An aggregate that supports adding and removing rows.
pub(super) trait RollingAggregate: Send {
    /// Replaces the page of arguments on one side.
    fn load(&mut self, side: FrameSide, arguments: &[ArrayRef]) -> Result<()>;
    /// Adds or removes rows of that side's page.
    fn update(&mut self, side: FrameSide, rows: Range<usize>) -> Result<()>;
    /// Removes all rows.
    fn clear(&mut self) -> Result<()>;
    /// Appends the current value to the results. Returns its size in bytes, or zero for a number.
    fn emit(&mut self) -> Result<usize>;
    /// Takes the results.
    fn finish(&mut self) -> Result<ArrayRef>;
    /// Returns a state of bounded size that stands for all rows.
    fn write_state(&self) -> Result<Vec<u8>> {
        internal_err!("a window aggregate has no bounded state")
    }
    /// Adds the rows of such a state.
    fn merge_state(&mut self, _: &[u8]) -> Result<()> {
        internal_err!("a window aggregate has no bounded state")
    }
}

pub(super) struct IncrementalEvaluator {
    pub(super) aggregate: Box<dyn RollingAggregate>,
    /// Whether the aggregate has rows of the first partition that precede the input.
    has_earlier_rows: bool,
    group: usize,
    retracts: bool,
    /// The method of the aggregate, if prefix sums may replace it.
    prefix_method: Option<AggregateMethod>,
    /// The frame that the aggregate covers.
    current: FrameBounds,
    loaded_pages: [Range<usize>; 2],
}

impl IncrementalEvaluator {
    pub(super) fn new(
        aggregate: Box<dyn RollingAggregate>,
        group: usize,
        retracts: bool,
        prefix_method: Option<AggregateMethod>,
    ) -> Self {
        let (current, loaded_pages) = Default::default();
        Self { aggregate, has_earlier_rows: false, group, retracts, prefix_method, current, loaded_pages }
    }

    /// Adds rows that precede the input to all frames of the first partition.
    pub(super) fn add_earlier_rows(&mut self, state: &[u8]) -> Result<()> {
        self.has_earlier_rows = true;
        self.aggregate.merge_state(state)
    }

    fn includes_earlier_rows(&self, frame: FrameBounds) -> bool {
        self.has_earlier_rows && frame.start == 0
    }

    pub(super) fn first_needed_row(&self) -> usize {
        if self.retracts { self.current.start } else { self.current.end }
    }

    /// Returns the results of the frames. If these are large, it stops early, after at least one frame.
    pub(super) fn evaluate(&mut self, buffer: &RowBuffer, frames: &[FrameBounds]) -> Result<ArrayRef> {
        if let Some(results) = self.subtract_prefixes(buffer, frames)? {
            return Ok(results);
        }
        let mut indices: Vec<u32> = Vec::with_capacity(frames.len());
        let mut emitted = 0;
        let mut value_bytes = 0;
        let mut total_bytes = 0;
        for frame in frames {
            // Equal frames share one result.
            if emitted == 0 || *frame != self.current {
                if frame.start >= self.current.end && !self.includes_earlier_rows(*frame) {
                    self.aggregate.clear()?;
                    self.current = FrameBounds { start: frame.start, end: frame.start };
                }
                self.update(buffer, FrameSide::Entering, self.current.end..frame.end)?;
                self.update(buffer, FrameSide::Leaving, self.current.start..frame.start)?;
                self.current = *frame;
                value_bytes = self.aggregate.emit()?;
                emitted += 1;
            }
            indices.push(emitted - 1);
            total_bytes += value_bytes;
            if total_bytes > MAX_RESULT_BYTES {
                break;
            }
        }
        let results = self.aggregate.finish()?;
        Ok(if results.len() == indices.len() { results } else { take(&results, &UInt32Array::from(indices), None)? })
    }

    /// Returns `None` if the frames cover many more rows than they have results, or if their values do not suit prefix sums.
    fn subtract_prefixes(&mut self, buffer: &RowBuffer, frames: &[FrameBounds]) -> Result<Option<ArrayRef>> {
        let (Some(method), [first, .., last]) = (self.prefix_method, frames) else { return Ok(None) };
        let has_all_rows = first.start >= self.first_needed_row() && !self.includes_earlier_rows(*first);
        if !has_all_rows || !(1..=2 * frames.len()).contains(&(last.end - first.start)) {
            return Ok(None);
        }
        let mut parts = Vec::new();
        let mut row = first.start;
        while row < last.end {
            let end = buffer.page_rows(row)?.end.min(last.end);
            parts.push(buffer.read_slice(self.group, row..end)?);
            row = end;
        }
        let shift = |frame: &FrameBounds| FrameBounds { start: frame.start - first.start, end: frame.end - first.start };
        let frames: Vec<_> = frames.iter().map(shift).collect();
        let results = RangeAggregator::new(&concat_parts(&parts)?).subtract_prefixes(method, &frames);
        if results.is_some() {
            // An empty frame makes the next update clear the aggregate.
            self.current = FrameBounds { start: last.start, end: last.start };
            self.loaded_pages = Default::default();
        }
        Ok(results)
    }

    #[inline]
    fn update(&mut self, buffer: &RowBuffer, side: FrameSide, mut rows: Range<usize>) -> Result<()> {
        let page = &mut self.loaded_pages[side as usize];
        while rows.start < rows.end {
            if rows.start >= page.end {
                let (page_rows, arguments) = buffer.read(self.group, rows.start)?;
                self.aggregate.load(side, &arguments)?;
                *page = page_rows;
            }
            let end = rows.end.min(page.end);
            self.aggregate.update(side, rows.start - page.start..end - page.start)?;
            rows.start = end;
        }
        Ok(())
    }
}

//! `min` and `max` over window frames of any size.
//!
//! A frame consists of a *head* in its first page, a *tail* in its last page, and the whole pages between them. Those are
//! replaced by their best value, so that the frames can be evaluated on a column of at most two pages.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, new_null_array};
use arrow::compute::interleave;
use arrow::datatypes::DataType;
use arrow::row::{RowConverter, SortField};
use datafusion::common::Result;

use super::frames::FrameBounds;
use super::positional::concat_parts;
use super::range_aggregates::{RangeAggregator, find_extreme_rows};
use super::row_buffer::RowBuffer;

pub(super) struct MinMaxEvaluator {
    group: usize,
    data_type: DataType,
    is_min: bool,
    /// Whether frames start with their partition. They then need no head.
    is_running: bool,
    /// A monotonic queue of the first row and the best value of pages, with the best one first.
    summaries: VecDeque<(usize, ArrayRef)>,
    summarized_end: usize,
    pub(super) first_needed_row: usize,
    /// The best value of the first partition's rows that precede the input.
    earlier_best: Option<ArrayRef>,
}

impl MinMaxEvaluator {
    pub(super) fn new(group: usize, data_type: DataType, is_min: bool, is_running: bool) -> Self {
        Self {
            group,
            data_type,
            is_min,
            is_running,
            summaries: VecDeque::new(),
            summarized_end: 0,
            first_needed_row: 0,
            earlier_best: None,
        }
    }

    /// Adds values that precede the input to all frames of the first partition.
    pub(super) fn add_earlier_values(&mut self, values: &ArrayRef) -> Result<()> {
        let values = concat_parts(&self.earlier_best.take().into_iter().chain([Arc::clone(values)]).collect::<Vec<_>>())?;
        let all_rows = FrameBounds { start: 0, end: values.len() };
        self.earlier_best = Some(RangeAggregator::new(&values).min_or_max(&[all_rows], self.is_min)?);
        Ok(())
    }

    /// Returns the best of those values in Arrow's row format.
    pub(super) fn write_state(&self) -> Result<Vec<u8>> {
        let best = self.earlier_best.clone().unwrap_or_else(|| new_null_array(&self.data_type, 1));
        Ok(self.create_converter()?.convert_columns(&[best])?.row(0).data().to_vec())
    }

    pub(super) fn merge_state(&mut self, state: &[u8]) -> Result<()> {
        let converter = self.create_converter()?;
        self.add_earlier_values(&converter.convert_rows([converter.parser().parse(state)])?[0])
    }

    fn create_converter(&self) -> Result<RowConverter> {
        Ok(RowConverter::new(vec![SortField::new(self.data_type.clone())])?)
    }

    pub(super) fn evaluate(&mut self, buffer: &RowBuffer, frames: &[FrameBounds]) -> Result<ArrayRef> {
        let results = self.evaluate_input(buffer, frames)?;
        let Some(earlier) = self.earlier_best.as_ref().filter(|_| frames[0].start == 0) else { return Ok(results) };
        // Each result becomes a frame of two values.
        let rows =
            frames.iter().enumerate().flat_map(|(row, frame)| [if frame.start == 0 { (0, 0) } else { (1, row) }, (1, row)]);
        let values = interleave(&[earlier.as_ref(), results.as_ref()], &rows.collect::<Vec<_>>())?;
        let pairs: Vec<_> = (0..frames.len()).map(|row| FrameBounds { start: 2 * row, end: 2 * row + 2 }).collect();
        RangeAggregator::new(&values).min_or_max(&pairs, self.is_min)
    }

    fn evaluate_input(&mut self, buffer: &RowBuffer, mut frames: &[FrameBounds]) -> Result<ArrayRef> {
        let mut parts = Vec::new();
        while let Some(first) = frames.first() {
            let part = match first.rows() {
                0 => new_null_array(&self.data_type, frames.iter().take_while(|frame| frame.rows() == 0).count()),
                _ => self.evaluate_same_pages(buffer, frames)?,
            };
            let last = frames[part.len() - 1];
            self.first_needed_row = if self.is_running { last.end.saturating_sub(1) } else { last.start };
            frames = &frames[part.len()..];
            parts.push(part);
        }
        concat_parts(&parts)
    }

    /// Evaluates the first frame, which is not empty, and the following ones that start and end in the same pages.
    fn evaluate_same_pages(&mut self, buffer: &RowBuffer, frames: &[FrameBounds]) -> Result<ArrayRef> {
        let start = frames[0].start;
        let last_page = buffer.page_rows(frames[0].end - 1)?;
        let tail_start = last_page.start.max(start);
        let head_end = if self.is_running || start == tail_start { start } else { buffer.page_rows(start)?.end };
        let last_start = if start == tail_start { last_page.end } else { head_end };
        let frames = &frames[..frames.partition_point(|frame| frame.start <= last_start && frame.end <= last_page.end)];

        let mut parts = Vec::new();
        if start < head_end {
            parts.push(buffer.read_slice(self.group, start..head_end)?);
        }
        if head_end < tail_start {
            parts.push(self.summarize(buffer, head_end..tail_start)?);
        }
        let tail_offset: usize = parts.iter().map(|part| part.len()).sum();
        parts.push(buffer.read_slice(self.group, tail_start..frames[frames.len() - 1].end)?);

        let relocate =
            |frame: &FrameBounds| FrameBounds { start: frame.start - start, end: frame.end - tail_start + tail_offset };
        let frames: Vec<_> = frames.iter().map(relocate).collect();
        RangeAggregator::new(&concat_parts(&parts)?).min_or_max(&frames, self.is_min)
    }

    /// Returns the best value of a nonempty range that ends with a page.
    fn summarize(&mut self, buffer: &RowBuffer, rows: Range<usize>) -> Result<ArrayRef> {
        while self.summaries.front().is_some_and(|(start, _)| *start < rows.start) {
            self.summaries.pop_front();
        }
        let mut start = self.summarized_end.max(rows.start);
        while start < rows.end {
            let end = buffer.page_rows(start)?.end;
            let values = buffer.read_slice(self.group, start..end)?;
            let best = RangeAggregator::new(&values).min_or_max(&[FrameBounds { start: 0, end: values.len() }], self.is_min)?;
            while let Some((_, earlier)) = self.summaries.back() {
                let pair = concat_parts(&[Arc::clone(earlier), Arc::clone(&best)])?;
                if find_extreme_rows(&pair, &[FrameBounds { start: 0, end: 2 }], self.is_min)? == [Some(0)] {
                    break;
                }
                self.summaries.pop_back();
            }
            if !self.is_running || self.summaries.is_empty() {
                self.summaries.push_back((start, best));
            }
            start = end;
        }
        self.summarized_end = start;
        Ok(Arc::clone(&self.summaries[0].1))
    }
}

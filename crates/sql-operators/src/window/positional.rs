//! Ranking and value window functions, which depend on the positions of rows: `rank`, `ntile`, `lag`, `nth_value` and others.

use std::collections::VecDeque;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, BooleanArray, Float64Array, UInt32Array, UInt64Array, new_null_array};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::compute::kernels::zip::zip;
use arrow::compute::{concat, take};
use arrow::datatypes::DataType;
use datafusion::common::{Result, ScalarValue};

use super::frames::FrameBounds;
use super::row_buffer::{ColumnCursor, RowBuffer};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ranking {
    /// `rank`, or `row_number` if the frame is only the current row.
    Rank,
    DenseRank,
    PercentRank,
    CumulativeDistribution,
    /// `ntile` with a positive number of tiles.
    Tile(usize),
}

pub(super) struct RankEvaluator {
    ranking: Ranking,
    /// The frame start and the dense rank of the previous row.
    last_start: usize,
    dense_rank: u64,
    /// The rows of the first partition that precede the input, which is a [range](super::ranges).
    pub(super) earlier_rows: usize,
    /// The size of the only partition, if the input is a range of it.
    total_rows: Option<usize>,
}

impl RankEvaluator {
    pub(super) fn new(ranking: Ranking, total_rows: Option<usize>) -> Self {
        Self { ranking, last_start: 0, dense_rank: 0, earlier_rows: 0, total_rows }
    }

    pub(super) fn evaluate(&mut self, frames: &[FrameBounds], partitions: &[FrameBounds]) -> ArrayRef {
        let rows = frames.iter().zip(partitions);
        let (earlier_rows, total_rows) = (self.earlier_rows, self.total_rows);
        let locate =
            |row: usize, partition: &FrameBounds| if partition.start == 0 { row + earlier_rows } else { row - partition.start };
        let count_rows = |partition: &FrameBounds| total_rows.unwrap_or(partition.rows());
        match self.ranking {
            Ranking::Rank => {
                Arc::new(UInt64Array::from_iter_values(rows.map(|(frame, partition)| locate(frame.start, partition) as u64 + 1)))
            }
            Ranking::DenseRank => Arc::new(UInt64Array::from_iter_values(rows.map(|(frame, partition)| {
                let step = u64::from(frame.start != self.last_start);
                self.dense_rank = if frame.start == partition.start { 1 } else { self.dense_rank + step };
                self.last_start = frame.start;
                self.dense_rank
            }))),
            Ranking::PercentRank => Arc::new(Float64Array::from_iter_values(
                rows.map(|(frame, partition)| locate(frame.start, partition) as f64 / (count_rows(partition) - 1).max(1) as f64),
            )),
            Ranking::CumulativeDistribution => Arc::new(Float64Array::from_iter_values(
                rows.map(|(frame, partition)| locate(frame.end, partition) as f64 / count_rows(partition) as f64),
            )),
            Ranking::Tile(tiles) => Arc::new(UInt64Array::from_iter_values(rows.map(|(frame, partition)| {
                // The first tiles have one row more than the others.
                let size = count_rows(partition) / tiles;
                let large_tiles = count_rows(partition) % tiles;
                let row = locate(frame.start, partition);
                let tile = if row < large_tiles * (size + 1) { row / (size + 1) } else { (row - large_tiles) / size };
                tile as u64 + 1
            }))),
        }
    }
}

/// Selects one value of a frame.
#[derive(Debug, Clone)]
pub(super) struct ValueChoice {
    /// The position from 1 at the start of the frame, or from -1 at its end. Zero selects nothing.
    pub(super) position: i64,
    pub(super) ignores_nulls: bool,
    /// The result for a frame that has no such value, unless it is null.
    pub(super) default: Option<ScalarValue>,
    pub(super) data_type: DataType,
}

pub(super) struct ValueEvaluator {
    choice: ValueChoice,
    group: usize,
    /// With `IGNORE NULLS`: the non-null rows from the frame's start or end up to the position.
    candidates: VecDeque<usize>,
    /// The first row that may still be chosen, apart from the candidates.
    next_row: usize,
    validity: ColumnCursor<bool>,
}

impl ValueEvaluator {
    pub(super) fn new(choice: ValueChoice, group: usize) -> Self {
        Self { choice, group, candidates: VecDeque::new(), next_row: 0, validity: ColumnCursor::default() }
    }

    pub(super) fn first_needed_row(&self) -> usize {
        self.candidates.front().copied().unwrap_or(self.next_row)
    }

    pub(super) fn evaluate(&mut self, buffer: &RowBuffer, frames: &[FrameBounds]) -> Result<ArrayRef> {
        let chosen: Vec<Option<usize>> = match self.choice.ignores_nulls {
            true => frames.iter().map(|frame| self.choose_non_null(buffer, *frame)).collect::<Result<_>>()?,
            false => frames.iter().map(|frame| self.choose(*frame)).collect(),
        };
        let is_found = BooleanBuffer::collect_bool(chosen.len(), |index| chosen[index].is_some());

        // The chosen rows ascend, so they are gathered one page at a time.
        let mut parts = Vec::new();
        let mut done = 0;
        while let Some(first) = chosen[done..].iter().flatten().next() {
            let (page, columns) = buffer.read(self.group, *first)?;
            let rows = chosen[done..].iter().map(|row| row.unwrap_or(*first)).take_while(|row| page.contains(row));
            let indices: Vec<u32> = rows.map(|row| (row - page.start) as u32).collect();
            let nulls = NullBuffer::new(is_found.slice(done, indices.len()));
            done += indices.len();
            parts.push(take(&columns[0], &UInt32Array::new(indices.into(), Some(nulls)), None)?);
        }
        let values = if parts.is_empty() { new_null_array(&self.choice.data_type, chosen.len()) } else { concat_parts(&parts)? };

        match &self.choice.default {
            Some(default) => Ok(zip(&BooleanArray::new(is_found, None), &values, &default.to_scalar()?)?),
            None => Ok(values),
        }
    }

    fn choose(&mut self, frame: FrameBounds) -> Option<usize> {
        let count = self.choice.position.unsigned_abs() as usize;
        let exists = (1..=frame.rows()).contains(&count);
        let row = exists.then(|| if self.choice.position > 0 { frame.start + count - 1 } else { frame.end - count });
        self.next_row = row.unwrap_or(frame.start);
        row
    }

    fn choose_non_null(&mut self, buffer: &RowBuffer, frame: FrameBounds) -> Result<Option<usize>> {
        let count = self.choice.position.unsigned_abs() as usize;
        let is_from_end = self.choice.position < 0;
        while self.candidates.front().is_some_and(|row| *row < frame.start) {
            self.candidates.pop_front();
        }

        self.next_row = self.next_row.max(frame.start);
        while self.next_row < frame.end && (is_from_end || self.candidates.len() < count) {
            if *self.validity.get(buffer, self.group, self.next_row, |column| Ok(decode_validity(column)))? {
                self.candidates.push_back(self.next_row);
            }
            if self.candidates.len() > count {
                self.candidates.pop_front();
            }
            self.next_row += 1;
        }
        let row = if is_from_end { self.candidates.front() } else { self.candidates.back() };
        Ok(row.copied().filter(|_| self.candidates.len() == count))
    }
}

fn decode_validity(column: &ArrayRef) -> Vec<bool> {
    column.logical_nulls().map_or_else(|| vec![true; column.len()], |nulls| nulls.iter().collect())
}

pub(super) fn concat_parts(parts: &[ArrayRef]) -> Result<ArrayRef> {
    Ok(concat(&parts.iter().map(|part| part.as_ref()).collect::<Vec<&dyn Array>>())?)
}

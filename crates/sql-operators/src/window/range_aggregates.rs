//! Evaluates window aggregates over row ranges of a column that is entirely in memory.
//!
//! Precomputed data is shared by all frames. Counts and sums are differences of prefix sums, and minimums and maximums
//! are found without data-dependent branches.

use std::cell::OnceCell;
use std::collections::VecDeque;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, Int64Array, UInt64Array};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::compute::{cast, take};
use arrow::datatypes::{DataType, Float64Type, Int64Type};
use arrow::row::RowConverter;
use datafusion::common::Result;
use sheaf_numeric::reproducible::ExactPrefixSums;
use sheaf_sql_functions::aggregates::exact::statistic::AggregateStatistic;
use sheaf_sql_functions::aggregates::min_max_total_order::nested::comparison_field;
use sheaf_sql_functions::aggregates::min_max_total_order::{from_sort_key, to_sort_key};

use super::calls::AggregateMethod;
use super::frames::FrameBounds;

/// An argument column with its precomputed prefix sums and sort keys.
pub(super) struct RangeAggregator<'a> {
    column: &'a ArrayRef,
    /// The null mask, with the prefix counts of non-null values. `None` if there are no nulls.
    nulls: Option<(NullBuffer, Vec<u32>)>,
    prefix_sums: OnceCell<Option<ExactPrefixSums>>,
    /// The order-preserving integer keys of the values, if their type has them.
    keys: Option<Vec<i64>>,
}

impl<'a> RangeAggregator<'a> {
    pub(super) fn new(column: &'a ArrayRef) -> Self {
        let with_prefix_counts = |nulls: NullBuffer| {
            let mut valid_count = 0;
            let counts = std::iter::once(false).chain(&nulls).map(|is_valid| {
                valid_count += u32::from(is_valid);
                valid_count
            });
            let counts = counts.collect();
            (nulls, counts)
        };
        let nulls = column.logical_nulls().filter(|nulls| nulls.null_count() > 0).map(with_prefix_counts);
        Self { column, nulls, prefix_sums: OnceCell::new(), keys: None }
    }

    /// Evaluates an aggregate without DISTINCT. Returns `None` if prefix sums do not suit the function or the values.
    pub(super) fn subtract_prefixes(&self, method: AggregateMethod, frames: &[FrameBounds]) -> Option<ArrayRef> {
        match method {
            AggregateMethod::Count => {
                Some(Arc::new(Int64Array::from_iter_values(frames.iter().map(|frame| self.count(frame) as i64))))
            }
            AggregateMethod::Exact(AggregateStatistic::Sum) => self.sums(frames, |sums, frame| sums.sum(frame.start..frame.end)),
            AggregateMethod::Exact(AggregateStatistic::Mean) => {
                self.sums(frames, |sums, frame| sums.sum_divided_by(frame.start..frame.end, self.count(frame).max(1)))
            }
            AggregateMethod::IntegerSum => self.integer_sums(frames),
            _ => None,
        }
    }

    /// Returns the number of non-null values in the frame.
    #[inline]
    fn count(&self, frame: &FrameBounds) -> u64 {
        self.nulls.as_ref().map_or((frame.end - frame.start) as u64, |(_, prefix_counts)| {
            u64::from(prefix_counts[frame.end] - prefix_counts[frame.start])
        })
    }

    /// Returns a null mask in which frames without a non-null value are null.
    fn result_nulls(&self, frames: &[FrameBounds]) -> Option<NullBuffer> {
        Some(NullBuffer::new(BooleanBuffer::collect_bool(frames.len(), |index| self.count(&frames[index]) > 0)))
    }

    /// Replaces the values in null slots with `fill`.
    fn fill_nulls<T: Copy>(&self, mut values: Vec<T>, fill: T) -> Vec<T> {
        if let Some((nulls, _)) = &self.nulls {
            (!nulls.inner()).set_indices().for_each(|row| values[row] = fill);
        }
        values
    }

    /// Computes a result per frame from exact prefix sums. Returns `None` if the values are not finite or their
    /// magnitudes differ too much.
    fn sums(&self, frames: &[FrameBounds], value: impl Fn(&ExactPrefixSums, &FrameBounds) -> f64) -> Option<ArrayRef> {
        let values = self.column.as_primitive::<Float64Type>().values();
        let prefix_sums = self.prefix_sums.get_or_init(|| match self.nulls {
            None => ExactPrefixSums::try_new(values),
            Some(_) => ExactPrefixSums::try_new(&self.fill_nulls(values.to_vec(), 0.0)),
        });
        let prefix_sums = prefix_sums.as_ref()?;
        Some(Arc::new(Float64Array::new(
            frames.iter().map(|frame| value(prefix_sums, frame)).collect(),
            self.result_nulls(frames),
        )))
    }

    /// Returns `None` unless the values are 64-bit integers of which no sum can overflow.
    fn integer_sums(&self, frames: &[FrameBounds]) -> Option<ArrayRef> {
        let values = self.column.as_primitive_opt::<Int64Type>()?.values();
        let mut prefix_sums = self.fill_nulls([&values[..], &[0]].concat(), 0);
        prefix_sums.iter().try_fold(0_i64, |total, value| total.checked_add_unsigned(value.unsigned_abs()))?;
        let mut total = 0;
        for value in &mut prefix_sums {
            total += std::mem::replace(value, total);
        }
        let sums = frames.iter().map(|frame| prefix_sums[frame.end] - prefix_sums[frame.start]);
        Some(Arc::new(Int64Array::new(sums.collect(), self.result_nulls(frames))))
    }

    /// Returns the minimum or the maximum of each frame.
    pub(super) fn min_or_max(&mut self, frames: &[FrameBounds], is_min: bool) -> Result<ArrayRef> {
        if self.keys.is_none() {
            self.keys = integer_sort_keys(self.column)?;
        }
        let Some(keys) = self.keys.take() else {
            return Ok(take(self.column, &UInt64Array::from(find_extreme_rows(self.column, frames, is_min)?), None)?);
        };
        // Inverting all bits of the keys reverses their order, so the maximum becomes the minimum.
        let flip_mask = if is_min { !0 } else { 0 };
        // Give nulls the key that is smallest after flipping, so that they never win.
        let keys = self.fill_nulls(keys, i64::MIN ^ flip_mask);
        let (extrema, nulls) = (sliding_max(&keys, flip_mask, frames), self.result_nulls(frames));
        self.keys = Some(keys);
        Ok(match self.column.data_type() {
            DataType::Float64 => Arc::new(Float64Array::new(extrema.into_iter().map(from_sort_key).collect(), nulls)),
            DataType::Date32 => cast(&cast(&Int64Array::new(extrema.into(), nulls), &DataType::Int32)?, &DataType::Date32)?,
            data_type => cast(&Int64Array::new(extrema.into(), nulls), data_type)?,
        })
    }
}

/// Returns order-preserving integer keys for `column`, or `None` if its type has none.
fn integer_sort_keys(column: &ArrayRef) -> Result<Option<Vec<i64>>> {
    let integers = match column.data_type() {
        DataType::Float64 => {
            return Ok(Some(column.as_primitive::<Float64Type>().values().iter().map(|x| to_sort_key(*x)).collect()));
        }
        DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64 | DataType::Timestamp(..) => {
            cast(column, &DataType::Int64)?
        }
        DataType::Date32 => cast(&cast(column, &DataType::Int32)?, &DataType::Int64)?,
        _ => return Ok(None),
    };
    Ok(Some(integers.as_primitive::<Int64Type>().values().to_vec()))
}

/// Returns the last row with the minimum or maximum of each frame, using a monotonic queue over Arrow's row format.
pub(super) fn find_extreme_rows(column: &ArrayRef, frames: &[FrameBounds], is_min: bool) -> Result<Vec<Option<u64>>> {
    let keys = RowConverter::new(vec![comparison_field(column.data_type())])?.convert_columns(std::slice::from_ref(column))?;
    let dominates = |a: usize, b: usize| if is_min { keys.row(a) <= keys.row(b) } else { keys.row(a) >= keys.row(b) };
    let nulls = column.logical_nulls();
    let mut candidates = VecDeque::<usize>::new();
    let mut end = 0;
    let find_row = |frame: &FrameBounds| {
        for row in (frame.start.max(end)..frame.end).filter(|row| nulls.as_ref().is_none_or(|nulls| nulls.is_valid(*row))) {
            while candidates.back().is_some_and(|last| dominates(row, *last)) {
                candidates.pop_back();
            }
            candidates.push_back(row);
        }
        end = frame.end;
        while candidates.front().is_some_and(|first| *first < frame.start) {
            candidates.pop_front();
        }
        candidates.front().map(|row| *row as u64)
    };
    Ok(frames.iter().map(find_row).collect())
}

/// Computes a sliding maximum with the two-stack queue algorithm, which reads each row at most twice.
///
/// Each frame is split at a midpoint. The suffix maximums up to the midpoint are computed once, and the maximum after
/// it is updated incrementally. When a frame starts past the midpoint, the midpoint moves to that frame's end.
fn sliding_max(keys: &[i64], flip_mask: i64, frames: &[FrameBounds]) -> Vec<i64> {
    let (mut suffix_max, mut middle, mut max_after_middle, mut end) = (Vec::new(), 0, i64::MIN, 0);
    let frame_max = |frame: &FrameBounds| {
        if frame.start >= middle {
            let mut best = i64::MIN;
            suffix_max.clear();
            suffix_max.push(best);
            suffix_max.extend(keys[frame.start..frame.end].iter().rev().map(|key| {
                best = best.max(key ^ flip_mask);
                best
            }));
            (middle, max_after_middle) = (frame.end, i64::MIN);
        } else {
            max_after_middle = keys[end..frame.end].iter().fold(max_after_middle, |best, key| best.max(key ^ flip_mask));
        }
        end = frame.end;
        suffix_max[middle - frame.start].max(max_after_middle) ^ flip_mask
    };
    frames.iter().map(frame_max).collect()
}

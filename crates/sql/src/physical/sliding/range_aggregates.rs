//! Range aggregates over a column that is entirely in memory.
//!
//! Precomputed data is shared by all frames. Counts and sums are differences of prefix sums, and minimums and maximums
//! are found without data-dependent branches.

use std::cell::OnceCell;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, Int64Array};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Float64Type};
use datafusion::common::Result;
use sheaf_learn::reproducible::ExactPrefixSums;

use super::frames::FrameBounds;
use super::incremental::{WindowAggregate, WindowCall, integer_sort_keys};
use crate::functions::min_max_total_order::from_sort_key;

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
        let counted = |nulls: NullBuffer| {
            let mut seen = 0;
            let counts = std::iter::once(false).chain(&nulls).map(|is_valid| {
                seen += u32::from(is_valid);
                seen
            });
            let counts = counts.collect();
            (nulls, counts)
        };
        let nulls = column.logical_nulls().filter(|nulls| nulls.null_count() > 0).map(counted);
        Self { column, nulls, prefix_sums: OnceCell::new(), keys: None }
    }

    /// Evaluates `call` for frames whose bounds only move forward. `grows` is true if the frames start at the entity's
    /// first row.
    pub(super) fn evaluate(&mut self, call: &WindowCall, spans: &[FrameBounds], grows: bool) -> Result<ArrayRef> {
        let found = match call.function {
            WindowAggregate::Count => {
                Some(Arc::new(Int64Array::from_iter_values(spans.iter().map(|span| self.count(span) as i64))) as _)
            }
            WindowAggregate::FloatSum => self.sums(spans, |running, span| running.sum(span.from..span.to)),
            WindowAggregate::Mean => {
                self.sums(spans, |running, span| running.sum_divided_by(span.from..span.to, self.count(span).max(1)))
            }
            WindowAggregate::Min => self.min_or_max(spans, !0)?,
            WindowAggregate::Max => self.min_or_max(spans, 0)?,
            WindowAggregate::CountDistinct | WindowAggregate::IntegerSum => None,
        };
        found.map_or_else(|| call.evaluate(&mut call.initial_state(), spans, (self.column, 0), grows), Ok)
    }

    fn count(&self, span: &FrameBounds) -> u64 {
        self.nulls.as_ref().map_or((span.to - span.from) as u64, |(_, before)| u64::from(before[span.to] - before[span.from]))
    }

    /// Returns a null mask in which frames without a non-null value are null.
    fn result_nulls(&self, spans: &[FrameBounds]) -> Option<NullBuffer> {
        Some(NullBuffer::new(BooleanBuffer::collect_bool(spans.len(), |at| self.count(&spans[at]) > 0)))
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
    fn sums(&self, spans: &[FrameBounds], value: impl Fn(&ExactPrefixSums, &FrameBounds) -> f64) -> Option<ArrayRef> {
        let values = self.column.as_primitive::<Float64Type>().values();
        let running = self.prefix_sums.get_or_init(|| match self.nulls {
            None => ExactPrefixSums::try_new(values),
            Some(_) => ExactPrefixSums::try_new(&self.fill_nulls(values.to_vec(), 0.0)),
        });
        let running = running.as_ref()?;
        Some(Arc::new(Float64Array::new(spans.iter().map(|span| value(running, span)).collect(), self.result_nulls(spans))))
    }

    /// Returns the maximum of each frame after XORing the keys with `flip_mask`, so a mask of all ones gives the
    /// minimum. Returns `None` if the type has no integer keys.
    fn min_or_max(&mut self, spans: &[FrameBounds], flip_mask: i64) -> Result<Option<ArrayRef>> {
        if self.keys.is_none() {
            self.keys = integer_sort_keys(self.column)?;
        }
        let Some(keys) = self.keys.take() else { return Ok(None) };
        let keys = self.fill_nulls(keys, i64::MIN ^ flip_mask);
        let (found, nulls) = (sliding_max(&keys, flip_mask, spans), self.result_nulls(spans));
        self.keys = Some(keys);
        Ok(Some(match self.column.data_type() {
            DataType::Float64 => Arc::new(Float64Array::new(found.into_iter().map(from_sort_key).collect(), nulls)),
            DataType::Date32 => cast(&cast(&Int64Array::new(found.into(), nulls), &DataType::Int32)?, &DataType::Date32)?,
            kind => cast(&Int64Array::new(found.into(), nulls), kind)?,
        }))
    }
}

/// Computes a sliding maximum with the two-stack queue algorithm, which reads each row at most twice.
///
/// Each frame is split at a midpoint. The suffix maximums up to the midpoint are computed once, and the maximum after
/// it is updated incrementally. When a frame starts past the midpoint, the midpoint moves to that frame's end.
fn sliding_max(keys: &[i64], flip_mask: i64, spans: &[FrameBounds]) -> Vec<i64> {
    let (mut suffix_max, mut middle, mut max_after_middle, mut end) = (Vec::new(), 0, i64::MIN, 0);
    let frame_max = |span: &FrameBounds| {
        if span.from >= middle {
            let mut best = i64::MIN;
            suffix_max.clear();
            suffix_max.push(best);
            suffix_max.extend(keys[span.from..span.to].iter().rev().map(|key| {
                best = best.max(key ^ flip_mask);
                best
            }));
            (middle, max_after_middle) = (span.to, i64::MIN);
        } else {
            max_after_middle = keys[end..span.to].iter().fold(max_after_middle, |best, key| best.max(key ^ flip_mask));
        }
        end = span.to;
        suffix_max[middle - span.from].max(max_after_middle) ^ flip_mask
    };
    spans.iter().map(frame_max).collect()
}

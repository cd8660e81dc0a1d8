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
use sheaf_learn::reproducible::Running;

use super::calls::{Call, Function, numbers};
use super::frames::Span;
use crate::functions::extremes::of_ordered;

/// An argument column with its precomputed prefix sums and sort keys.
pub(super) struct Spanned<'a> {
    column: &'a ArrayRef,
    /// The null mask, with the prefix counts of non-null values. `None` if there are no nulls.
    nulls: Option<(NullBuffer, Vec<u32>)>,
    running: OnceCell<Option<Running>>,
    /// The order-preserving integer keys of the values, if their type has them.
    keys: Option<Vec<i64>>,
}

impl<'a> Spanned<'a> {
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
        Self { column, nulls, running: OnceCell::new(), keys: None }
    }

    /// Evaluates `call` for frames whose bounds only move forward. `grows` is true if the frames start at the entity's
    /// first row.
    pub(super) fn values(&mut self, call: &Call, spans: &[Span], grows: bool) -> Result<ArrayRef> {
        let found = match call.function {
            Function::Count => {
                Some(Arc::new(Int64Array::from_iter_values(spans.iter().map(|span| self.count(span) as i64))) as _)
            }
            Function::Sum => self.sums(spans, |running, span| running.sum(span.from..span.to)),
            Function::Mean => self.sums(spans, |running, span| running.over(span.from..span.to, self.count(span).max(1))),
            Function::Least => self.extremes(spans, !0)?,
            Function::Greatest => self.extremes(spans, 0)?,
            Function::Distinct | Function::Total => None,
        };
        found.map_or_else(|| call.values(&mut call.start(), spans, (self.column, 0), grows), Ok)
    }

    fn count(&self, span: &Span) -> u64 {
        self.nulls.as_ref().map_or((span.to - span.from) as u64, |(_, before)| u64::from(before[span.to] - before[span.from]))
    }

    /// Returns a null mask in which frames without a non-null value are null.
    fn filled(&self, spans: &[Span]) -> Option<NullBuffer> {
        Some(NullBuffer::new(BooleanBuffer::collect_bool(spans.len(), |at| self.count(&spans[at]) > 0)))
    }

    /// Replaces the values in null slots with `fill`.
    fn blanked<T: Copy>(&self, mut values: Vec<T>, blank: T) -> Vec<T> {
        if let Some((nulls, _)) = &self.nulls {
            (!nulls.inner()).set_indices().for_each(|row| values[row] = blank);
        }
        values
    }

    /// Computes a result per frame from exact prefix sums. Returns `None` if the values are not finite or their
    /// magnitudes differ too much.
    fn sums(&self, spans: &[Span], value: impl Fn(&Running, &Span) -> f64) -> Option<ArrayRef> {
        let values = self.column.as_primitive::<Float64Type>().values();
        let running = self.running.get_or_init(|| match self.nulls {
            None => Running::of(values),
            Some(_) => Running::of(&self.blanked(values.to_vec(), 0.0)),
        });
        let running = running.as_ref()?;
        Some(Arc::new(Float64Array::new(spans.iter().map(|span| value(running, span)).collect(), self.filled(spans))))
    }

    /// Returns the maximum of each frame after XORing the keys with `flip_mask`, so a mask of all ones gives the
    /// minimum. Returns `None` if the type has no integer keys.
    fn extremes(&mut self, spans: &[Span], turned: i64) -> Result<Option<ArrayRef>> {
        if self.keys.is_none() {
            self.keys = numbers(self.column)?;
        }
        let Some(keys) = self.keys.take() else { return Ok(None) };
        let keys = self.blanked(keys, i64::MIN ^ turned);
        let (found, nulls) = (greatest(&keys, turned, spans), self.filled(spans));
        self.keys = Some(keys);
        Ok(Some(match self.column.data_type() {
            DataType::Float64 => Arc::new(Float64Array::new(found.into_iter().map(of_ordered).collect(), nulls)),
            DataType::Date32 => cast(&cast(&Int64Array::new(found.into(), nulls), &DataType::Int32)?, &DataType::Date32)?,
            kind => cast(&Int64Array::new(found.into(), nulls), kind)?,
        }))
    }
}

/// Computes a sliding maximum with the two-stack queue algorithm, which reads each row at most twice.
///
/// Each frame is split at a midpoint. The suffix maximums up to the midpoint are computed once, and the maximum after
/// it is updated incrementally. When a frame starts past the midpoint, the midpoint moves to that frame's end.
fn greatest(keys: &[i64], turned: i64, spans: &[Span]) -> Vec<i64> {
    let (mut to_middle, mut middle, mut beyond, mut end) = (Vec::new(), 0, i64::MIN, 0);
    let of = |span: &Span| {
        if span.from >= middle {
            let mut best = i64::MIN;
            to_middle.clear();
            to_middle.push(best);
            to_middle.extend(keys[span.from..span.to].iter().rev().map(|key| {
                best = best.max(key ^ turned);
                best
            }));
            (middle, beyond) = (span.to, i64::MIN);
        } else {
            beyond = keys[end..span.to].iter().fold(beyond, |best, key| best.max(key ^ turned));
        }
        end = span.to;
        to_middle[middle - span.from].max(beyond) ^ turned
    };
    spans.iter().map(of).collect()
}

//! Incremental window aggregates, which are updated as rows enter and leave a sliding frame.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Float64Array, Int64Array, UInt64Array, new_null_array};
use arrow::buffer::NullBuffer;
use arrow::compute::{cast, concat, take};
use arrow::datatypes::{DataType, Float64Type, Int64Type, Schema};
use arrow::row::{RowConverter, Rows, SortField};
use datafusion::common::{Result, exec_err, internal_err};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::window::{PlainAggregateWindowExpr, SlidingAggregateWindowExpr, WindowExpr};
use sheaf_formats::batches::canonical_values;
use sheaf_numeric::reproducible::ExactAccumulator;

use super::frames::FrameBounds;
use crate::functions::min_max_total_order::nested::comparison_field;
use crate::functions::min_max_total_order::to_sort_key;

/// A window function call.
#[derive(Debug, Clone)]
pub(super) struct WindowCall {
    pub(super) argument: Arc<dyn PhysicalExpr>,
    /// The index of the call's frame in `WindowSpec::frames`.
    pub(super) frame: usize,
    pub(super) function: WindowAggregate,
}

/// A window function that can be computed incrementally.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WindowAggregate {
    Count,
    /// `count(DISTINCT x)`.
    CountDistinct,
    /// The exact sum of floats.
    FloatSum,
    Mean,
    /// The sum of integers.
    IntegerSum,
    Min,
    Max,
}

impl WindowCall {
    /// Converts a DataFusion window expression. Returns `None` if it cannot be computed incrementally.
    pub(super) fn from_window_expr(call: &dyn WindowExpr, frame: usize, schema: &Schema) -> Option<Self> {
        let any_expr = call.as_any();
        let plain = any_expr.downcast_ref::<PlainAggregateWindowExpr>().map(PlainAggregateWindowExpr::get_aggregate_expr);
        let sliding = any_expr.downcast_ref::<SlidingAggregateWindowExpr>().map(SlidingAggregateWindowExpr::get_aggregate_expr);
        let aggregate = plain.or(sliding)?;
        // The SQL rewrite rules have already folded any FILTER clause into the argument.
        //
        // Only calls with one argument and without IGNORE NULLS or ORDER BY are supported.
        let has_no_modifiers = !aggregate.ignore_nulls() && aggregate.order_bys().is_empty();
        let mut arguments = aggregate.expressions();
        let argument = arguments.pop().filter(|_| has_no_modifiers && arguments.is_empty())?;
        let function = WindowAggregate::from_aggregate(aggregate, &argument.data_type(schema).ok()?)?;
        Some(Self { argument, frame, function })
    }

    /// Returns the state before the first row.
    pub(super) fn initial_state(&self) -> WindowCallState {
        let last_frame = FrameBounds::default();
        WindowCallState {
            last_frame,
            totals: RunningTotals::default(),
            candidates: VecDeque::new(),
            saved_extremum: None,
            value_counts: ValueCounts::default(),
        }
    }
}

impl WindowAggregate {
    fn from_aggregate(aggregate: &AggregateFunctionExpr, argument: &DataType) -> Option<Self> {
        let result_type = aggregate.field().data_type().clone();
        match (aggregate.fun().name(), argument) {
            ("count", data_type) if aggregate.is_distinct() => {
                ComparisonKeys::supports(data_type).then_some(WindowAggregate::CountDistinct)
            }
            _ if aggregate.is_distinct() => None,
            ("count", _) => Some(WindowAggregate::Count),
            ("sum", DataType::Float64) => Some(WindowAggregate::FloatSum),
            ("avg", DataType::Float64) => Some(WindowAggregate::Mean),
            ("sum", DataType::Int64) if result_type == DataType::Int64 => Some(WindowAggregate::IntegerSum),
            ("min", data_type) if result_type == *data_type && ComparisonKeys::supports(data_type) => Some(WindowAggregate::Min),
            ("max", data_type) if result_type == *data_type && ComparisonKeys::supports(data_type) => Some(WindowAggregate::Max),
            _ => None,
        }
    }
}

/// The running state of one call, which is carried from batch to batch.
#[derive(Debug)]
pub(super) struct WindowCallState {
    /// The most recent frame.
    last_frame: FrameBounds,
    totals: RunningTotals,
    /// For `min` and `max`: a monotonic queue of the candidate rows, with the best one first.
    candidates: VecDeque<usize>,
    /// The value of the best candidate, saved because its row may no longer be buffered.
    saved_extremum: Option<ArrayRef>,
    /// For `count(DISTINCT x)`: the number of occurrences of each value.
    value_counts: ValueCounts,
}

/// The number of occurrences of each value, by comparison key.
#[derive(Debug, Default)]
struct ValueCounts {
    by_integer_key: HashMap<i64, u32>,
    by_row_key: HashMap<Box<[u8]>, u32>,
}

/// The totals over the non-null values in the current frame.
#[derive(Debug, Default)]
struct RunningTotals {
    count: i64,
    float_sum: ExactAccumulator<2>,
    integer_sum: i128,
}

/// A sentinel row index that refers to the value in `WindowCallState::saved_extremum`.
const SAVED_ROW: usize = usize::MAX;

/// An aggregate that supports adding and removing rows.
trait RollingAggregate {
    type Value: Copy;
    fn clear(&mut self);
    fn add(&mut self, row: usize);
    fn remove(&mut self, row: usize);
    fn value(&self) -> Self::Value;

    fn add_all(&mut self, rows: Range<usize>) {
        rows.for_each(|row| self.add(row));
    }
}

/// Slides the aggregate over `frames` and returns its value for each. `base` is the global index of the first buffered
/// row, and `current` is the frame that the aggregate currently covers.
fn evaluate_frames<R: RollingAggregate>(
    frames: &[FrameBounds],
    base: usize,
    current: &mut FrameBounds,
    mut aggregate: R,
) -> Vec<R::Value> {
    let mut results: Vec<R::Value> = Vec::with_capacity(frames.len());
    for frame in frames {
        // Reuse the previous result if the frame has not moved.
        if let Some(last) = results.last().filter(|_| frame.start == current.start && frame.end == current.end) {
            results.push(*last);
            continue;
        }
        // The new frame does not overlap the current one, so start from an empty aggregate.
        if frame.start >= current.end {
            aggregate.clear();
            *current = FrameBounds { start: frame.start, end: frame.start };
        }
        (current.start..frame.start).for_each(|row| aggregate.remove(row - base));
        if current.end < frame.end {
            aggregate.add_all(current.end - base..frame.end - base);
        }
        *current = *frame;
        results.push(aggregate.value());
    }
    results
}

/// A rolling count, sum or mean.
struct RollingSum<'a, F: Fn(&mut RunningTotals, usize, bool), V: Fn(&RunningTotals) -> T, T> {
    totals: &'a mut RunningTotals,
    nulls: Option<&'a NullBuffer>,
    /// Adds a row to the totals, or subtracts it if the flag is true.
    update: F,
    /// Computes the result from the totals.
    value: V,
}

impl<F: Fn(&mut RunningTotals, usize, bool), V: Fn(&RunningTotals) -> T, T: Copy> RollingAggregate for RollingSum<'_, F, V, T> {
    type Value = T;

    fn clear(&mut self) {
        *self.totals = RunningTotals::default();
    }

    fn add(&mut self, row: usize) {
        if self.nulls.is_none_or(|nulls| nulls.is_valid(row)) {
            self.totals.count += 1;
            (self.update)(self.totals, row, /* is_removal */ false);
        }
    }

    fn remove(&mut self, row: usize) {
        if self.nulls.is_none_or(|nulls| nulls.is_valid(row)) {
            self.totals.count -= 1;
            (self.update)(self.totals, row, /* is_removal */ true);
        }
    }

    fn value(&self) -> T {
        (self.value)(self.totals)
    }
}

/// A rolling minimum or maximum, computed with a monotonic queue.
struct RollingMinMax<'a, B: Fn(usize, usize) -> bool> {
    candidates: &'a mut VecDeque<usize>,
    /// Scratch space for rows that are about to enter the queue.
    pending: Vec<usize>,
    nulls: Option<&'a NullBuffer>,
    /// Whether the frame starts at `UNBOUNDED PRECEDING`, so that rows never leave it.
    unbounded_start: bool,
    /// Returns whether the first row is at least as good as the second.
    dominates: B,
}

impl<B: Fn(usize, usize) -> bool> RollingAggregate for RollingMinMax<'_, B> {
    type Value = Option<usize>;

    fn clear(&mut self) {
        self.candidates.clear();
    }

    fn add(&mut self, row: usize) {
        if self.nulls.is_some_and(|nulls| nulls.is_null(row)) {
            return;
        }
        while self.candidates.back().is_some_and(|last| (self.dominates)(row, *last)) {
            self.candidates.pop_back();
        }
        // If rows never leave the frame, only the best row has to be queued.
        if !self.unbounded_start || self.candidates.is_empty() {
            self.candidates.push_back(row);
        }
    }

    /// Scans backward, so that only the few rows that no later row beats enter the queue.
    fn add_all(&mut self, rows: Range<usize>) {
        let nulls = self.nulls;
        let mut rows = rows.rev().filter(|row| nulls.is_none_or(|nulls| nulls.is_valid(*row)));
        let Some(mut best) = rows.next() else { return };
        for row in rows {
            if !(self.dominates)(best, row) {
                self.pending.push(best);
                best = row;
            }
        }
        self.add(best);
        if !self.unbounded_start {
            self.candidates.extend(self.pending.iter().rev());
        }
        self.pending.clear();
    }

    fn remove(&mut self, row: usize) {
        if self.candidates.front() == Some(&row) {
            self.candidates.pop_front();
        }
    }

    fn value(&self) -> Option<usize> {
        self.candidates.front().copied()
    }
}

/// A rolling count of distinct values.
struct RollingDistinctCount<'a, K: Fn(usize) -> V, V> {
    /// The number of rows in the frame that have each key.
    values: &'a mut HashMap<V, u32>,
    nulls: Option<&'a NullBuffer>,
    key: K,
}

impl<K: Fn(usize) -> V, V: Hash + Eq> RollingAggregate for RollingDistinctCount<'_, K, V> {
    type Value = i64;

    fn clear(&mut self) {
        self.values.clear();
    }

    fn add(&mut self, row: usize) {
        if self.nulls.is_none_or(|nulls| nulls.is_valid(row)) {
            *self.values.entry((self.key)(row)).or_default() += 1;
        }
    }

    fn remove(&mut self, row: usize) {
        if self.nulls.is_some_and(|nulls| nulls.is_null(row)) {
            return;
        }
        if let Entry::Occupied(mut entry) = self.values.entry((self.key)(row)) {
            *entry.get_mut() -= 1;
            if *entry.get() == 0 {
                entry.remove();
            }
        }
    }

    fn value(&self) -> i64 {
        self.values.len() as i64
    }
}

impl WindowCall {
    /// Returns the function's value for each of the consecutive `frames`.
    ///
    /// `column` holds the argument for the rows from global index `base` on. `unbounded_start` is true if rows never
    /// leave the frame.
    pub(super) fn evaluate(
        &self,
        state: &mut WindowCallState,
        frames: &[FrameBounds],
        (column, base): (&ArrayRef, usize),
        unbounded_start: bool,
    ) -> Result<ArrayRef> {
        let nulls = column.logical_nulls();
        let WindowCallState { last_frame, totals: running_totals, .. } = state;
        let count = |running_totals: &RunningTotals| running_totals.count;
        Ok(match self.function {
            WindowAggregate::Count => {
                let rolling = RollingSum { totals: running_totals, nulls: nulls.as_ref(), update: |_, _, _| (), value: count };
                Arc::new(Int64Array::from(evaluate_frames(frames, base, last_frame, rolling)))
            }
            WindowAggregate::CountDistinct => {
                let (keys, nulls, values) =
                    (ComparisonKeys::from_column(&canonical_values(column))?, nulls.as_ref(), &mut state.value_counts);
                let last_frame = &mut state.last_frame;
                let counts = match &keys {
                    ComparisonKeys::Numbers(keys) => {
                        let key = |row: usize| keys[row];
                        evaluate_frames(
                            frames,
                            base,
                            last_frame,
                            RollingDistinctCount { values: &mut values.by_integer_key, nulls, key },
                        )
                    }
                    ComparisonKeys::Rows(keys) => {
                        let key = |row: usize| Box::from(keys.row(row).data());
                        evaluate_frames(
                            frames,
                            base,
                            last_frame,
                            RollingDistinctCount { values: &mut values.by_row_key, nulls, key },
                        )
                    }
                };
                Arc::new(Int64Array::from(counts))
            }
            WindowAggregate::FloatSum | WindowAggregate::Mean => {
                let (values, is_mean) = (column.as_primitive::<Float64Type>().values(), self.function == WindowAggregate::Mean);
                let update = |running_totals: &mut RunningTotals, row: usize, is_removal: bool| {
                    let value = values[row];
                    if is_removal {
                        running_totals.float_sum.retract(value)
                    } else {
                        running_totals.float_sum.add(value)
                    };
                };
                let value = |running_totals: &RunningTotals| match u64::try_from(running_totals.count) {
                    Ok(0) | Err(_) => None,
                    Ok(count) if is_mean => Some(running_totals.float_sum.divided_by(count)),
                    Ok(_) => Some(running_totals.float_sum.value()),
                };
                let rolling = RollingSum { totals: running_totals, nulls: nulls.as_ref(), update, value };
                Arc::new(Float64Array::from(evaluate_frames(frames, base, last_frame, rolling)))
            }
            WindowAggregate::IntegerSum => {
                let values = column.as_primitive::<Int64Type>().values();
                let update = |running_totals: &mut RunningTotals, row: usize, is_removal: bool| {
                    let value = i128::from(values[row]);
                    running_totals.integer_sum += if is_removal { -value } else { value };
                };
                let value = |running_totals: &RunningTotals| (running_totals.count > 0).then_some(running_totals.integer_sum);
                // Accumulate in 128 bits, and check each frame's total for overflow.
                let totals = evaluate_frames(
                    frames,
                    base,
                    last_frame,
                    RollingSum { totals: running_totals, nulls: nulls.as_ref(), update, value },
                );
                let Ok(totals) =
                    totals.into_iter().map(|total| total.map(i64::try_from).transpose()).collect::<Result<Vec<_>, _>>()
                else {
                    return exec_err!("overflow: the sum is out of range for type Int64; use sum(CAST(… AS DECIMAL(38, 0)))");
                };
                Arc::new(Int64Array::from(totals))
            }
            WindowAggregate::Min | WindowAggregate::Max => {
                self.evaluate_min_max(state, frames, (column, base), unbounded_start)?
            }
        })
    }

    /// Evaluates `min` or `max`. The arguments are those of [`WindowCall::evaluate`].
    fn evaluate_min_max(
        &self,
        state: &mut WindowCallState,
        frames: &[FrameBounds],
        (column, base): (&ArrayRef, usize),
        unbounded_start: bool,
    ) -> Result<ArrayRef> {
        // Prepend the saved best value to the column, as row 0.
        let saved = state.saved_extremum.take().unwrap_or_else(|| new_null_array(column.data_type(), 1));
        let extended_column = concat(&[saved.as_ref(), column.as_ref()])?;
        let (WindowCallState { last_frame, candidates, saved_extremum: best, .. }, nulls) =
            (state, extended_column.logical_nulls());
        // Between batches the queue holds global row indices. Convert them to indices into `extended_column`.
        candidates.iter_mut().for_each(|row| *row = if *row == SAVED_ROW { 0 } else { *row - base + 1 });
        let shifted_frames: Vec<FrameBounds> =
            frames.iter().map(|frame| FrameBounds { start: frame.start + 1, end: frame.end + 1 }).collect();
        *last_frame = FrameBounds { start: last_frame.start + 1, end: last_frame.end + 1 };
        let (keys, is_min) = (ComparisonKeys::from_column(&extended_column)?, self.function == WindowAggregate::Min);
        let (nulls, pending) = (nulls.as_ref(), Vec::new());
        let result_rows = match &keys {
            ComparisonKeys::Numbers(keys) if is_min => evaluate_frames(
                &shifted_frames,
                base,
                last_frame,
                RollingMinMax { candidates, pending, nulls, unbounded_start, dominates: |a, b| keys[a] <= keys[b] },
            ),
            ComparisonKeys::Numbers(keys) => evaluate_frames(
                &shifted_frames,
                base,
                last_frame,
                RollingMinMax { candidates, pending, nulls, unbounded_start, dominates: |a, b| keys[a] >= keys[b] },
            ),
            ComparisonKeys::Rows(keys) if is_min => evaluate_frames(
                &shifted_frames,
                base,
                last_frame,
                RollingMinMax { candidates, pending, nulls, unbounded_start, dominates: |a, b| keys.row(a) <= keys.row(b) },
            ),
            ComparisonKeys::Rows(keys) => evaluate_frames(
                &shifted_frames,
                base,
                last_frame,
                RollingMinMax { candidates, pending, nulls, unbounded_start, dominates: |a, b| keys.row(a) >= keys.row(b) },
            ),
        };
        // Undo the shift by one row.
        *last_frame = FrameBounds { start: last_frame.start - 1, end: last_frame.end - 1 };
        // With an unbounded start, the best row may be dropped from the buffer, so save its value.
        if let (true, Some(first)) = (unbounded_start, candidates.front_mut()) {
            *best = Some(take(&extended_column, &UInt64Array::from(vec![*first as u64]), None)?);
            *first = SAVED_ROW;
        }
        candidates.iter_mut().filter(|row| **row != SAVED_ROW).for_each(|row| *row = *row - 1 + base);
        let result_rows: UInt64Array = result_rows.into_iter().map(|row| row.map(|row| row as u64)).collect();
        Ok(take(&extended_column, &result_rows, None)?)
    }
}

/// Comparison keys for a column: order-preserving integers if possible, and otherwise Arrow's row format.
enum ComparisonKeys {
    Numbers(Vec<i64>),
    Rows(Rows),
}

impl ComparisonKeys {
    fn supports(data_type: &DataType) -> bool {
        RowConverter::supports_fields(&[SortField::new(data_type.clone())])
    }

    fn from_column(column: &ArrayRef) -> Result<Self> {
        if let Some(numbers) = integer_sort_keys(column)? {
            return Ok(ComparisonKeys::Numbers(numbers));
        }
        let rows = RowConverter::new(vec![comparison_field(column.data_type())])?;
        Ok(ComparisonKeys::Rows(rows.convert_columns(std::slice::from_ref(column))?))
    }
}

/// Returns order-preserving integer keys for `column`, or `None` if its type has none.
pub(super) fn integer_sort_keys(column: &ArrayRef) -> Result<Option<Vec<i64>>> {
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
    match integers.as_primitive_opt::<Int64Type>() {
        Some(integers) => Ok(Some(integers.values().to_vec())),
        None => internal_err!("expected an Int64 array, got {}", integers.data_type()),
    }
}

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
use sheaf_learn::reproducible::Exact;

use super::frames::Span;
use crate::batches::canonical_values;
use crate::functions::extremes::ordered;

/// A window function call.
#[derive(Debug, Clone)]
pub(super) struct Call {
    pub(super) argument: Arc<dyn PhysicalExpr>,
    /// The index of the call's frame in `WindowSpec::frames`.
    pub(super) frame: usize,
    pub(super) function: Function,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Function {
    Count,
    /// `count(DISTINCT x)`.
    Distinct,
    /// The exact sum of floats.
    Sum,
    Mean,
    /// The sum of integers.
    Total,
    Least,
    Greatest,
}

impl Call {
    pub(super) fn of(call: &dyn WindowExpr, frame: usize, schema: &Schema) -> Option<Self> {
        let any = call.as_any();
        let plain = any.downcast_ref::<PlainAggregateWindowExpr>().map(PlainAggregateWindowExpr::get_aggregate_expr);
        let sliding = any.downcast_ref::<SlidingAggregateWindowExpr>().map(SlidingAggregateWindowExpr::get_aggregate_expr);
        let aggregate = plain.or(sliding)?;
        // The SQL rewrite rules have already folded any FILTER clause into the argument.
        let plain = !aggregate.ignore_nulls() && aggregate.order_bys().is_empty();
        let mut arguments = aggregate.expressions();
        let argument = arguments.pop().filter(|_| plain && arguments.is_empty())?;
        let function = Function::of(aggregate, &argument.data_type(schema).ok()?)?;
        Some(Self { argument, frame, function })
    }

    /// Returns the state before the first row.
    pub(super) fn start(&self) -> State {
        let span = Span::default();
        State { span, came_to: CameTo::default(), line: VecDeque::new(), best: None, values: Values::default() }
    }
}

impl Function {
    fn of(aggregate: &AggregateFunctionExpr, argument: &DataType) -> Option<Self> {
        let given = aggregate.field().data_type().clone();
        match (aggregate.fun().name(), argument) {
            ("count", kind) if aggregate.is_distinct() => Keys::can(kind).then_some(Function::Distinct),
            _ if aggregate.is_distinct() => None,
            ("count", _) => Some(Function::Count),
            ("sum", DataType::Float64) => Some(Function::Sum),
            ("avg", DataType::Float64) => Some(Function::Mean),
            ("sum", DataType::Int64) if given == DataType::Int64 => Some(Function::Total),
            ("min", kind) if given == *kind && Keys::can(kind) => Some(Function::Least),
            ("max", kind) if given == *kind && Keys::can(kind) => Some(Function::Greatest),
            _ => None,
        }
    }
}

/// The running state of one call, which is carried from batch to batch.
#[derive(Debug)]
pub(super) struct State {
    /// The most recent frame.
    span: Span,
    came_to: CameTo,
    /// For `min` and `max`: a monotonic queue of the candidate rows, with the best one first.
    line: VecDeque<usize>,
    /// The value of the best candidate, saved because its row may no longer be buffered.
    best: Option<ArrayRef>,
    /// For `count(DISTINCT x)`: the number of occurrences of each value.
    values: Values,
}

/// The number of occurrences of each value, by comparison key.
#[derive(Debug, Default)]
struct Values {
    numbers: HashMap<i64, u32>,
    rows: HashMap<Box<[u8]>, u32>,
}

#[derive(Debug, Default)]
struct CameTo {
    seen: i64,
    sum: Exact<2>,
    total: i128,
}

/// A sentinel row index that refers to the saved value in `WindowCallState::best`.
const KEPT: usize = usize::MAX;

/// An aggregate that supports adding and removing rows.
trait Roll {
    type Value: Copy;
    fn clear(&mut self);
    fn add(&mut self, row: usize);
    fn leave(&mut self, row: usize);
    fn value(&self) -> Self::Value;

    fn add_all(&mut self, rows: Range<usize>) {
        rows.for_each(|row| self.add(row));
    }
}

/// Slides the aggregate over `spans` and returns its value for each. `base` is the global index of the first buffered
/// row, and `current` is the frame that the aggregate currently covers.
fn roll<R: Roll>(spans: &[Span], base: usize, at: &mut Span, mut rolling: R) -> Vec<R::Value> {
    let mut out: Vec<R::Value> = Vec::with_capacity(spans.len());
    for span in spans {
        if let Some(last) = out.last().filter(|_| span.from == at.from && span.to == at.to) {
            out.push(*last);
            continue;
        }
        if span.from >= at.to {
            rolling.clear();
            *at = Span { from: span.from, to: span.from };
        }
        (at.from..span.from).for_each(|row| rolling.leave(row - base));
        if at.to < span.to {
            rolling.add_all(at.to - base..span.to - base);
        }
        *at = *span;
        out.push(rolling.value());
    }
    out
}

/// A rolling count, sum or mean.
struct Adding<'a, F: Fn(&mut CameTo, usize, bool), V: Fn(&CameTo) -> T, T> {
    came_to: &'a mut CameTo,
    nulls: Option<&'a NullBuffer>,
    /// Adds a row to the totals, or subtracts it if the flag is true.
    put: F,
    value: V,
}

impl<F: Fn(&mut CameTo, usize, bool), V: Fn(&CameTo) -> T, T: Copy> Roll for Adding<'_, F, V, T> {
    type Value = T;

    fn clear(&mut self) {
        *self.came_to = CameTo::default();
    }

    fn add(&mut self, row: usize) {
        if self.nulls.is_none_or(|nulls| nulls.is_valid(row)) {
            self.came_to.seen += 1;
            (self.put)(self.came_to, row, false);
        }
    }

    fn leave(&mut self, row: usize) {
        if self.nulls.is_none_or(|nulls| nulls.is_valid(row)) {
            self.came_to.seen -= 1;
            (self.put)(self.came_to, row, true);
        }
    }

    fn value(&self) -> T {
        (self.value)(self.came_to)
    }
}

/// A rolling minimum or maximum, computed with a monotonic queue.
struct Best<'a, B: Fn(usize, usize) -> bool> {
    line: &'a mut VecDeque<usize>,
    /// Scratch space for rows that are about to enter the queue.
    later: Vec<usize>,
    nulls: Option<&'a NullBuffer>,
    /// Whether the frame starts at `UNBOUNDED PRECEDING`, so that rows never leave it.
    grows: bool,
    /// Returns whether the first row is at least as good as the second.
    beats: B,
}

impl<B: Fn(usize, usize) -> bool> Roll for Best<'_, B> {
    type Value = Option<usize>;

    fn clear(&mut self) {
        self.line.clear();
    }

    fn add(&mut self, row: usize) {
        if self.nulls.is_some_and(|nulls| nulls.is_null(row)) {
            return;
        }
        while self.line.back().is_some_and(|last| (self.beats)(row, *last)) {
            self.line.pop_back();
        }
        if !self.grows || self.line.is_empty() {
            self.line.push_back(row);
        }
    }

    /// Scans backward, so that only the few rows that no later row beats enter the queue.
    fn add_all(&mut self, rows: Range<usize>) {
        let nulls = self.nulls;
        let mut rows = rows.rev().filter(|row| nulls.is_none_or(|nulls| nulls.is_valid(*row)));
        let Some(mut best) = rows.next() else { return };
        for row in rows {
            if !(self.beats)(best, row) {
                self.later.push(best);
                best = row;
            }
        }
        self.add(best);
        if !self.grows {
            self.line.extend(self.later.iter().rev());
        }
        self.later.clear();
    }

    fn leave(&mut self, row: usize) {
        if self.line.front() == Some(&row) {
            self.line.pop_front();
        }
    }

    fn value(&self) -> Option<usize> {
        self.line.front().copied()
    }
}

/// A rolling count of distinct values.
struct Different<'a, K: Fn(usize) -> V, V> {
    values: &'a mut HashMap<V, u32>,
    nulls: Option<&'a NullBuffer>,
    key: K,
}

impl<K: Fn(usize) -> V, V: Hash + Eq> Roll for Different<'_, K, V> {
    type Value = i64;

    fn clear(&mut self) {
        self.values.clear();
    }

    fn add(&mut self, row: usize) {
        if self.nulls.is_none_or(|nulls| nulls.is_valid(row)) {
            *self.values.entry((self.key)(row)).or_default() += 1;
        }
    }

    fn leave(&mut self, row: usize) {
        if self.nulls.is_some_and(|nulls| nulls.is_null(row)) {
            return;
        }
        if let Entry::Occupied(mut there) = self.values.entry((self.key)(row)) {
            *there.get_mut() -= 1;
            if *there.get() == 0 {
                there.remove();
            }
        }
    }

    fn value(&self) -> i64 {
        self.values.len() as i64
    }
}

impl Call {
    /// Returns the function's value for each of the consecutive frames in `spans`.
    ///
    /// `column` holds the argument for the rows from global index `base` on. `grows` is true if rows never leave the
    /// frame.
    pub(super) fn values(
        &self,
        state: &mut State,
        spans: &[Span],
        (column, base): (&ArrayRef, usize),
        grows: bool,
    ) -> Result<ArrayRef> {
        let nulls = column.logical_nulls();
        let State { span, came_to, .. } = state;
        let seen = |came_to: &CameTo| came_to.seen;
        Ok(match self.function {
            Function::Count => {
                let rolling = Adding { came_to, nulls: nulls.as_ref(), put: |_, _, _| (), value: seen };
                Arc::new(Int64Array::from(roll(spans, base, span, rolling)))
            }
            Function::Distinct => {
                let (keys, nulls, values) = (Keys::of(&canonical_values(column))?, nulls.as_ref(), &mut state.values);
                let span = &mut state.span;
                let found = match &keys {
                    Keys::Numbers(keys) => {
                        let key = |row: usize| keys[row];
                        roll(spans, base, span, Different { values: &mut values.numbers, nulls, key })
                    }
                    Keys::Rows(keys) => {
                        let key = |row: usize| Box::from(keys.row(row).data());
                        roll(spans, base, span, Different { values: &mut values.rows, nulls, key })
                    }
                };
                Arc::new(Int64Array::from(found))
            }
            Function::Sum | Function::Mean => {
                let (values, mean) = (column.as_primitive::<Float64Type>().values(), self.function == Function::Mean);
                let put = |came_to: &mut CameTo, row: usize, leaves: bool| {
                    let value = values[row];
                    if leaves {
                        came_to.sum.retract(value)
                    } else {
                        came_to.sum.add(value)
                    };
                };
                let value = |came_to: &CameTo| match u64::try_from(came_to.seen) {
                    Ok(0) | Err(_) => None,
                    Ok(seen) if mean => Some(came_to.sum.over(seen)),
                    Ok(_) => Some(came_to.sum.value()),
                };
                let rolling = Adding { came_to, nulls: nulls.as_ref(), put, value };
                Arc::new(Float64Array::from(roll(spans, base, span, rolling)))
            }
            Function::Total => {
                let values = column.as_primitive::<Int64Type>().values();
                let put = |came_to: &mut CameTo, row: usize, leaves: bool| {
                    let value = i128::from(values[row]);
                    came_to.total += if leaves { -value } else { value };
                };
                let value = |came_to: &CameTo| (came_to.seen > 0).then_some(came_to.total);
                // Accumulate in 128 bits, and check each frame's total for overflow.
                let totals = roll(spans, base, span, Adding { came_to, nulls: nulls.as_ref(), put, value });
                let Ok(totals) =
                    totals.into_iter().map(|total| total.map(i64::try_from).transpose()).collect::<Result<Vec<_>, _>>()
                else {
                    return exec_err!("overflow: the sum is out of range for type Int64; use sum(CAST(… AS DECIMAL(38, 0)))");
                };
                Arc::new(Int64Array::from(totals))
            }
            Function::Least | Function::Greatest => self.extremes(state, spans, (column, base), grows)?,
        })
    }

    fn extremes(&self, state: &mut State, spans: &[Span], (column, base): (&ArrayRef, usize), grows: bool) -> Result<ArrayRef> {
        // Prepend the saved best value to the column, as row 0.
        let kept = state.best.take().unwrap_or_else(|| new_null_array(column.data_type(), 1));
        let all = concat(&[kept.as_ref(), column.as_ref()])?;
        let (State { span, line, best, .. }, nulls) = (state, all.logical_nulls());
        // Between batches the queue holds global row indices. Convert them to indices into `all`.
        line.iter_mut().for_each(|row| *row = if *row == KEPT { 0 } else { *row - base + 1 });
        let shifted: Vec<Span> = spans.iter().map(|span| Span { from: span.from + 1, to: span.to + 1 }).collect();
        *span = Span { from: span.from + 1, to: span.to + 1 };
        let (keys, least) = (Keys::of(&all)?, self.function == Function::Least);
        let (nulls, later) = (nulls.as_ref(), Vec::new());
        let found = match &keys {
            Keys::Numbers(keys) if least => {
                roll(&shifted, base, span, Best { line, later, nulls, grows, beats: |a, b| keys[a] <= keys[b] })
            }
            Keys::Numbers(keys) => {
                roll(&shifted, base, span, Best { line, later, nulls, grows, beats: |a, b| keys[a] >= keys[b] })
            }
            Keys::Rows(keys) if least => {
                roll(&shifted, base, span, Best { line, later, nulls, grows, beats: |a, b| keys.row(a) <= keys.row(b) })
            }
            Keys::Rows(keys) => {
                roll(&shifted, base, span, Best { line, later, nulls, grows, beats: |a, b| keys.row(a) >= keys.row(b) })
            }
        };
        *span = Span { from: span.from - 1, to: span.to - 1 };
        if let (true, Some(first)) = (grows, line.front_mut()) {
            *best = Some(take(&all, &UInt64Array::from(vec![*first as u64]), None)?);
            *first = KEPT;
        }
        line.iter_mut().filter(|row| **row != KEPT).for_each(|row| *row = *row - 1 + base);
        let found: UInt64Array = found.into_iter().map(|row| row.map(|row| row as u64)).collect();
        Ok(take(&all, &found, None)?)
    }
}

/// Comparison keys for a column: order-preserving integers if possible, and otherwise Arrow's row format.
enum Keys {
    Numbers(Vec<i64>),
    Rows(Rows),
}

impl Keys {
    fn can(kind: &DataType) -> bool {
        RowConverter::supports_fields(&[SortField::new(kind.clone())])
    }

    fn of(column: &ArrayRef) -> Result<Self> {
        if let Some(numbers) = numbers(column)? {
            return Ok(Keys::Numbers(numbers));
        }
        let rows = RowConverter::new(vec![SortField::new(column.data_type().clone())])?;
        Ok(Keys::Rows(rows.convert_columns(std::slice::from_ref(column))?))
    }
}

/// Returns order-preserving integer keys for `column`, or `None` if its type has none.
pub(super) fn numbers(column: &ArrayRef) -> Result<Option<Vec<i64>>> {
    let whole = match column.data_type() {
        DataType::Float64 => {
            return Ok(Some(column.as_primitive::<Float64Type>().values().iter().map(|x| ordered(*x)).collect()));
        }
        DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::Int64 | DataType::Timestamp(..) => {
            cast(column, &DataType::Int64)?
        }
        DataType::Date32 => cast(&cast(column, &DataType::Int32)?, &DataType::Int64)?,
        _ => return Ok(None),
    };
    match whole.as_primitive_opt::<Int64Type>() {
        Some(whole) => Ok(Some(whole.values().to_vec())),
        None => internal_err!("expected an Int64 array, got {}", whole.data_type()),
    }
}

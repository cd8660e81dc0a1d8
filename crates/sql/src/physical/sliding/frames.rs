//! Window frame bounds. All frames are found with two pointers that only move forward.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray};
use arrow::buffer::ScalarBuffer;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type, Schema, TimeUnit};
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{WindowFrame, WindowFrameBound, WindowFrameUnits};
use datafusion::physical_expr::{PhysicalExpr, PhysicalSortExpr};

const DAY_NS: i128 = 86_400_000_000_000;

/// The `ORDER BY` column of a `RANGE` frame: a single ascending column of timestamps, dates or integers.
#[derive(Debug, Clone)]
pub(super) struct RangeOrder {
    pub(super) expr: Arc<dyn PhysicalExpr>,
    kind: DataType,
    nulls_first: bool,
}

impl RangeOrder {
    pub(super) fn from_sort_exprs(by: &[PhysicalSortExpr], schema: &Schema) -> Option<Self> {
        let [one] = by else { return None };
        let kind = one.expr.data_type(schema).ok().filter(|_| !one.options.descending)?;
        let is_supported = match &kind {
            DataType::Timestamp(_, zone) => zone.as_ref().is_none_or(|zone| ["UTC", "+00:00", "Z"].contains(&zone.as_ref())),
            DataType::Date32 | DataType::Int32 | DataType::Int64 => true,
            _ => false,
        };
        is_supported.then(|| Self { expr: Arc::clone(&one.expr), kind, nulls_first: one.options.nulls_first })
    }

    /// Converts the column to `i64` positions. Nulls map to `i64::MIN` or `i64::MAX`, depending on the null order.
    pub(super) fn positions(&self, column: &ArrayRef) -> Result<OrderPositions> {
        let integers = match self.kind {
            DataType::Date32 => cast(&cast(column, &DataType::Int32)?, &DataType::Int64)?,
            _ => cast(column, &DataType::Int64)?,
        };
        let integers = integers.as_primitive::<Int64Type>();
        let null_position = self.null_position();
        let at = match integers.null_count() {
            0 => integers.values().clone(),
            _ => integers.iter().map(|at| at.unwrap_or(null_position)).collect(),
        };
        Ok(OrderPositions { at, null_position })
    }

    /// Returns the position `by` units before `at`. The null position is returned unchanged.
    pub(super) fn before(&self, at: i64, by: i64) -> i64 {
        before(at, by, self.null_position())
    }

    fn null_position(&self) -> i64 {
        if self.nulls_first { i64::MIN } else { i64::MAX }
    }

    /// Returns whether no non-null value equals the null position. Only then does sorting by position match sorting by
    /// value.
    pub(super) fn distinguishes_nulls(&self, column: &ArrayRef) -> Result<bool> {
        let positions = self.positions(column)?;
        Ok(positions.at.iter().filter(|at| **at == positions.null_position).count() == column.null_count())
    }

    /// Returns whether sorting by `by` produces this order.
    pub(super) fn matches_sort(&self, by: &PhysicalSortExpr) -> bool {
        by.expr.as_ref() == self.expr.as_ref() && !by.options.descending && by.options.nulls_first == self.nulls_first
    }

    /// Converts a frame offset to the column's units. Returns `None` if it is negative, inexact or of an unsupported
    /// type.
    fn distance(&self, by: &ScalarValue) -> Option<i64> {
        let found = match (by, &self.kind) {
            (ScalarValue::Int64(Some(by)), DataType::Int64) => *by,
            (ScalarValue::Int32(Some(by)), DataType::Int32) => i64::from(*by),
            (ScalarValue::IntervalMonthDayNano(Some(by)), kind) if by.months == 0 => {
                let unit_ns = match kind {
                    DataType::Timestamp(TimeUnit::Nanosecond, _) => 1,
                    DataType::Timestamp(TimeUnit::Microsecond, _) => 1_000,
                    DataType::Timestamp(TimeUnit::Millisecond, _) => 1_000_000,
                    DataType::Timestamp(TimeUnit::Second, _) => 1_000_000_000,
                    DataType::Date32 => DAY_NS,
                    _ => return None,
                };
                let length = i128::from(by.days) * DAY_NS + i128::from(by.nanoseconds);
                i64::try_from(length / unit_ns).ok().filter(|_| length % unit_ns == 0)?
            }
            _ => return None,
        };
        Some(found).filter(|by| *by >= 0)
    }
}

/// The `ORDER BY` values of rows as `i64` positions, ascending within each partition.
pub(super) struct OrderPositions {
    pub(super) at: ScalarBuffer<i64>,
    /// The position of nulls. Offsets do not apply to it, so all nulls are peers.
    null_position: i64,
}

impl OrderPositions {
    fn before(&self, row: usize, by: i64) -> i64 {
        before(self.at[row], by, self.null_position)
    }
}

fn before(at: i64, by: i64, null_position: i64) -> i64 {
    if at == null_position { at } else { at.saturating_sub(by) }
}

/// A window frame from `start` to `end` units before the current row. A `start` of `None` is `UNBOUNDED PRECEDING`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SlidingFrame {
    /// Whether this is a `ROWS` frame rather than a `RANGE` frame.
    pub(super) by_rows: bool,
    pub(super) start: Option<i64>,
    pub(super) end: i64,
}

impl SlidingFrame {
    pub(super) fn from_window_frame(frame: &WindowFrame, order: Option<&RangeOrder>) -> Option<Self> {
        let by_rows = match frame.units {
            WindowFrameUnits::Rows => true,
            WindowFrameUnits::Range => false,
            WindowFrameUnits::Groups => return None,
        };
        if !by_rows && order.is_none() {
            return None;
        }
        let distance = |bound: &WindowFrameBound| match (bound, order) {
            (WindowFrameBound::CurrentRow, _) => Some(0),
            (WindowFrameBound::Preceding(ScalarValue::UInt64(Some(by))), _) if by_rows => i64::try_from(*by).ok(),
            (WindowFrameBound::Preceding(by), Some(order)) if !by_rows => order.distance(by),
            _ => None,
        };
        let start = match &frame.start_bound {
            WindowFrameBound::Preceding(by) if by.is_null() => None,
            bound => Some(distance(bound)?),
        };
        Some(Self { by_rows, start, end: distance(&frame.end_bound)? })
    }
}

/// The half-open row range of a frame, as global row indices counted from the start of the input.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FrameBounds {
    pub(super) from: usize,
    pub(super) to: usize,
}

/// The currently buffered rows. The first has the global index `base`.
pub(super) struct BufferedRows<'a> {
    pub(super) base: usize,
    /// The window partitions, as ranges of buffered rows.
    pub(super) partitions: &'a [Range<usize>],
    /// The global index at which the first partition starts.
    pub(super) partition_start: usize,
    pub(super) positions: Option<&'a OrderPositions>,
    /// The rows whose frames are complete and can be computed now.
    pub(super) ready: Range<usize>,
    /// The ready rows for which a result is needed, or `None` for all.
    pub(super) wanted: Option<&'a BooleanArray>,
}

impl BufferedRows<'_> {
    /// Returns the frame bounds of the wanted rows. `span` holds the bounds of the previous row on entry, and of the
    /// last row on return.
    pub(super) fn frame_bounds(&self, frame: SlidingFrame, span: &mut FrameBounds) -> Vec<FrameBounds> {
        let wanted: Vec<usize> = match self.wanted {
            Some(wanted) => wanted.values().set_indices().map(|row| self.ready.start + row).collect(),
            None => self.ready.clone().collect(),
        };
        let mut out = Vec::with_capacity(wanted.len());
        let mut wanted = wanted.into_iter().peekable();
        for partition in self.partitions {
            let rows = partition.start.max(self.ready.start)..partition.end.min(self.ready.end);
            if rows.is_empty() {
                continue;
            }
            let is_continued = partition.start < self.ready.start;
            let partition_start = if partition.start == 0 { self.partition_start } else { self.base + partition.start };
            if !is_continued {
                *span = FrameBounds { from: partition_start, to: partition_start };
            }
            while let Some(row) = wanted.next_if(|row| *row < rows.end) {
                self.advance(frame, (row, partition_start, self.base + partition.end), span);
                out.push(FrameBounds { from: span.from.min(span.to), to: span.to });
            }
        }
        out
    }

    /// Moves `span` forward to the frame of `row`, in the partition with the global range `partition_start..end`.
    fn advance(&self, frame: SlidingFrame, (row, partition_start, end): (usize, usize, usize), span: &mut FrameBounds) {
        let global_row = self.base + row;
        match self.positions.filter(|_| !frame.by_rows) {
            None => {
                let before = |by: i64| usize::try_from(by).ok().and_then(|by| global_row.checked_sub(by));
                span.from = frame.start.map_or(partition_start, |by| before(by).unwrap_or(partition_start).max(partition_start));
                span.to = before(frame.end).map_or(partition_start, |last| (last + 1).max(partition_start));
            }
            Some(positions) => {
                let (last, at) = (positions.before(row, frame.end), |global_row: usize| positions.at[global_row - self.base]);
                while span.to < end && at(span.to) <= last {
                    span.to += 1;
                }
                if let Some(by) = frame.start {
                    let first = positions.before(row, by);
                    while span.from < global_row && at(span.from) < first {
                        span.from += 1;
                    }
                }
            }
        }
    }
}

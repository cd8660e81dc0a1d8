//! Computes the row range of each window frame for the vectorized sliding window operators.
//!
//! `ORDER BY` values are converted to `i64` *positions*. Because the rows are sorted, all frames are found with two
//! pointers that only move forward.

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
    data_type: DataType,
    nulls_first: bool,
}

impl RangeOrder {
    /// Returns `None` unless there is exactly one ascending sort expression of a supported type.
    pub(super) fn from_sort_exprs(sort_exprs: &[PhysicalSortExpr], schema: &Schema) -> Option<Self> {
        let [sort_expr] = sort_exprs else { return None };
        let data_type = sort_expr.expr.data_type(schema).ok().filter(|_| !sort_expr.options.descending)?;
        let is_supported = match &data_type {
            DataType::Timestamp(_, zone) => zone.as_ref().is_none_or(|zone| ["UTC", "+00:00", "Z"].contains(&zone.as_ref())),
            DataType::Date32 | DataType::Int32 | DataType::Int64 => true,
            _ => false,
        };
        is_supported.then(|| Self { expr: Arc::clone(&sort_expr.expr), data_type, nulls_first: sort_expr.options.nulls_first })
    }

    /// Converts the column to `i64` positions. Nulls map to `i64::MIN` or `i64::MAX`, depending on the null order.
    pub(super) fn positions(&self, column: &ArrayRef) -> Result<OrderPositions> {
        let integers = match self.data_type {
            DataType::Date32 => cast(&cast(column, &DataType::Int32)?, &DataType::Int64)?,
            _ => cast(column, &DataType::Int64)?,
        };
        let integers = integers.as_primitive::<Int64Type>();
        let null_position = self.null_position();
        let values = match integers.null_count() {
            0 => integers.values().clone(),
            _ => integers.iter().map(|value| value.unwrap_or(null_position)).collect(),
        };
        Ok(OrderPositions { values, null_position })
    }

    /// Returns the position `offset` units before `position`. The null position is returned unchanged.
    pub(super) fn before(&self, position: i64, offset: i64) -> i64 {
        before(position, offset, self.null_position())
    }

    fn null_position(&self) -> i64 {
        if self.nulls_first { i64::MIN } else { i64::MAX }
    }

    /// Returns whether no non-null value equals the null position. Only then does sorting by position match sorting by
    /// value.
    pub(super) fn distinguishes_nulls(&self, column: &ArrayRef) -> Result<bool> {
        let positions = self.positions(column)?;
        Ok(positions.values.iter().filter(|position| **position == positions.null_position).count() == column.null_count())
    }

    /// Returns whether sorting by `sort_expr` produces this order.
    pub(super) fn matches_sort(&self, sort_expr: &PhysicalSortExpr) -> bool {
        sort_expr.expr.as_ref() == self.expr.as_ref()
            && !sort_expr.options.descending
            && sort_expr.options.nulls_first == self.nulls_first
    }

    /// Converts a frame offset to the column's units. Returns `None` if it is negative, inexact or of an unsupported
    /// type.
    fn distance(&self, offset: &ScalarValue) -> Option<i64> {
        let distance = match (offset, &self.data_type) {
            (ScalarValue::Int64(Some(offset)), DataType::Int64) => *offset,
            (ScalarValue::Int32(Some(offset)), DataType::Int32) => i64::from(*offset),
            (ScalarValue::IntervalMonthDayNano(Some(offset)), column_type) if offset.months == 0 => {
                let unit_ns = match column_type {
                    DataType::Timestamp(TimeUnit::Nanosecond, _) => 1,
                    DataType::Timestamp(TimeUnit::Microsecond, _) => 1_000,
                    DataType::Timestamp(TimeUnit::Millisecond, _) => 1_000_000,
                    DataType::Timestamp(TimeUnit::Second, _) => 1_000_000_000,
                    DataType::Date32 => DAY_NS,
                    _ => return None,
                };
                let length = i128::from(offset.days) * DAY_NS + i128::from(offset.nanoseconds);
                i64::try_from(length / unit_ns).ok().filter(|_| length % unit_ns == 0)?
            }
            _ => return None,
        };
        Some(distance).filter(|offset| *offset >= 0)
    }
}

/// The `ORDER BY` values of rows as `i64` positions, ascending within each partition.
pub(super) struct OrderPositions {
    pub(super) values: ScalarBuffer<i64>,
    /// The position of nulls. Offsets do not apply to it, so all nulls are peers.
    null_position: i64,
}

impl OrderPositions {
    fn before(&self, row: usize, offset: i64) -> i64 {
        before(self.values[row], offset, self.null_position)
    }
}

fn before(position: i64, offset: i64, null_position: i64) -> i64 {
    if position == null_position { position } else { position.saturating_sub(offset) }
}

/// A window frame from `start` to `end` units before the current row. A `start` of `None` is `UNBOUNDED PRECEDING`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SlidingFrame {
    /// Whether this is a `ROWS` frame rather than a `RANGE` frame.
    pub(super) is_rows_frame: bool,
    pub(super) start: Option<i64>,
    pub(super) end: i64,
}

impl SlidingFrame {
    /// Converts a DataFusion frame. Returns `None` for `GROUPS` frames, `FOLLOWING` bounds and unsupported offsets.
    pub(super) fn from_window_frame(frame: &WindowFrame, order: Option<&RangeOrder>) -> Option<Self> {
        let is_rows_frame = match frame.units {
            WindowFrameUnits::Rows => true,
            WindowFrameUnits::Range => false,
            WindowFrameUnits::Groups => return None,
        };
        if !is_rows_frame && order.is_none() {
            return None;
        }
        let distance = |bound: &WindowFrameBound| match (bound, order) {
            (WindowFrameBound::CurrentRow, _) => Some(0),
            (WindowFrameBound::Preceding(ScalarValue::UInt64(Some(offset))), _) if is_rows_frame => i64::try_from(*offset).ok(),
            (WindowFrameBound::Preceding(offset), Some(order)) if !is_rows_frame => order.distance(offset),
            _ => None,
        };
        let start = match &frame.start_bound {
            WindowFrameBound::Preceding(offset) if offset.is_null() => None,
            bound => Some(distance(bound)?),
        };
        Some(Self { is_rows_frame, start, end: distance(&frame.end_bound)? })
    }
}

/// The half-open row range of a frame, as global row indices counted from the start of the input.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FrameBounds {
    pub(super) start: usize,
    pub(super) end: usize,
}

/// The currently buffered rows. The first has the global index `base`.
pub(super) struct BufferedRows<'a> {
    pub(super) base: usize,
    /// The window partitions, as ranges of buffered rows.
    pub(super) partitions: &'a [Range<usize>],
    /// The global index at which the first partition starts.
    pub(super) partition_start: usize,
    /// The `ORDER BY` positions of the buffered rows, if the order supports `RANGE` frames.
    pub(super) positions: Option<&'a OrderPositions>,
    /// The rows whose frames are complete and can be computed now.
    pub(super) ready: Range<usize>,
    /// The ready rows for which a result is needed, or `None` for all.
    pub(super) row_mask: Option<&'a BooleanArray>,
}

impl BufferedRows<'_> {
    /// Returns the frame bounds of the rows that need a result. `bounds` holds the bounds of the previous row on entry,
    /// and of the last row on return.
    pub(super) fn frame_bounds(&self, frame: SlidingFrame, bounds: &mut FrameBounds) -> Vec<FrameBounds> {
        let selected_rows: Vec<usize> = match self.row_mask {
            Some(selected_rows) => selected_rows.values().set_indices().map(|row| self.ready.start + row).collect(),
            None => self.ready.clone().collect(),
        };
        let mut all_bounds = Vec::with_capacity(selected_rows.len());
        let mut selected_rows = selected_rows.into_iter().peekable();
        for partition in self.partitions {
            let rows = partition.start.max(self.ready.start)..partition.end.min(self.ready.end);
            if rows.is_empty() {
                continue;
            }
            // A partition that began before the ready rows continues from the previous bounds.
            let is_continued = partition.start < self.ready.start;
            let partition_start = if partition.start == 0 { self.partition_start } else { self.base + partition.start };
            if !is_continued {
                *bounds = FrameBounds { start: partition_start, end: partition_start };
            }
            while let Some(row) = selected_rows.next_if(|row| *row < rows.end) {
                self.advance(frame, (row, partition_start, self.base + partition.end), bounds);
                all_bounds.push(FrameBounds { start: bounds.start.min(bounds.end), end: bounds.end });
            }
        }
        all_bounds
    }

    /// Moves `bounds` forward to the frame of `row`, in the partition with the global range
    /// `partition_start..partition_end`.
    fn advance(
        &self,
        frame: SlidingFrame,
        (row, partition_start, partition_end): (usize, usize, usize),
        bounds: &mut FrameBounds,
    ) {
        let global_row = self.base + row;
        match self.positions.filter(|_| !frame.is_rows_frame) {
            // A `ROWS` frame is a fixed number of rows back, clamped to the start of the partition.
            None => {
                let before = |offset: i64| usize::try_from(offset).ok().and_then(|offset| global_row.checked_sub(offset));
                bounds.start =
                    frame.start.map_or(partition_start, |offset| before(offset).unwrap_or(partition_start).max(partition_start));
                bounds.end = before(frame.end).map_or(partition_start, |last| (last + 1).max(partition_start));
            }
            // A `RANGE` frame advances both ends by comparing positions.
            Some(positions) => {
                let (last, position_at) =
                    (positions.before(row, frame.end), |global_row: usize| positions.values[global_row - self.base]);
                while bounds.end < partition_end && position_at(bounds.end) <= last {
                    bounds.end += 1;
                }
                if let Some(offset) = frame.start {
                    let first = positions.before(row, offset);
                    while bounds.start < global_row && position_at(bounds.start) < first {
                        bounds.start += 1;
                    }
                }
            }
        }
    }
}

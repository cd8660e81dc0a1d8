//! Window frames: finds the row range of each row's frame.
//!
//! Integers, dates and timestamps of `ORDER BY` are converted to integer *positions*, and so are the peer groups of any
//! other order. Because the rows are sorted, all frames are found with two pointers that move forward. Only a calendar
//! interval can move them back: a month before March 29, 00:00 is earlier than a month before March 28, 18:00.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array};
use arrow::buffer::ScalarBuffer;
use arrow::compute::{SortOptions, cast};
use arrow::datatypes::{DataType, Int64Type, Schema, TimeUnit};
use datafusion::common::utils::compare_rows;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::{WindowFrameBound, WindowFrameUnits};
use datafusion::physical_expr::window::WindowExpr;
use datafusion::physical_expr::{PhysicalExpr, PhysicalSortExpr};

use super::column_groups::{ColumnGroup, intern};
use super::row_buffer::{ColumnCursor, RowBuffer};

/// The position of nulls that sort last, and negated of those that sort first. No offset from a value reaches it.
const NULL_POSITION: i128 = 1 << 100;
const DAY_NS: i128 = 86_400_000_000_000;

/// The `ORDER BY` column of a `RANGE` frame: a single column of timestamps, dates or integers.
#[derive(Debug, Clone)]
pub(super) struct RangeOrder {
    pub(super) expr: Arc<dyn PhysicalExpr>,
    data_type: DataType,
    options: SortOptions,
}

impl RangeOrder {
    /// Returns `None` unless there is exactly one sort expression of a supported type.
    pub(super) fn from_sort_exprs(sort_exprs: &[PhysicalSortExpr], schema: &Schema) -> Option<Self> {
        let [sort_expr] = sort_exprs else { return None };
        let data_type = sort_expr.expr.data_type(schema).ok()?;
        let is_supported = match &data_type {
            DataType::Timestamp(_, zone) => zone.as_ref().is_none_or(|zone| ["UTC", "+00:00", "Z"].contains(&zone.as_ref())),
            DataType::Date32 | DataType::Int32 | DataType::Int64 => true,
            _ => false,
        };
        is_supported.then(|| Self { expr: Arc::clone(&sort_expr.expr), data_type, options: sort_expr.options })
    }

    /// Converts an ascending column to `i64` positions. Nulls map to `i64::MIN` or `i64::MAX`, depending on the null order.
    pub(super) fn positions(&self, column: &ArrayRef) -> Result<ScalarBuffer<i64>> {
        let integers = to_integers(column)?;
        Ok(match integers.null_count() {
            0 => integers.values().clone(),
            _ => integers.iter().map(|value| value.unwrap_or(self.null_position())).collect(),
        })
    }

    /// Returns the position `offset` units before `position`. The null position is returned unchanged.
    pub(super) fn before(&self, position: i64, offset: i64) -> i64 {
        if position == self.null_position() { position } else { position.saturating_sub(offset) }
    }

    fn null_position(&self) -> i64 {
        if self.options.nulls_first { i64::MIN } else { i64::MAX }
    }

    /// Returns whether no non-null value equals the null position. Only then does sorting by position match sorting by
    /// value.
    pub(super) fn distinguishes_nulls(&self, column: &ArrayRef) -> Result<bool> {
        let positions = self.positions(column)?;
        Ok(positions.iter().filter(|position| **position == self.null_position()).count() == column.null_count())
    }

    /// Returns whether sorting by `sort_expr` produces this order, and is ascending.
    pub(super) fn matches_sort(&self, sort_expr: &PhysicalSortExpr) -> bool {
        sort_expr.expr.as_ref() == self.expr.as_ref() && !sort_expr.options.descending && sort_expr.options == self.options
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

fn to_integers(column: &ArrayRef) -> Result<Int64Array> {
    let integers = match column.data_type() {
        DataType::Date32 => cast(&cast(column, &DataType::Int32)?, &DataType::Int64)?,
        _ => cast(column, &DataType::Int64)?,
    };
    Ok(integers.as_primitive::<Int64Type>().clone())
}

/// Converts a sorted column to ascending positions, to which any offset can be added without overflow.
pub(super) fn decode_positions(column: &ArrayRef, options: SortOptions) -> Result<Vec<i128>> {
    let null = if options.nulls_first { -NULL_POSITION } else { NULL_POSITION };
    let integers = to_integers(column)?;
    let mut positions: Vec<i128> = integers.values().iter().map(|value| i128::from(*value)).collect();
    if options.descending {
        positions.iter_mut().for_each(|position| *position = -*position);
    }
    if let Some(nulls) = integers.nulls() {
        (!nulls.inner()).set_indices().for_each(|row| positions[row] = null);
    }
    Ok(positions)
}

fn decode_scalars(column: &ArrayRef) -> Result<Vec<ScalarValue>> {
    (0..column.len()).map(|row| ScalarValue::try_from_array(column, row)).collect()
}

/// The first or last row of a frame, relative to the current row. Negative offsets precede it.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum FrameEdge {
    /// The edge of the partition.
    Unbounded,
    Rows(i64),
    /// An offset from the position in a column group.
    Position {
        group: usize,
        offset: i64,
        options: SortOptions,
    },
    /// A distance from a value without a position, such as a float, or in units that vary, such as months.
    Value {
        group: usize,
        distance: ScalarValue,
        is_preceding: bool,
        options: SortOptions,
    },
}

impl FrameEdge {
    fn can_move_back(&self) -> bool {
        matches!(self, Self::Value { distance, .. } if matches!(distance.data_type(), DataType::Interval(_)))
    }

    /// Returns the edge of the peer group that is `offset` groups away.
    pub(super) fn peers<'a>(
        keys: impl Iterator<Item = &'a Arc<dyn PhysicalExpr>>,
        offset: i64,
        groups: &mut Vec<ColumnGroup>,
    ) -> Self {
        let group = intern(groups, ColumnGroup::PeerNumbers(keys.cloned().collect()));
        Self::Position { group, offset, options: SortOptions::default() }
    }

    fn from_bound(
        bound: &WindowFrameBound,
        call: &dyn WindowExpr,
        input: &Schema,
        groups: &mut Vec<ColumnGroup>,
    ) -> Option<Self> {
        let (distance, sign) = match bound {
            _ if bound.is_unbounded() => return Some(Self::Unbounded),
            WindowFrameBound::Preceding(distance) => (Some(distance), -1_i64),
            WindowFrameBound::CurrentRow => (None, 0),
            WindowFrameBound::Following(distance) => (Some(distance), 1),
        };
        let steps = match distance {
            None => Some(0),
            Some(ScalarValue::UInt64(Some(steps))) => Some(sign * i64::try_from(*steps).unwrap_or(i64::MAX)),
            Some(_) => None,
        };
        let order = RangeOrder::from_sort_exprs(call.order_by(), input);
        match call.get_window_frame().units {
            WindowFrameUnits::Rows => steps.map(Self::Rows),
            WindowFrameUnits::Range if distance.is_some() || order.is_some() => {
                let [key] = call.order_by() else { return None };
                let group = intern(groups, ColumnGroup::Values(vec![Arc::clone(&key.expr)]));
                Some(match order.and_then(|order| distance.map_or(Some(0), |distance| order.distance(distance))) {
                    Some(units) => Self::Position { group, offset: sign * units, options: key.options },
                    None => Self::Value { group, distance: distance?.clone(), is_preceding: sign < 0, options: key.options },
                })
            }
            _ => Some(Self::peers(call.order_by().iter().map(|key| &key.expr), steps?, groups)),
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Frame {
    pub(super) start: FrameEdge,
    pub(super) end: FrameEdge,
}

impl Frame {
    /// Returns whether a bound can decrease from one row to the next.
    pub(super) fn can_move_back(&self) -> bool {
        self.start.can_move_back() || self.end.can_move_back()
    }

    /// Converts the frame of a call, and adds the column groups that it needs. Returns `None` if it is malformed.
    pub(super) fn from_call(call: &dyn WindowExpr, input: &Schema, groups: &mut Vec<ColumnGroup>) -> Option<Self> {
        let frame = call.get_window_frame();
        Some(Self {
            start: FrameEdge::from_bound(&frame.start_bound, call, input, groups)?,
            end: FrameEdge::from_bound(&frame.end_bound, call, input, groups)?,
        })
    }
}

/// The half-open row range of a frame or a partition. No evaluator sees a bound decrease.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct FrameBounds {
    pub(super) start: usize,
    pub(super) end: usize,
}

impl FrameBounds {
    pub(super) fn rows(self) -> usize {
        self.end - self.start
    }

    pub(super) fn moves_back_from(self, previous: Self) -> bool {
        self.start < previous.start || self.end < previous.end
    }
}

/// Finds the bounds of one frame for ascending rows.
pub(super) struct FrameFinder {
    start: EdgeFinder,
    end: EdgeFinder,
}

impl FrameFinder {
    pub(super) fn new(frame: &Frame) -> Self {
        let create = |edge: &FrameEdge, is_end| EdgeFinder {
            edge: edge.clone(),
            is_end,
            bound: 0,
            partition_start: 0,
            last_target: None,
            positions: Default::default(),
            values: Default::default(),
        };
        Self { start: create(&frame.start, /* is_end */ false), end: create(&frame.end, /* is_end */ true) }
    }

    /// Returns whether the frame of `row`, whose partition may continue, certainly ends within the buffer.
    pub(super) fn is_complete(&mut self, buffer: &RowBuffer, row: usize) -> Result<bool> {
        Ok(match self.end.edge {
            FrameEdge::Unbounded | FrameEdge::Value { .. } => false,
            FrameEdge::Rows(offset) => row.saturating_add_signed(offset as isize) < buffer.end,
            FrameEdge::Position { group, offset, options } => {
                let position = *self.end.positions[0].get(buffer, group, row, |column| decode_positions(column, options))?;
                let last = decode_positions(&buffer.read_slice(group, buffer.end - 1..buffer.end)?, options)?[0];
                last > shift_position(position, offset)
            }
        })
    }

    /// Returns the frame of each row, given the buffered part of its partition.
    pub(super) fn find(&mut self, buffer: &RowBuffer, rows: &[usize], partitions: &[FrameBounds]) -> Result<Vec<FrameBounds>> {
        let starts = self.start.find(buffer, rows, partitions)?;
        let ends = self.end.find(buffer, rows, partitions)?;
        Ok(starts.into_iter().zip(ends).map(|(start, end)| FrameBounds { start: start.min(end), end }).collect())
    }

    pub(super) fn first_needed_row(&self) -> usize {
        let needed_row = |finder: &EdgeFinder| match finder.edge {
            FrameEdge::Unbounded | FrameEdge::Rows(_) => usize::MAX,
            _ if finder.edge.can_move_back() => finder.partition_start,
            FrameEdge::Position { .. } | FrameEdge::Value { .. } => finder.bound,
        };
        needed_row(&self.start).min(needed_row(&self.end))
    }
}

/// Adds an offset to a position. Offsets do not apply to nulls, which are all peers.
fn shift_position(position: i128, offset: i64) -> i128 {
    if position.abs() == NULL_POSITION { position } else { position + i128::from(offset) }
}

/// Moves a value by a distance. Returns `None` if that overflows.
fn shift_value(value: &ScalarValue, distance: &ScalarValue, is_added: bool) -> Option<ScalarValue> {
    if value.is_null() {
        Some(value.clone())
    } else if is_added {
        value.add_checked(distance).ok()
    } else {
        value.sub_checked(distance).ok()
    }
}

struct EdgeFinder {
    edge: FrameEdge,
    is_end: bool,
    /// The bound of the previous row, from which a search continues.
    bound: usize,
    /// The partition of the previous row, and its value after the distance was applied.
    partition_start: usize,
    last_target: Option<ScalarValue>,
    /// The cursors at the current row and at the bound.
    positions: [ColumnCursor<i128>; 2],
    values: [ColumnCursor<ScalarValue>; 2],
}

impl EdgeFinder {
    fn find(&mut self, buffer: &RowBuffer, rows: &[usize], partitions: &[FrameBounds]) -> Result<Vec<usize>> {
        let mut bounds = Vec::with_capacity(rows.len());
        let rows = rows.iter().copied().zip(partitions);
        match &self.edge {
            FrameEdge::Unbounded => {
                bounds.extend(partitions.iter().map(|partition| if self.is_end { partition.end } else { partition.start }));
            }
            FrameEdge::Rows(offset) => bounds.extend(rows.map(|(row, partition)| {
                (row + usize::from(self.is_end)).saturating_add_signed(*offset as isize).clamp(partition.start, partition.end)
            })),
            FrameEdge::Position { group, offset, options } => {
                let [current, probe] = &mut self.positions;
                let decode = |column: &ArrayRef| decode_positions(column, *options);
                let mut bound = self.bound;
                bounds.resize(partitions.len(), 0);
                for (result, (row, partition)) in bounds.iter_mut().zip(rows) {
                    let limit = shift_position(*current.get(buffer, *group, row, decode)?, *offset) + i128::from(self.is_end);
                    bound = bound.max(partition.start);
                    while bound < partition.end && *probe.get(buffer, *group, bound, decode)? < limit {
                        bound += 1;
                    }
                    *result = bound;
                }
                self.bound = bound;
            }
            FrameEdge::Value { group, distance, is_preceding, options } => {
                let [current, probe] = &mut self.values;
                let can_move_back = self.edge.can_move_back();
                let last_skipped = if self.is_end { Ordering::Equal } else { Ordering::Less };
                for (row, partition) in rows {
                    let value = current.get(buffer, *group, row, decode_scalars)?;
                    let target = shift_value(value, distance, *is_preceding == options.descending);
                    let compare = |candidate: &ScalarValue| match target {
                        Some(_) => compare_rows(std::slice::from_ref(candidate), target.as_slice(), &[*options]),
                        // A target that overflowed is beyond all values, but not beyond the nulls.
                        None if candidate.is_null() => Ok(if options.nulls_first { Ordering::Less } else { Ordering::Greater }),
                        None => Ok(if *is_preceding { Ordering::Greater } else { Ordering::Less }),
                    };
                    let mut is_skipped =
                        |row| -> Result<bool> { Ok(compare(probe.get(buffer, *group, row, decode_scalars)?)? <= last_skipped) };

                    self.bound = self.bound.max(partition.start);
                    let moves_back =
                        can_move_back && self.last_target.as_ref().map(compare).transpose()? == Some(Ordering::Greater);
                    while moves_back && self.bound > partition.start && !is_skipped(self.bound - 1)? {
                        self.bound -= 1;
                    }
                    while self.bound < partition.end && is_skipped(self.bound)? {
                        self.bound += 1;
                    }
                    self.partition_start = partition.start;
                    self.last_target = target;
                    bounds.push(self.bound);
                }
            }
        }
        Ok(bounds)
    }
}

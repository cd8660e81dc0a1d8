//! Computes the output of the sort-free window operator, one bucket at a time.
//!
//! Results are needed only for *marked* rows, that is, rows with a true flag column. An *entity* is one value of the
//! `PARTITION BY` key, and a *bucket* is a group of entities that is small enough to sort within the CPU caches. The
//! *events* are the input rows that the window functions aggregate.

use std::ops::RangeInclusive;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int8Array, RecordBatch, UInt32Array};
use arrow::buffer::{BooleanBuffer, ScalarBuffer};
use arrow::compute::take_arrays;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::common::{Result, internal_err};
use datafusion::execution::memory_pool::MemoryReservation;
use datafusion::physical_expr::{LexOrdering, PhysicalExpr};

use super::SlidingExec;
use super::calls::{AggregateMethod, WindowCall, WindowFunction, WindowSpec};
use super::column_groups::{ColumnGroup, intern};
use super::entity_partitions::{EntitySlot, PartitionedRun, SortedBucket};
use super::frames::{Frame, FrameBounds, FrameEdge, RangeOrder};
use super::positional::concat_parts;
use super::range_aggregates::RangeAggregator;
use super::resources::WindowResources;
use super::rolling_aggregates::create_evaluator;
use super::row_buffer::RowBuffer;

/// A row for which window results are needed.
#[derive(Debug, Clone, Copy)]
pub(super) struct MarkedRow {
    /// The bucket of the row's entity, and the entity's index in that bucket.
    pub(super) slot: EntitySlot,
    /// The row's `ORDER BY` position.
    pub(super) time: i64,
    /// The row's index among the marked rows.
    pub(super) row: u32,
}

/// An iterator that yields one result batch per bucket.
pub(super) struct BucketResults {
    pub(super) spec: Arc<MarkedWindowSpec>,
    /// Keeps the memory of the buffered input reserved until the iterator is dropped.
    pub(super) _memory: MemoryReservation,
    pub(super) resources: WindowResources,
    /// The events, in chunks that are each grouped by bucket.
    pub(super) runs: Vec<PartitionedRun>,
    /// The input columns of the marked rows, indexed by [`MarkedRow::row`].
    pub(super) marked_batch: RecordBatch,
    /// The marked rows that remain to be processed, sorted by slot and time.
    pub(super) pending: std::vec::IntoIter<MarkedRow>,
}

impl Iterator for BucketResults {
    type Item = Result<RecordBatch>;

    fn next(&mut self) -> Option<Self::Item> {
        let remaining_rows = self.pending.as_slice();
        let bucket = remaining_rows.first()?.slot.bucket();
        let count = remaining_rows.partition_point(|row| row.slot.bucket() == bucket);
        let batch = self.evaluate_bucket(&remaining_rows[..count]);
        // Advance past the rows of this bucket.
        self.pending.nth(count - 1);
        Some(batch)
    }
}

impl BucketResults {
    /// Returns the marked rows of one bucket with their window results appended.
    fn evaluate_bucket(&self, marked_rows: &[MarkedRow]) -> Result<RecordBatch> {
        let (spec, last_slot) = (&self.spec, marked_rows[marked_rows.len() - 1].slot);
        let bucket = SortedBucket::from_runs(&self.runs, last_slot)?;
        let bounds = self.frame_bounds(&bucket, marked_rows);
        let mut results: Vec<(usize, ArrayRef)> = Vec::new();
        // Evaluate the calls grouped by argument, so that they share one aggregator, and then restore the order of the
        // calls.
        for (argument, column) in bucket.arguments.iter().enumerate() {
            let mut aggregator = RangeAggregator::new(column);
            for (call_index, call) in
                spec.windows.calls.iter().enumerate().filter(|(call_index, _)| spec.argument_indices[*call_index] == argument)
            {
                results.push((call_index, self.evaluate_call(call, &mut aggregator, column, &bounds[call.frame])?));
            }
        }
        results.sort_by_key(|(call, _)| *call);
        let rows = UInt32Array::from_iter_values(marked_rows.iter().map(|marked_row| marked_row.row));
        let mut columns = take_arrays(self.marked_batch.columns(), &rows, None)?;
        columns.extend(results.into_iter().map(|(_, column)| column));
        Ok(RecordBatch::try_new(Arc::clone(&spec.output), columns)?)
    }

    fn evaluate_call(
        &self,
        call: &WindowCall,
        aggregator: &mut RangeAggregator<'_>,
        column: &ArrayRef,
        mut frames: &[FrameBounds],
    ) -> Result<ArrayRef> {
        let aggregate = match &call.function {
            WindowFunction::MinMax { is_min } => return aggregator.min_or_max(frames, *is_min),
            WindowFunction::Incremental(aggregate) => aggregate,
            _ => return internal_err!("a function that depends on the order of peers needs a sort"),
        };
        if !aggregate.expr.is_distinct()
            && let Some(results) = aggregator.subtract_prefixes(aggregate.method, frames)
        {
            return Ok(results);
        }

        let mut buffer = RowBuffer::new(self.resources.clone());
        buffer.push(column.len(), vec![vec![Arc::clone(column)]])?;
        let mut evaluator = create_evaluator(aggregate, /* group */ 0, &self.resources)?;
        let mut parts = Vec::new();
        while !frames.is_empty() {
            let part = evaluator.evaluate(&buffer, frames)?;
            frames = &frames[part.len()..];
            parts.push(part);
        }
        concat_parts(&parts)
    }

    /// Returns the bounds of each frame for each marked row, found by binary search.
    fn frame_bounds(&self, bucket: &SortedBucket, marked_rows: &[MarkedRow]) -> Vec<Vec<FrameBounds>> {
        let (order, frames) = (&self.spec.order, &self.spec.frames);
        let mut bounds_by_frame: Vec<Vec<FrameBounds>> = Vec::new();
        for frame in frames {
            // Most frames have the same end offset, so reuse the end bounds of an earlier frame.
            let same_end = frames
                .iter()
                .zip(&bounds_by_frame)
                .find(|(other, _)| other.end == frame.end)
                .map(|(_, earlier_bounds)| earlier_bounds);
            let row_bounds = |(row_index, row): (usize, &MarkedRow)| {
                let entity_rows = bucket.rows(row.slot);
                let (times, last) = (&bucket.times[entity_rows.clone()], order.before(row.time, frame.end));
                let to = same_end.map_or_else(
                    || entity_rows.start + times.partition_point(|time| *time <= last),
                    |earlier_bounds| earlier_bounds[row_index].end,
                );
                let first = frame.start.map(|offset| order.before(row.time, offset));
                let from = entity_rows.start + first.map_or(0, |first| times.partition_point(|time| *time < first));
                FrameBounds { start: from.min(to), end: to }
            };
            bounds_by_frame.push(marked_rows.iter().enumerate().map(row_bounds).collect());
        }
        bounds_by_frame
    }
}

/// A `RANGE` frame from `start` to `end` units before the current row. A `start` of `None` is `UNBOUNDED PRECEDING`.
#[derive(Debug)]
struct TrailingFrame {
    start: Option<i64>,
    end: i64,
}

impl TrailingFrame {
    fn from_frame(frame: &Frame, groups: &[ColumnGroup], order: &RangeOrder) -> Option<Self> {
        let times = ColumnGroup::Values(vec![Arc::clone(&order.expr)]);
        let distance = |edge: &FrameEdge| match *edge {
            FrameEdge::Position { group, offset, .. } if offset <= 0 && groups[group] == times => Some(-offset),
            _ => None,
        };
        let start = if frame.start == FrameEdge::Unbounded { None } else { Some(distance(&frame.start)?) };
        Some(Self { start, end: distance(&frame.end)? })
    }
}

/// The specification of `RANGE` windows that are partitioned by entity and computed for marked rows only.
#[derive(Debug)]
pub(super) struct MarkedWindowSpec {
    pub(super) windows: Arc<WindowSpec>,
    frames: Vec<TrailingFrame>,
    /// The sort order that this operator replaces: the partition keys, then the time.
    pub(super) sort: LexOrdering,
    pub(super) input: SchemaRef,
    pub(super) output: SchemaRef,
    pub(super) key_schema: SchemaRef,
    pub(super) order: RangeOrder,
    /// The index of the boolean input column that identifies the marked rows.
    pub(super) marker_column: usize,
    /// The distinct argument expressions.
    pub(super) arguments: Vec<Arc<dyn PhysicalExpr>>,
    /// The index into `arguments` of each call's argument.
    pub(super) argument_indices: Vec<usize>,
}

impl MarkedWindowSpec {
    /// Returns `None` if the order of rows with equal times may matter, or if the sort does more than the windows
    /// require.
    pub(super) fn try_new(sliding: &SlidingExec, sort: &LexOrdering) -> Option<Self> {
        let (windows, input, output) = (Arc::clone(&sliding.windows), sliding.input.schema(), sliding.original.schema());
        let (order, marker_column) = (windows.order.clone()?, windows.marker_column?);
        let (time, keys) = sort.split_last()?;
        let partition_exprs: Vec<_> = keys.iter().map(|key| Arc::clone(&key.expr)).collect();
        let same_keys = partition_exprs.iter().all(|key| windows.partition_by.contains(key))
            && windows.partition_by.iter().all(|key| partition_exprs.contains(key));
        // Concatenating the dictionaries of all batches could overflow their key type.
        let has_dictionary = input.flattened_fields().iter().any(|field| matches!(field.data_type(), DataType::Dictionary(..)));
        // The sort must be exactly the partition keys followed by the time.
        if partition_exprs.is_empty() || !same_keys || !order.matches_sort(time) || has_dictionary {
            return None;
        }
        let fields = partition_exprs.iter().map(|key| {
            key.data_type(&input).ok().filter(is_supported_key_type).map(|data_type| Field::new("key", data_type, true))
        });
        let keys = Arc::new(Schema::new(fields.collect::<Option<Vec<Field>>>()?));
        let mut arguments: Vec<Arc<dyn PhysicalExpr>> = Vec::new();
        let mut argument_indices = Vec::new();
        for call in &windows.calls {
            let is_aggregate = matches!(call.function, WindowFunction::MinMax { .. } | WindowFunction::Incremental(_));
            match &windows.groups[call.arguments] {
                ColumnGroup::Values(exprs) if is_aggregate && exprs.len() == 1 => {
                    argument_indices.push(intern(&mut arguments, Arc::clone(&exprs[0])));
                }
                _ => return None,
            }
        }
        let frames = windows.frames.iter().map(|frame| TrailingFrame::from_frame(frame, &windows.groups, &order));
        let frames = frames.collect::<Option<Vec<_>>>()?;
        Some(Self {
            windows,
            frames,
            sort: sort.clone(),
            input,
            output,
            key_schema: keys,
            order,
            marker_column,
            arguments,
            argument_indices,
        })
    }

    /// Returns the mask of rows whose marker column is true.
    pub(super) fn marked_mask(&self, rows: &RecordBatch) -> BooleanBuffer {
        let flags = rows.column(self.marker_column).as_boolean();
        flags.nulls().map_or_else(|| flags.values().clone(), |nulls| flags.values() & nulls.inner())
    }

    /// Returns the time of each row as an `i64` position.
    pub(super) fn times(&self, rows: &RecordBatch) -> Result<ScalarBuffer<i64>> {
        self.order.positions(&evaluate_to_array(&self.order.expr, rows)?)
    }

    /// Returns the time range covered by the frames of `marked_rows`, or `None` if there are no rows.
    pub(super) fn covered_time_range(&self, marked_rows: &[MarkedRow]) -> Option<RangeInclusive<i64>> {
        let times = || marked_rows.iter().map(|row| row.time);
        let (first, last) = times().min().zip(times().max())?;
        let starts = self.frames.iter().map(|frame| frame.start.map_or(i64::MIN, |offset| self.order.before(first, offset)));
        Some(starts.min()?..=last)
    }

    /// Evaluates the arguments. For an argument that is only counted, retains just its null mask.
    pub(super) fn evaluate_arguments(&self, rows: &RecordBatch) -> Result<Vec<ArrayRef>> {
        let argument = |(index, argument)| {
            let column = evaluate_to_array(argument, rows)?;
            let mut calls = self.windows.calls.iter().zip(&self.argument_indices);
            Ok(match calls.all(|(call, argument_index)| *argument_index != index || is_plain_count(call)) {
                true => Arc::new(Int8Array::new(vec![0; column.len()].into(), column.logical_nulls())) as ArrayRef,
                false => column,
            })
        };
        self.arguments.iter().enumerate().map(argument).collect()
    }
}

fn is_plain_count(call: &WindowCall) -> bool {
    let WindowFunction::Incremental(aggregate) = &call.function else { return false };
    aggregate.method == AggregateMethod::Count && !aggregate.expr.is_distinct()
}

/// Returns whether hashing and sorting agree on which values of this type are equal.
fn is_supported_key_type(data_type: &DataType) -> bool {
    data_type.is_integer()
        || data_type.is_string()
        || matches!(data_type, DataType::Boolean | DataType::Date32 | DataType::Decimal128(..))
}

pub(super) fn evaluate_to_array(expr: &Arc<dyn PhysicalExpr>, rows: &RecordBatch) -> Result<ArrayRef> {
    expr.evaluate(rows)?.into_array(rows.num_rows())
}

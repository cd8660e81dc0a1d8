//! The context of a range: the rows of other ranges that its frames need, and the state of all rows before those.
//!
//! Each task before the shuffle adds the context from its own sorted rows. The last rows before a range in all tasks
//! together include the true ones, and every other row is so far back that only running aggregates and ranks count it.
//!
//! The context column is null for the own rows of a range. It is empty for a copied row, except that the first copy from
//! each task carries an [`EarlierRows`]. That row sorts before the own rows, so the state arrives in time.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, BinaryArray, RecordBatch, UInt32Array, make_comparator, new_null_array};
use arrow::compute::{SortOptions, lexsort_to_indices, take_record_batch};
use arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::{DataFusionError, Result};
use datafusion::physical_expr::{PhysicalExpr, PhysicalSortExpr};

use super::column_groups::KeyRuns;
use super::range_calls::RangeWindow;
use super::range_state::EarlierRows;
use super::resources::WindowResources;
use super::stream::CallEvaluator;
use crate::shuffle::key_summaries::find_partition_labels;

/// Compares the rows of two batches.
type Comparison = Box<dyn Fn(usize, usize) -> Ordering>;

fn compare_by<'a>(
    keys: impl Iterator<Item = (&'a Arc<dyn PhysicalExpr>, SortOptions)>,
    left: &RecordBatch,
    right: &RecordBatch,
) -> Result<Comparison> {
    let mut comparators = Vec::new();
    for (key, options) in keys {
        let evaluate = |rows: &RecordBatch| key.evaluate(rows)?.into_array(rows.num_rows());
        comparators.push(make_comparator(&evaluate(left)?, &evaluate(right)?, options)?);
    }
    Ok(Box::new(move |left, right| {
        comparators.iter().map(|compare| compare(left, right)).find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
    }))
}

fn compare_keys(window: &RangeWindow, left: &RecordBatch, right: &RecordBatch) -> Result<Comparison> {
    compare_by(window.keys.iter().map(|key: &PhysicalSortExpr| (&key.expr, key.options)), left, right)
}

fn compare_partitions(window: &RangeWindow, left: &RecordBatch, right: &RecordBatch) -> Result<Comparison> {
    compare_by(window.windows.partition_by.iter().map(|key| (key, SortOptions::default())), left, right)
}

/// Returns the first of `rows` for which `is_before` is false, or their end.
fn find_boundary(mut rows: Range<usize>, is_before: impl Fn(usize) -> bool) -> usize {
    while !rows.is_empty() {
        let middle = rows.start.midpoint(rows.end);
        rows = if is_before(middle) { middle + 1..rows.end } else { rows.start..middle };
    }
    rows.start
}

/// Returns the first row of every range but the first. Their keys do not depend on the order of the sample.
///
/// A range is longer than any `RANGE` frame, so that such a frame copies a row to one other range at most.
pub(super) fn choose_bounds(window: &RangeWindow, sample: &RecordBatch, ranges: usize) -> Result<RecordBatch> {
    if sample.num_rows() == 0 {
        return Ok(sample.clone());
    }
    let keys = window.keys.iter().map(|key| key.evaluate_to_sort_column(sample)).collect::<Result<Vec<_>>>()?;
    let sorted = lexsort_to_indices(&keys, None)?;
    let (by_keys, by_partition) = (compare_keys(window, sample, sample)?, compare_partitions(window, sample, sample)?);
    let positions = window.reach.find_positions(sample)?;

    let mut bounds: Vec<usize> = (1..ranges).map(|range| sorted.value(range * sorted.len() / ranges) as usize).collect();
    bounds.dedup_by(|&mut next, &mut kept| {
        let is_near = positions.as_ref().is_some_and(|positions| positions[next] - positions[kept] <= window.reach.distance);
        by_keys(next, kept).is_eq() || (is_near && by_partition(next, kept).is_eq())
    });
    Ok(take_record_batch(sample, &UInt32Array::from_iter_values(bounds.into_iter().map(|row| row as u32)))?)
}

/// Labels the sorted rows of one task with their ranges, and adds the context of each range.
pub(super) struct ContextWriter {
    window: RangeWindow,
    bounds: RecordBatch,
    bound_positions: Option<Vec<i128>>,
    labels: Vec<u32>,
    schema: SchemaRef,
    resources: WindowResources,
    /// The range of the last row. The bound with this index starts the next range.
    range: usize,
    /// The last rows that have the window partition of that bound.
    tail: VecDeque<RecordBatch>,
    /// The number of such rows before the tail, and the running aggregates over them.
    earlier_count: usize,
    aggregates: Vec<CallEvaluator>,
    /// Whether the next range has got its tail, after which it gets every row.
    has_sent_tail: bool,
    /// The earlier ranges that need more following rows, and how many.
    unfinished: Vec<(usize, usize)>,
    output: Vec<RecordBatch>,
}

impl ContextWriter {
    pub(super) fn try_new(
        window: RangeWindow,
        bounds: RecordBatch,
        partitions: usize,
        schema: SchemaRef,
        resources: WindowResources,
    ) -> Result<Self> {
        let mut writer = Self {
            bound_positions: window.reach.find_positions(&bounds)?,
            labels: find_partition_labels(partitions)?,
            window,
            bounds,
            schema,
            resources,
            range: 0,
            tail: VecDeque::new(),
            earlier_count: 0,
            aggregates: Vec::new(),
            has_sent_tail: false,
            unfinished: Vec::new(),
            output: Vec::new(),
        };
        writer.start_partition()?;
        Ok(writer)
    }

    /// Returns the output for the next rows.
    pub(super) fn push(&mut self, batch: &RecordBatch) -> Result<Vec<RecordBatch>> {
        let by_keys = compare_keys(&self.window, batch, &self.bounds)?;
        let by_partition = compare_partitions(&self.window, batch, &self.bounds)?;
        let positions = self.window.reach.find_positions(batch)?;
        let slice = |rows: Range<usize>| batch.slice(rows.start, rows.len());

        let mut start = 0;
        while self.range < self.bounds.num_rows() {
            let end = find_boundary(start..batch.num_rows(), |row| by_keys(row, self.range).is_lt());
            self.add_own_rows(&slice(start..end))?;

            let partition_start = find_boundary(start..end, |row| by_partition(row, self.range).is_ne());
            let frame_start =
                find_boundary(partition_start..end, |row| match positions.as_ref().zip(self.bound_positions.as_ref()) {
                    Some((positions, bounds)) => positions[row] < bounds[self.range] - self.window.reach.distance,
                    None => true,
                });
            self.add_to_tail(slice(partition_start..frame_start))?;
            if frame_start < end {
                self.send_tail()?;
                self.copy(&slice(frame_start..end), self.range + 1, &[])?;
                self.add_to_tail(slice(frame_start..end))?;
            }

            start = end;
            if end == batch.num_rows() {
                break;
            }
            self.start_next_range()?;
        }
        self.add_own_rows(&slice(start..batch.num_rows()))?;
        Ok(std::mem::take(&mut self.output))
    }

    /// Returns the context of the ranges after the last row.
    pub(super) fn finish(&mut self) -> Result<Vec<RecordBatch>> {
        while self.range < self.bounds.num_rows() {
            self.start_next_range()?;
        }
        Ok(std::mem::take(&mut self.output))
    }

    fn add_own_rows(&mut self, rows: &RecordBatch) -> Result<()> {
        self.emit(rows, self.range, new_null_array(&DataType::Binary, rows.num_rows()))?;
        for (range, missing) in std::mem::take(&mut self.unfinished) {
            let count = missing.min(rows.num_rows());
            self.copy(&rows.slice(0, count), range, &[])?;
            self.unfinished.extend((count < missing).then_some((range, missing - count)));
        }
        Ok(())
    }

    /// Appends rows to the tail, and moves those that no frame needs into the state.
    fn add_to_tail(&mut self, rows: RecordBatch) -> Result<()> {
        self.tail.extend(Some(rows).filter(|rows| rows.num_rows() > 0));
        let mut excess =
            self.tail.iter().map(RecordBatch::num_rows).sum::<usize>().saturating_sub(self.window.reach.preceding_rows);
        while excess > 0
            && let Some(first) = self.tail.pop_front()
        {
            let count = excess.min(first.num_rows());
            if count < first.num_rows() {
                self.tail.push_front(first.slice(count, first.num_rows() - count));
            }
            let windows = &self.window.windows;
            for (call, aggregate) in self.window.reach.running_calls.iter().zip(&mut self.aggregates) {
                let arguments = &windows.groups[windows.calls[*call].arguments];
                aggregate.add_rows(&arguments.evaluate(&first.slice(0, count), &mut KeyRuns::default())?)?;
            }
            self.earlier_count += count;
            excess -= count;
        }
        Ok(())
    }

    fn send_tail(&mut self) -> Result<()> {
        if std::mem::replace(&mut self.has_sent_tail, true) {
            return Ok(());
        }
        let states = self.window.reach.running_calls.iter().zip(&self.aggregates);
        let states = states.map(|(call, aggregate)| Ok((*call, aggregate.write_state()?))).collect::<Result<_>>()?;
        let earlier = EarlierRows { count: self.earlier_count, states };
        let mut state = serde_json::to_vec(&earlier).map_err(|error| DataFusionError::External(Box::new(error)))?;
        for rows in self.tail.clone() {
            self.copy(&rows, self.range + 1, &std::mem::take(&mut state))?;
        }
        Ok(())
    }

    fn start_next_range(&mut self) -> Result<()> {
        self.send_tail()?;
        self.has_sent_tail = false;
        self.unfinished.push((self.range, self.window.reach.following_rows));
        self.range += 1;
        if self.range < self.bounds.num_rows() {
            let (previous, next) = (self.bounds.slice(self.range - 1, 1), self.bounds.slice(self.range, 1));
            if compare_partitions(&self.window, &previous, &next)?(0, 0).is_ne() {
                self.start_partition()?;
            }
        }
        Ok(())
    }

    fn start_partition(&mut self) -> Result<()> {
        let (windows, results) = (&self.window.windows, self.window.result_fields());
        let create =
            |call: &usize| CallEvaluator::new(&windows.calls[*call], results[*call].data_type(), windows, &self.resources);
        self.aggregates = self.window.reach.running_calls.iter().map(create).collect::<Result<_>>()?;
        self.tail.clear();
        self.earlier_count = 0;
        Ok(())
    }

    /// Sends rows to a range as its context, with `state` in the first one.
    fn copy(&mut self, rows: &RecordBatch, range: usize, state: &[u8]) -> Result<()> {
        let context = BinaryArray::from_iter_values((0..rows.num_rows()).map(|row| if row == 0 { state } else { &[] }));
        self.emit(rows, range, Arc::new(context))
    }

    fn emit(&mut self, rows: &RecordBatch, range: usize, context: ArrayRef) -> Result<()> {
        if rows.num_rows() > 0 {
            let labels: ArrayRef = Arc::new(UInt32Array::from_value(self.labels[range], rows.num_rows()));
            let columns = rows.columns().iter().cloned().chain([context, labels]).collect();
            self.output.push(RecordBatch::try_new(Arc::clone(&self.schema), columns)?);
        }
        Ok(())
    }
}

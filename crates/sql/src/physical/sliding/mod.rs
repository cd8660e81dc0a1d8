//! Vectorized sliding window aggregates: `count`, `count(DISTINCT)`, `sum`, `avg`, `min` and `max`.
//!
//! They support frames that end at or before the current row, and compute each function in one pass over a column.
//! DataFusion's window operators evaluate every frame and value separately, which takes twenty times as long. Plans are
//! optimized and serialized with DataFusion's operators; [`substitute_operators`](super::substitute_operators())
//! replaces them just before execution.
//!
//! There are two operators. `SlidingExec` streams over sorted input. `SortFreeWindowExec` also replaces the sort below
//! the window when results are needed only for *marked* rows, that is, rows with a true flag column. Point-in-time
//! features, which aggregate the events that precede each training row, have this form.

mod bucket_results;
mod entity_partitions;
mod frames;
mod incremental;
mod input_buffer;
mod key_interner;
mod range_aggregates;
mod sort_free;
mod stream;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::{Result, internal_err};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::window::WindowExpr;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};
use datafusion::physical_plan::{
    ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, InputOrderMode, PlanProperties, ReplaceChildrenOptions,
};

use crate::unary;
use crate::workarounds::reset_equivalence_properties::{ResetEquivalencesExec, corrected_window_properties};
use frames::{RangeOrder, SlidingFrame};
use incremental::WindowCall;

/// Returns a vectorized replacement for `node` if it is a supported window operator.
pub(super) fn substitute_sliding_window(node: &Arc<dyn ExecutionPlan>) -> Option<Arc<dyn ExecutionPlan>> {
    // `SlidingExec` reports correct properties, so remove the `ResetEquivalencesExec` above it. Filters also expect it directly
    // below them.
    if let [input] = node.children()[..]
        && node.is::<ResetEquivalencesExec>()
        && input.is::<SlidingExec>()
    {
        return Some(Arc::clone(input));
    }
    SlidingExec::try_from_plan(node).map(|sliding| Arc::new(sliding) as _)
}

/// Pushes a filter on a Boolean column into the [`SlidingExec`] below it, so that windows are computed only for the
/// marked rows.
pub(super) fn restrict_window_to_marked_rows(node: &Arc<dyn ExecutionPlan>) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let Some(filter) = node.downcast_ref::<FilterExec>() else { return Ok(None) };
    let Some(marker_column) = filter.predicate().downcast_ref::<Column>().map(Column::index) else { return Ok(None) };
    let keep_properties = || ReplaceChildrenOptions::new(ChildrenPropertiesMode::Keep);
    let filter_input = filter.input();
    // The window may be directly below the filter, or below a projection that passes the marker column through.
    let input = match filter_input.downcast_ref::<ProjectionExec>() {
        None => filter_input.downcast_ref::<SlidingExec>().and_then(|sliding| sliding.restrict_to_marked(marker_column)),
        Some(projection) => {
            let marker_column = projection.expr()[marker_column].expr.downcast_ref::<Column>().map(Column::index);
            let sliding = projection.input().downcast_ref::<SlidingExec>();
            let sliding =
                sliding.zip(marker_column).and_then(|(sliding, marker_column)| sliding.restrict_to_marked(marker_column));
            sliding.map(|sliding| Arc::clone(filter_input).replace_children(vec![sliding], keep_properties())).transpose()?
        }
    };
    input.map(|input| Arc::clone(node).replace_children(vec![input], keep_properties())).transpose()
}

/// The window functions that one operator computes.
#[derive(Debug, Clone)]
struct WindowSpec {
    /// The `PARTITION BY` expressions. The rows of a partition are contiguous in the input.
    partition_by: Vec<Arc<dyn PhysicalExpr>>,
    /// The `ORDER BY` column of `RANGE` frames.
    order: Option<RangeOrder>,
    /// The distinct frames of the calls.
    frames: Vec<SlidingFrame>,
    calls: Vec<WindowCall>,
    /// The index of the Boolean input column that marks the rows to compute, or `None` for all rows.
    marker_column: Option<usize>,
}

/// A vectorized replacement for a DataFusion window operator.
#[derive(Debug, Clone)]
struct SlidingExec {
    input: Arc<dyn ExecutionPlan>,
    /// The original window operator.
    original: Arc<dyn ExecutionPlan>,
    windows: Arc<WindowSpec>,
    properties: Arc<PlanProperties>,
}

impl SlidingExec {
    /// Returns `None` if `original` is not a window operator, or has an unsupported function or frame.
    fn try_from_plan(original: &Arc<dyn ExecutionPlan>) -> Option<Self> {
        let (calls, input) = match (original.downcast_ref::<WindowAggExec>(), original.downcast_ref::<BoundedWindowAggExec>()) {
            (Some(node), _) => (node.window_expr(), node.input()),
            (_, Some(node)) if node.input_order_mode == InputOrderMode::Sorted => (node.window_expr(), node.input()),
            _ => return None,
        };
        let windows = Arc::new(WindowSpec::from_window_exprs(calls, input)?);
        Some(Self {
            input: Arc::clone(input),
            original: Arc::clone(original),
            windows,
            properties: corrected_window_properties(original).ok()?,
        })
    }

    /// Returns the original operator with a new input.
    fn original_with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
        let mode = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
        Arc::clone(&self.original).replace_children(vec![input], mode)
    }

    /// Returns an operator that computes only the rows marked by `marker_column`, or `None` if that column is not
    /// Boolean.
    fn restrict_to_marked(&self, marker_column: usize) -> Option<Arc<dyn ExecutionPlan>> {
        let is_boolean =
            self.input.schema().fields().get(marker_column).is_some_and(|field| *field.data_type() == DataType::Boolean);
        is_boolean.then(|| sort_free::fuse_with_sort(self.clone().with_marker_column(marker_column)))
    }

    fn with_marker_column(self, marker_column: usize) -> Self {
        Self { windows: Arc::new(WindowSpec { marker_column: Some(marker_column), ..self.windows.as_ref().clone() }), ..self }
    }

    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        match Self::try_from_plan(&self.original_with_input(input)?) {
            Some(sliding) => Ok(match self.windows.marker_column {
                Some(marker_index) => sliding.with_marker_column(marker_index),
                None => sliding,
            }),
            None => internal_err!("the window operator is no longer supported after its input was replaced"),
        }
    }
}

impl WindowSpec {
    /// Collects the calls and their distinct frames. Returns `None` if any function or frame is unsupported.
    fn from_window_exprs(calls: &[Arc<dyn WindowExpr>], input: &Arc<dyn ExecutionPlan>) -> Option<Self> {
        let (first, schema) = (calls.first()?, input.schema());
        let mut windows = Self {
            partition_by: first.partition_by().to_vec(),
            order: RangeOrder::from_sort_exprs(first.order_by(), &schema),
            frames: Vec::new(),
            calls: Vec::new(),
            marker_column: None,
        };
        for call in calls {
            let frame = SlidingFrame::from_window_frame(call.get_window_frame(), windows.order.as_ref())?;
            let frame_index = windows.frames.iter().position(|existing| *existing == frame).unwrap_or(windows.frames.len());
            if frame_index == windows.frames.len() {
                windows.frames.push(frame);
            }
            windows.calls.push(WindowCall::from_window_expr(call.as_ref(), frame_index, &schema)?);
        }
        Some(windows)
    }
}

impl DisplayAs for SlidingExec {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SlidingExec: ")?;
        self.original.fmt_as(format, f)
    }
}

impl ExecutionPlan for SlidingExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn maintains_input_order(&self) -> Vec<bool> {
        vec![true]
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let input = self.input.execute(partition, context)?;
        Ok(stream::sliding_window_stream(input, Arc::clone(&self.windows), self.original.schema()))
    }
}

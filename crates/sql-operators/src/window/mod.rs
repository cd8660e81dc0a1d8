//! Window operators that are vectorized and spill to disk.
//!
//! DataFusion's operators evaluate every frame and value separately, which takes twenty times as long, and buffer rows
//! outside the memory pool. Plans are optimized and serialized with DataFusion's operators;
//! [`substitute_operators`](crate::rules::substitute_operators()) replaces them just before execution.
//!
//! There are two operators. `SlidingExec` streams over sorted input. `SortFreeWindowExec` also replaces the sort below
//! the window when results are needed only for *marked* rows, that is, rows with a true flag column. Point-in-time
//! features, which aggregate the events that precede each training row, have this form.

mod bucket_results;
mod calls;
mod column_groups;
mod context;
mod entity_partitions;
mod frames;
mod hypothesis_tests;
mod incremental;
mod input_buffer;
mod key_interner;
pub(crate) mod list_window;
mod min_max;
mod multiset;
mod order_statistics;
mod positional;
mod range_aggregates;
mod range_calls;
mod range_state;
pub mod ranges;
mod reach;
mod resources;
mod rolling_aggregates;
mod row_buffer;
pub mod sort_free;
mod stream;

use std::fmt;
use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::{Result, internal_err};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};
use datafusion::physical_plan::{
    ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, InputOrderMode, PlanProperties, ReplaceChildrenOptions,
};
use sheaf_sql_core::unary;

use crate::workarounds::reset_equivalence_properties::{ResetEquivalencesExec, corrected_window_properties};
use calls::WindowSpec;
use resources::WindowResources;

/// Returns a vectorized replacement for `node` if it is a supported window operator.
pub(crate) fn substitute_sliding_window(node: &Arc<dyn ExecutionPlan>) -> Option<Arc<dyn ExecutionPlan>> {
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
pub(crate) fn restrict_window_to_marked_rows(node: &Arc<dyn ExecutionPlan>) -> Result<Option<Arc<dyn ExecutionPlan>>> {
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

/// A vectorized replacement for a DataFusion window operator.
#[derive(Debug, Clone)]
pub(crate) struct SlidingExec {
    input: Arc<dyn ExecutionPlan>,
    /// The original window operator.
    original: Arc<dyn ExecutionPlan>,
    windows: Arc<WindowSpec>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl SlidingExec {
    /// Returns `None` if `original` is not a window operator, or has an unknown function.
    fn try_from_plan(original: &Arc<dyn ExecutionPlan>) -> Option<Self> {
        let (calls, input) = match (original.downcast_ref::<WindowAggExec>(), original.downcast_ref::<BoundedWindowAggExec>()) {
            (Some(node), _) => (node.window_expr(), node.input()),
            (_, Some(node)) if node.input_order_mode == InputOrderMode::Sorted => (node.window_expr(), node.input()),
            _ => return None,
        };
        let windows = Arc::new(WindowSpec::from_window_exprs(calls, &input.schema())?);
        Some(Self {
            input: Arc::clone(input),
            original: Arc::clone(original),
            windows,
            properties: corrected_window_properties(original).ok()?,
            metrics: ExecutionPlanMetricsSet::new(),
        })
    }

    /// Returns the original operator with a new input.
    fn original_with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
        let mode = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
        Arc::clone(&self.original).replace_children(vec![input], mode)
    }

    /// Returns an operator that computes only the rows marked by `marker_column`, or `None` if that column is not
    /// Boolean or a function needs all rows.
    fn restrict_to_marked(&self, marker_column: usize) -> Option<Arc<dyn ExecutionPlan>> {
        let is_boolean =
            self.input.schema().fields().get(marker_column).is_some_and(|field| *field.data_type() == DataType::Boolean);
        (is_boolean && self.windows.can_skip_rows())
            .then(|| sort_free::fuse_with_sort(self.clone().with_marker_column(marker_column)))
    }

    fn with_marker_column(self, marker_column: usize) -> Self {
        Self { windows: Arc::new(WindowSpec { marker_column: Some(marker_column), ..self.windows.as_ref().clone() }), ..self }
    }

    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        if Arc::ptr_eq(input.properties(), self.input.properties()) {
            return Ok(Self { input, metrics: ExecutionPlanMetricsSet::new(), ..self.clone() });
        }
        match Self::try_from_plan(&self.original_with_input(input)?) {
            Some(sliding) => Ok(match self.windows.marker_column {
                Some(marker_index) => sliding.with_marker_column(marker_index),
                None => sliding,
            }),
            None => internal_err!("the window operator is no longer supported after its input was replaced"),
        }
    }
}

impl DisplayAs for SlidingExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let schema = self.original.schema();
        let names: Vec<&str> =
            schema.fields().iter().skip(self.input.schema().fields().len()).map(|field| field.name().as_str()).collect();
        write!(f, "SlidingExec: {}", names.join(", "))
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

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }

    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let resources = WindowResources::new(&context, &self.metrics, partition);
        let input = self.input.execute(partition, context)?;
        stream::sliding_window_stream(input, Arc::clone(&self.windows), self.original.schema(), resources)
    }
}

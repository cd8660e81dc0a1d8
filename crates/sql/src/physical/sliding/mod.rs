//! Windows that slide over sorted rows: `count` (of distinct values, too), `sum`, `avg`, `min` and `max` over frames that end at the row or before it, a pass over columns for
//! each. DataFusion's own operators look up every frame and value by itself, which takes twenty times as long. They stay in plans as they are planned
//! and sent; [`quick`](super::quick()) puts these in their place where a plan runs.

mod calls;
mod entities;
mod frames;
mod gathered;
mod piles;
mod spanned;
mod stream;
mod sweep;
mod swept;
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

use super::nullable::{BeyondExec, beyond_window};
use crate::unary;
use calls::Call;
use frames::{Frame, Order};

/// The same window computed column by column, where it can be.
pub(super) fn slid(node: &Arc<dyn ExecutionPlan>) -> Option<Arc<dyn ExecutionPlan>> {
    // Ours claims nothing that has to be taken back, and filters look for it right below them.
    if let [input] = node.children()[..]
        && node.is::<BeyondExec>()
        && input.is::<SlidingExec>()
    {
        return Some(Arc::clone(input));
    }
    SlidingExec::of(node).map(|sliding| Arc::new(sliding) as _)
}

/// A filter that keeps the rows that a column marks, over windows that are computed for these alone.
pub(super) fn narrowed(node: &Arc<dyn ExecutionPlan>) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let Some(filter) = node.downcast_ref::<FilterExec>() else { return Ok(None) };
    let Some(flag) = filter.predicate().downcast_ref::<Column>().map(Column::index) else { return Ok(None) };
    let mode = || ReplaceChildrenOptions::new(ChildrenPropertiesMode::Keep);
    let below = filter.input();
    let input = match below.downcast_ref::<ProjectionExec>() {
        None => below.downcast_ref::<SlidingExec>().and_then(|sliding| sliding.only(flag)),
        Some(projection) => {
            let flag = projection.expr()[flag].expr.downcast_ref::<Column>().map(Column::index);
            let sliding = projection.input().downcast_ref::<SlidingExec>();
            let sliding = sliding.zip(flag).and_then(|(sliding, flag)| sliding.only(flag));
            sliding.map(|sliding| Arc::clone(below).replace_children(vec![sliding], mode())).transpose()?
        }
    };
    input.map(|input| Arc::clone(node).replace_children(vec![input], mode())).transpose()
}

/// What is computed.
#[derive(Debug, Clone)]
struct Windows {
    /// Rows with the same values are one partition; they stand side by side.
    by: Vec<Arc<dyn PhysicalExpr>>,
    /// What frames of times or numbers go by.
    order: Option<Order>,
    /// Each frame once.
    frames: Vec<Frame>,
    calls: Vec<Call>,
    /// The column of the input that marks the rows for which it is asked; absent: all.
    only: Option<usize>,
}

/// Stands for a window operator of DataFusion's.
#[derive(Debug, Clone)]
struct SlidingExec {
    input: Arc<dyn ExecutionPlan>,
    /// The operator that was planned.
    planned: Arc<dyn ExecutionPlan>,
    windows: Arc<Windows>,
    properties: Arc<PlanProperties>,
}

impl SlidingExec {
    /// Absent where the node is no window operator, or has one function or frame that is not ours.
    fn of(planned: &Arc<dyn ExecutionPlan>) -> Option<Self> {
        let (calls, input) = match (planned.downcast_ref::<WindowAggExec>(), planned.downcast_ref::<BoundedWindowAggExec>()) {
            (Some(node), _) => (node.window_expr(), node.input()),
            (_, Some(node)) if node.input_order_mode == InputOrderMode::Sorted => (node.window_expr(), node.input()),
            _ => return None,
        };
        let windows = Arc::new(Windows::of(calls, input)?);
        Some(Self { input: Arc::clone(input), planned: Arc::clone(planned), windows, properties: beyond_window(planned).ok()? })
    }

    /// The planned operator over other rows.
    fn over(&self, input: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
        let mode = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
        Arc::clone(&self.planned).replace_children(vec![input], mode)
    }

    /// The same for rows alone that a column of the input marks.
    fn only(&self, flag: usize) -> Option<Arc<dyn ExecutionPlan>> {
        let is_flag = self.input.schema().fields().get(flag).is_some_and(|field| *field.data_type() == DataType::Boolean);
        is_flag.then(|| swept::swept(self.clone().marked(flag)))
    }

    fn marked(self, flag: usize) -> Self {
        Self { windows: Arc::new(Windows { only: Some(flag), ..self.windows.as_ref().clone() }), ..self }
    }

    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        match Self::of(&self.over(input)?) {
            Some(sliding) => Ok(match self.windows.only {
                Some(flag) => sliding.marked(flag),
                None => sliding,
            }),
            None => internal_err!("a window became another over the same rows"),
        }
    }
}

impl Windows {
    fn of(calls: &[Arc<dyn WindowExpr>], input: &Arc<dyn ExecutionPlan>) -> Option<Self> {
        let (first, schema) = (calls.first()?, input.schema());
        let mut windows = Self {
            by: first.partition_by().to_vec(),
            order: Order::of(first.order_by(), &schema),
            frames: Vec::new(),
            calls: Vec::new(),
            only: None,
        };
        for call in calls {
            let frame = Frame::of(call.get_window_frame(), windows.order.as_ref())?;
            let at = windows.frames.iter().position(|known| *known == frame).unwrap_or(windows.frames.len());
            if at == windows.frames.len() {
                windows.frames.push(frame);
            }
            windows.calls.push(Call::of(call.as_ref(), at, &schema)?);
        }
        Some(windows)
    }
}

impl DisplayAs for SlidingExec {
    fn fmt_as(&self, kind: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SlidingExec: ")?;
        self.planned.fmt_as(kind, f)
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
        Ok(stream::over(input, Arc::clone(&self.windows), self.planned.schema()))
    }
}

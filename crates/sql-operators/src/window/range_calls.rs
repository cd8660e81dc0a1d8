//! The calls of a window that is computed in [ranges](super::ranges), and their serializable form.

use std::sync::Arc;

use arrow::datatypes::{FieldRef, SchemaRef};
use datafusion::common::{Result, internal_datafusion_err};
use datafusion::physical_expr::LexOrdering;
use datafusion::physical_expr::window::WindowExpr;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::windows::WindowAggExec;

use super::calls::WindowSpec;
use super::reach::FrameReach;

type PlanRef = Arc<dyn ExecutionPlan>;

/// Window calls that can be computed in ranges, and the keys that decide a row's range.
#[derive(Debug, Clone)]
pub struct RangeWindow {
    /// The serializable form: DataFusion's window operator, over a sort by the keys, over no rows.
    template: PlanRef,
    pub(super) windows: Arc<WindowSpec>,
    pub(super) keys: LexOrdering,
    pub(super) reach: FrameReach,
}

impl RangeWindow {
    /// Returns `None` if a call needs more than a bounded context. `keys` must not separate peers.
    pub fn try_new(calls: Vec<Arc<dyn WindowExpr>>, keys: LexOrdering, input: SchemaRef) -> Result<Option<Self>> {
        let Some(windows) = WindowSpec::from_window_exprs(&calls, &input) else { return Ok(None) };
        let Some(reach) = FrameReach::find(&windows) else { return Ok(None) };
        let sorted = Arc::new(SortExec::new(keys.clone(), Arc::new(EmptyExec::new(input))));
        let template = Arc::new(WindowAggExec::try_new(calls, sorted, /* can_repartition */ true)?);
        Ok(Some(Self { template, windows: Arc::new(windows), keys, reach }))
    }

    /// Returns the plan that stands for these calls in a serialized stage.
    pub fn template(&self) -> &PlanRef {
        &self.template
    }

    /// The inverse of [`Self::template`].
    pub fn from_template(template: &PlanRef) -> Result<Self> {
        let invalid = || internal_datafusion_err!("a window cannot be computed in ranges after its serialization");
        let window = template.downcast_ref::<WindowAggExec>().ok_or_else(invalid)?;
        let sort = window.input().downcast_ref::<SortExec>().ok_or_else(invalid)?;
        Self::try_new(window.window_expr().to_vec(), sort.expr().clone(), sort.schema())?.ok_or_else(invalid)
    }

    /// Returns whether the ranges need nothing of each other but their numbers of rows.
    pub fn is_global_ranking(&self) -> bool {
        self.windows.partition_by.is_empty() && self.reach.has_only_rankings
    }

    /// Returns the number of rows that each task adds to each range, apart from those of `RANGE` frames.
    pub fn count_context_rows(&self) -> usize {
        if self.is_global_ranking() { 0 } else { self.reach.preceding_rows + self.reach.following_rows }
    }

    pub(super) fn result_fields(&self) -> Vec<FieldRef> {
        let schema = self.template.schema();
        schema.fields()[schema.fields().len() - self.windows.calls.len()..].to_vec()
    }
}

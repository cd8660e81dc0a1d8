//! Coalesces the output of a cross join, which emits one batch per row of one side and batch of the other.
//!
//! Tiny batches slow down every later operator. The target size is that of the task's session, which is lower for wide rows.

use std::fmt;
use std::sync::Arc;

use datafusion::common::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::joins::CrossJoinExec;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties, coalesce_batches};
use sheaf_sql_core::unary;

use super::join_strings::{convert_to_views, restore_strings};

pub(crate) fn coalesce_cross_join(node: &Arc<dyn ExecutionPlan>) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let Some(join) = node.downcast_ref::<CrossJoinExec>() else { return Ok(None) };
    let coalesce = |input: Arc<dyn ExecutionPlan>| Arc::new(FullBatchesExec { input }) as Arc<dyn ExecutionPlan>;
    Ok(Some(match convert_to_views(join.left(), &[], None) {
        Some(left) => restore_strings(coalesce(Arc::new(CrossJoinExec::new(left, Arc::clone(join.right())))), node),
        None => coalesce(Arc::clone(node)),
    }))
}

#[derive(Debug)]
struct FullBatchesExec {
    input: Arc<dyn ExecutionPlan>,
}

impl FullBatchesExec {
    fn with_input(&self, input: Arc<dyn ExecutionPlan>) -> Result<Self> {
        Ok(Self { input })
    }
}

impl DisplayAs for FullBatchesExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FullBatchesExec")
    }
}

impl ExecutionPlan for FullBatchesExec {
    unary!();

    fn properties(&self) -> &Arc<PlanProperties> {
        self.input.properties()
    }

    #[expect(deprecated, reason = "a cross join does not yet fill its batches itself, as the other operators do")]
    fn execute(&self, partition: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let rows = context.session_config().batch_size();
        coalesce_batches::CoalesceBatchesExec::new(Arc::clone(&self.input), rows).execute(partition, context)
    }
}

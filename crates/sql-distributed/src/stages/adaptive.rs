//! Adaptive query execution: rewrites a stage when the sizes of its inputs are known.
//!
//! When the inputs of a stage have finished, Ballista puts their blocks into its readers, rebuilds the operators above
//! them, and only then counts the stage's tasks. A placeholder at the top of the stage rebuilds itself as the rewritten
//! plan. This happens once and before any task exists, so retried and speculated tasks all run the same plan.

use std::fmt;
use std::sync::Arc;

use ballista_core::execution_plans::{ShuffleReaderExec, UnresolvedShuffleExec, stats_for_partitions};
use ballista_core::serde::scheduler::PartitionLocation;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, internal_datafusion_err, internal_err};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties};
use sheaf_errors::DiagnosticCode;
use sheaf_sql_core::traversal::TreeTraversal;

use super::operators::PlanRef;
use crate::shuffle::block_sizes::BlockSizes;

type Rewrite = dyn Fn(PlanRef, &[PlanRef]) -> Result<PlanRef> + Send + Sync;

/// A rewrite of a stage, which also gets the stage's alternatives. The stage must be correct without it.
#[derive(Clone)]
pub(super) struct Adaptation(pub(super) Arc<Rewrite>);

impl fmt::Debug for Adaptation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Adaptation")
    }
}

/// Rewrites a stage now if it waits for no input, and otherwise returns the placeholder that does so later.
///
/// `plans` are the stage's plan, followed by its alternatives.
pub(super) fn adapt_when_resolved(plans: Vec<PlanRef>, adaptation: &Adaptation, sizes: &Arc<BlockSizes>) -> Result<PlanRef> {
    if plans[0].exists(|node| Ok(node.is::<UnresolvedShuffleExec>()))? {
        return Ok(Arc::new(AdaptiveStageExec { plans, adaptation: adaptation.clone(), sizes: Arc::clone(sizes) }));
    }
    let mut plans = plans.into_iter().map(|plan| sizes.resolve(plan)).collect::<Result<Vec<_>>>()?;
    let plan = plans.remove(0);
    // Ballista would only log an error, and leave the query waiting forever.
    Ok((adaptation.0)(Arc::clone(&plan), &plans).unwrap_or_else(|error| {
        tracing::warn!(code = %DiagnosticCode::QueryControlFailed, %error, "failed to adapt a stage to its inputs; it runs as planned");
        plan
    }))
}

/// The measured size of shuffle blocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct MeasuredSize {
    pub(super) rows: usize,
    pub(super) bytes: usize,
}

pub(super) fn measure<'a>(blocks: impl IntoIterator<Item = &'a PartitionLocation>) -> Result<MeasuredSize> {
    let statistics = stats_for_partitions(/* num_fields */ 0, blocks.into_iter().map(|block| block.partition_stats));
    match (statistics.num_rows.get_value(), statistics.total_byte_size.get_value()) {
        (Some(&rows), Some(&bytes)) => Ok(MeasuredSize { rows, bytes }),
        _ => internal_err!("the size of a shuffle block is unknown"),
    }
}

/// Returns the reader that is reached by following the last input of each operator.
pub(super) fn find_reader(plan: &PlanRef) -> Result<&ShuffleReaderExec> {
    let mut path = std::iter::successors(Some(plan), |node| node.children().pop());
    path.find_map(|node| node.downcast_ref::<ShuffleReaderExec>())
        .ok_or_else(|| internal_datafusion_err!("a stage has no reader"))
}

/// Returns a reader of the same stage whose partitions consist of the given blocks.
pub(super) fn regroup(reader: &ShuffleReaderExec, partitions: Vec<Vec<PartitionLocation>>) -> Result<PlanRef> {
    let partitioning = Partitioning::UnknownPartitioning(partitions.len());
    Ok(Arc::new(ShuffleReaderExec::try_new(reader.stage_id, partitions, reader.schema(), partitioning)?))
}

#[derive(Debug)]
struct AdaptiveStageExec {
    plans: Vec<PlanRef>,
    adaptation: Adaptation,
    sizes: Arc<BlockSizes>,
}

impl DisplayAs for AdaptiveStageExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl ExecutionPlan for AdaptiveStageExec {
    fn name(&self) -> &str {
        Self::static_name()
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.plans[0].properties()
    }

    fn children(&self) -> Vec<&PlanRef> {
        self.plans.iter().collect()
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, children: Vec<PlanRef>) -> Result<PlanRef> {
        adapt_when_resolved(children, &self.adaptation, &self.sizes)
    }

    fn execute(&self, _: usize, _: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        internal_err!("a stage was started before its inputs had finished")
    }
}

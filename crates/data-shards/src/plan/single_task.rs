//! Single-task execution of small queries.
//!
//! Writing, copying and reading shuffle data costs several times as much as a window or aggregate over the same rows.
//! For a small query, that overhead outweighs the gain from parallelism.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::{LogicalPlan, TableScan};
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties};
use sheaf_sql_core::size_estimate::estimate_row_width;
use sheaf_sql_planner::frontend::bundles;

/// Maximum input size, in both file bytes and decoded column bytes. One thread processes this in a few tenths of a
/// second.
const MAX_INPUT_BYTES: usize = 32 << 20;

/// The plan of a small query that produces no more rows than it reads.
#[derive(Debug, Clone)]
pub struct SingleTaskPlan {
    /// The physical plan, which has one partition and no shuffle.
    pub plan: Arc<dyn ExecutionPlan>,
    /// Estimated input size: the larger of the file size and the decoded column size.
    pub bytes: usize,
}

impl SingleTaskPlan {
    /// Returns the single-task plan, or `None` if the input is too large or `plan` has several partitions. `query` is
    /// the optimized logical plan.
    pub fn try_new(query: &LogicalPlan, plan: Arc<dyn ExecutionPlan>, file_bytes: u64) -> Result<Option<Self>> {
        let bytes = estimate_input_bytes(query)?
            .zip(usize::try_from(file_bytes).ok())
            .map(|(column_bytes, file_size)| column_bytes.max(file_size));
        let Some(bytes) = bytes.filter(|bytes| *bytes <= MAX_INPUT_BYTES) else { return Ok(None) };
        let is_partitioned = |node: &Arc<dyn ExecutionPlan>| {
            let shuffles =
                node.is::<RepartitionExec>() || node.is::<CoalescePartitionsExec>() || node.is::<SortPreservingMergeExec>();
            Ok(shuffles || node.output_partitioning().partition_count() != 1)
        };
        Ok((!plan.exists(is_partitioned)?).then_some(Self { plan, bytes }))
    }
}

/// Estimates the decoded size of the scanned columns. Returns `None` if statistics are missing, or for joins and
/// `unnest`, which can multiply rows.
fn estimate_input_bytes(query: &LogicalPlan) -> Result<Option<usize>> {
    let mut total = Some(0usize);
    query.apply_with_subqueries(|node| {
        use LogicalPlan as P;
        let node_bytes = match node {
            P::TableScan(scan) => estimate_scan_bytes(scan),
            P::Projection(_) | P::Filter(_) | P::SubqueryAlias(_) | P::Union(_) | P::Limit(_) | P::Sort(_) => Some(0),
            P::Window(_) | P::Aggregate(_) | P::Distinct(_) | P::Values(_) | P::EmptyRelation(_) => Some(0),
            _ if sheaf_sql_planner::optimizer::inlining_barrier::is_barrier(node) => Some(0),
            // Expanding the bundled columns of a wide table does not add rows.
            _ if bundles::is_expansion(node) => Some(0),
            _ => None,
        };
        total = total.zip(node_bytes).map(|(total, node_bytes)| total.saturating_add(node_bytes));
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(total)
}

/// Returns the scan's row count times its estimated row width, or `None` if the table has no statistics.
fn estimate_scan_bytes(scan: &TableScan) -> Option<usize> {
    let rows = *source_as_provider(&scan.source).ok()?.statistics()?.num_rows.get_value()?;
    Some(rows.saturating_mul(estimate_row_width(scan.projected_schema.as_arrow())))
}

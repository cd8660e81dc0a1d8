//! Queries that one task can do alone. Writing rows for other tasks, copying and reading them costs several times what a window or an aggregate over them does;
//! for a small query that is more than other threads could give back.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::{LogicalPlan, TableScan};
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties};

use crate::physical::width;
use crate::sql::bundles;

/// Most bytes that such a query reads, of files as of columns: some tenths of a second for one thread.
const MOST_BYTES: usize = 32 << 20;

/// A query that reads little and makes no more rows than it reads, planned for one task.
#[derive(Debug, Clone)]
pub struct Lone {
    /// Its operators: one partition, no exchange.
    pub plan: Arc<dyn ExecutionPlan>,
    /// What it reads, about: the bytes of its files or of its columns, whichever are more.
    pub bytes: usize,
}

impl Lone {
    /// Of an optimised query over files of so many bytes, and its operators.
    pub(super) fn of(query: &LogicalPlan, plan: Arc<dyn ExecutionPlan>, file_bytes: u64) -> Result<Option<Self>> {
        let bytes = read(query)?.zip(usize::try_from(file_bytes).ok()).map(|(columns, files)| columns.max(files));
        let Some(bytes) = bytes.filter(|bytes| *bytes <= MOST_BYTES) else { return Ok(None) };
        let parts = |node: &Arc<dyn ExecutionPlan>| {
            let exchanges =
                node.is::<RepartitionExec>() || node.is::<CoalescePartitionsExec>() || node.is::<SortPreservingMergeExec>();
            Ok(exchanges || node.output_partitioning().partition_count() != 1)
        };
        Ok((!plan.exists(parts)?).then_some(Self { plan, bytes }))
    }
}

/// Bytes of the columns that are read. Absent where nobody knows, and for joins and `unnest`: they may make any number of rows of few.
fn read(query: &LogicalPlan) -> Result<Option<usize>> {
    let mut read = Some(0usize);
    query.apply_with_subqueries(|node| {
        use LogicalPlan as P;
        let more = match node {
            P::TableScan(scan) => scanned(scan),
            P::Projection(_) | P::Filter(_) | P::SubqueryAlias(_) | P::Union(_) | P::Limit(_) | P::Sort(_) => Some(0),
            P::Window(_) | P::Aggregate(_) | P::Distinct(_) | P::Values(_) | P::EmptyRelation(_) => Some(0),
            _ if bundles::is_expansion(node) => Some(0),
            _ => None,
        };
        read = read.zip(more).map(|(read, more)| read.saturating_add(more));
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(read)
}

fn scanned(scan: &TableScan) -> Option<usize> {
    let rows = *source_as_provider(&scan.source).ok()?.statistics()?.num_rows.get_value()?;
    Some(rows.saturating_mul(width(scan.projected_schema.as_arrow())))
}

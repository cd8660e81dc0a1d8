//! Estimates how much data a physical plan processes.
//!
//! The estimates choose partition counts and join strategies, so they affect speed but never a result.

use std::sync::Arc;

use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{JoinType, Result};
use datafusion::datasource::physical_plan::FileScanConfig;
use datafusion::datasource::source::DataSourceExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::statistics::StatisticsContext;
use datafusion::physical_plan::union::{InterleaveExec, UnionExec};
use datafusion::physical_plan::unnest::UnnestExec;
use datafusion::physical_plan::{ExecutionPlan, StatisticsArgs};
use sheaf_sql_core::size_estimate::{estimate_output_bytes, estimate_row_bytes};
use sheaf_sql_core::traversal::TreeTraversal;
use sheaf_sql_operators::rules::SequentialUnionExec;
use sheaf_sql_operators::scan::read_files::ReadFilesExec;

/// The assumed number of output rows per input row of `unnest`.
const UNNEST_FACTOR: usize = 32;

/// Returns the estimated number of output rows. Without statistics, it is the sum of the estimates of the inputs.
pub(crate) fn estimate_rows(plan: &Arc<dyn ExecutionPlan>) -> Result<usize> {
    let statistics = StatisticsContext::new();
    let mut total = 0_usize;
    plan.apply(|node| {
        let rows = statistics.compute(node.as_ref(), &StatisticsArgs::new())?.num_rows.get_value().copied();
        total = total.saturating_add(rows.unwrap_or(0));
        Ok(if rows.is_some() { TreeNodeRecursion::Jump } else { TreeNodeRecursion::Continue })
    })?;
    Ok(total)
}

/// Returns whether a plan has a filter, a limit, a semi-join or an anti-join, and may thus lack many keys of its tables.
pub(crate) fn is_filtered(plan: &Arc<dyn ExecutionPlan>) -> bool {
    let join_type = plan.downcast_ref::<HashJoinExec>().map(HashJoinExec::join_type);
    plan.is::<FilterExec>()
        || plan.fetch().is_some()
        || matches!(join_type, Some(JoinType::LeftSemi | JoinType::RightSemi | JoinType::LeftAnti | JoinType::RightAnti))
        || plan.children().into_iter().any(is_filtered)
}

/// Returns the estimated decoded size of all scans in bytes, based on their statistics.
pub(crate) fn scanned_bytes(plan: &Arc<dyn ExecutionPlan>) -> Result<usize> {
    let mut bytes = 0usize;
    plan.apply(|node| {
        bytes = bytes.saturating_add(whole_file_bytes(node.as_ref()));
        if node.children().is_empty() {
            bytes = bytes.saturating_add(estimate_output_bytes(node.as_ref())?);
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(bytes)
}

/// Returns the size in bytes of all scans together or of the largest intermediate result, whichever is larger.
///
/// It is `usize::MAX` if the size of an input is unknown.
pub(crate) fn peak_bytes(plan: &Arc<dyn ExecutionPlan>) -> Result<usize> {
    let mut nodes = Vec::new();
    plan.apply(|node| {
        nodes.push(Arc::clone(node));
        Ok(TreeNodeRecursion::Continue)
    })?;
    // In reverse pre-order, the estimates for a node's children are on top of the stack when the node is reached.
    let (statistics, mut stack) = (StatisticsContext::new(), Vec::<usize>::new());
    let (mut total_scanned_bytes, mut max_bytes) = (0usize, 0usize);
    for node in nodes.iter().rev() {
        let input_rows = stack.split_off(stack.len() - node.children().len());
        let reported_rows = statistics.compute(node.as_ref(), &StatisticsArgs::new())?.num_rows.get_value().copied();
        let rows = reported_rows.unwrap_or_else(|| guess_rows(node.as_ref(), &input_rows));
        let bytes = rows.saturating_mul(estimate_row_bytes(node.as_ref()).max(1));
        if input_rows.is_empty() {
            total_scanned_bytes = total_scanned_bytes.saturating_add(bytes.max(variable_width_file_bytes(node.as_ref())));
        }
        total_scanned_bytes = total_scanned_bytes.saturating_add(whole_file_bytes(node.as_ref()));
        max_bytes = max_bytes.max(bytes);
        stack.push(rows);
    }
    Ok(total_scanned_bytes.max(max_bytes))
}

/// Returns the size of the contents that a node fetches for a table of files, which its leaf only lists.
fn whole_file_bytes(node: &dyn ExecutionPlan) -> usize {
    node.downcast_ref::<ReadFilesExec>().map_or(0, |files| files.spec().content_bytes)
}

/// Returns an upper estimate of the row count of a node that has no statistics, given the row counts of its inputs.
fn guess_rows(node: &dyn ExecutionPlan, input_rows: &[usize]) -> usize {
    match input_rows {
        [] => usize::MAX,
        [rows] if node.is::<UnnestExec>() => rows.saturating_mul(UNNEST_FACTOR),
        _ if node.is::<UnionExec>() || node.is::<InterleaveExec>() || node.is::<SequentialUnionExec>() => {
            input_rows.iter().copied().fold(0, usize::saturating_add)
        }
        // A join returns at most the cross product of its inputs.
        _ => input_rows.iter().map(|rows| (*rows).max(1)).fold(1, usize::saturating_mul),
    }
}

/// Returns the size of a scan's files if it reads variable-width columns, such as strings or lists, whose size cannot
/// be derived from the row count. Returns 0 otherwise.
pub(crate) fn variable_width_file_bytes(scan: &dyn ExecutionPlan) -> usize {
    let files = scan.downcast_ref::<DataSourceExec>().and_then(|scan| scan.data_source().downcast_ref::<FileScanConfig>());
    let has_variable_width = scan.schema().fields().iter().any(|field| {
        let data_type = field.data_type();
        data_type.primitive_width().is_none() && *data_type != arrow::datatypes::DataType::Boolean
    });
    let Some(files) = files.filter(|_| has_variable_width) else { return 0 };
    let sizes = files.file_groups.iter().flat_map(|group| group.iter()).map(|file| file.effective_size() as usize);
    sizes.fold(0, usize::saturating_add)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use arrow::array::{ArrayRef, Int64Array, RecordBatch};
    use datafusion::prelude::SessionContext;

    use super::*;

    async fn estimate(sql: &str) -> usize {
        let session = SessionContext::new();
        let column: ArrayRef = Arc::new(Int64Array::from_iter_values(0..1000));
        session.register_batch("t", RecordBatch::try_from_iter([("x", column)]).unwrap()).unwrap();
        peak_bytes(&session.sql(sql).await.unwrap().create_physical_plan().await.unwrap()).unwrap()
    }

    #[tokio::test]
    async fn expanding_joins_count_with_their_output() {
        assert_eq!(estimate("SELECT x FROM t").await, 8000);
        assert_eq!(estimate("SELECT a.x, b.x AS y FROM t a JOIN t b ON a.x = b.x").await, 16_000);
        assert_eq!(estimate("SELECT sum(a.x * b.x) FROM t a CROSS JOIN t b").await, 16_000_000);
        assert!(estimate("SELECT a.x, b.x AS y FROM t a JOIN t b ON a.x < b.x").await >= 1_000_000);
    }
}

//! Lowers the batch size of a query with wide rows.
//!
//! DataFusion counts batches in rows, and scans, filters and joins hold them outside the memory pool. A batch of 8,192 rows
//! with 5,000 numbers each takes 328 MB.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::statistics::StatisticsContext;
use datafusion::physical_plan::{ExecutionPlan, StatisticsArgs};
use datafusion::prelude::SessionContext;
use sheaf_sql_core::size_estimate::estimate_row_bytes;
use sheaf_sql_core::traversal::TreeTraversal;

use crate::planning::size_estimate::variable_width_file_bytes;

/// The size of the widest rows for which the session's batch size is meant.
const NARROW_ROW_BYTES: usize = 1024;
/// The size of a batch that is small enough for any task.
const SMALL_BATCH_BYTES: usize = 2 << 20;

/// Adapts the batch size of a session and its plan to the widest rows.
pub(crate) fn fit_batches(context: &SessionContext, plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let mut row_bytes = 1_usize;
    plan.apply(|node| {
        let scanned_bytes = if node.children().is_empty() { estimate_scanned_row_bytes(node.as_ref())? } else { 0 };
        row_bytes = row_bytes.max(scanned_bytes).max(estimate_row_bytes(node.as_ref()));
        Ok(TreeNodeRecursion::Continue)
    })?;
    let config = context.copied_config();
    let rows = (config.batch_size() * NARROW_ROW_BYTES).max(SMALL_BATCH_BYTES).div_ceil(row_bytes);
    if rows >= config.batch_size() {
        return Ok(plan);
    }

    *context.state_ref().write().config_mut() = config.with_batch_size(rows);
    // A filter has its own copy of the setting.
    let fitted = plan.transform_up(|node| match node.downcast_ref::<FilterExec>() {
        Some(filter) => Ok(Transformed::yes(Arc::new(filter.with_batch_size(rows)?) as Arc<dyn ExecutionPlan>)),
        None => Ok(Transformed::no(node)),
    });
    Ok(fitted?.data)
}

/// Returns the average size of a scan's rows, from the sizes of its columns or else from those of its files.
fn estimate_scanned_row_bytes(scan: &dyn ExecutionPlan) -> Result<usize> {
    let statistics = StatisticsContext::new().compute(scan, &StatisticsArgs::new())?;
    let column_bytes = statistics.column_statistics.iter().filter_map(|column| column.byte_size.get_value().copied());
    let bytes = column_bytes.reduce(usize::saturating_add).unwrap_or_else(|| variable_width_file_bytes(scan));
    Ok(statistics.num_rows.get_value().and_then(|rows| bytes.checked_div(*rows)).unwrap_or(0))
}

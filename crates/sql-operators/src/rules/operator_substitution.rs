//! Operator substitution: replaces plan nodes with faster ones that return the same rows, in any order that the plan
//! relies on.
//!
//! The substitution happens when a task starts, so the replacement operators are never serialized.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::physical_plan::ExecutionPlan;
use sheaf_sql_core::traversal::TreeTraversal;

use super::filter_batches::keep_filter_batches;
use super::unnest_input::split_unnest_input;
use crate::aggregate::substitute_aggregate;
use crate::expressions::projection::substitute_projection;
use crate::joins::asof::substitute_asof_window;
use crate::joins::cross_join_batches::coalesce_cross_join;
use crate::joins::range::substitute_range_join;
use crate::joins::runtime_filter::add_runtime_filters;
use crate::scan::csv_source::substitute_csv_scan;
use crate::scan::row_group_pruning::enable_pruning;
use crate::scan::row_source::file_scan_config;
use crate::scan::scalar_subqueries::prune_by_scalars;
use crate::scan::scan_order::skip_sort;
use crate::scan::selective::substitute_selective_scans;
use crate::scan::snapshot_files;
use crate::sort::substitute_sort;
use crate::string_views::carry_string_views;
use crate::window::list_window::substitute_list_window;
use crate::window::{restrict_window_to_marked_rows, substitute_sliding_window};
use crate::workarounds::top_float_keys::substitute_top_sort;

/// Returns `plan` with faster operators substituted where possible. Scans of snapshots cannot run without it.
pub fn substitute_operators(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let substituted = prune_by_scalars(snapshot_files::rename_in_footers(plan)?)?.transform_up(|node| {
        if let Some(timeline) = substitute_asof_window(&node) {
            return Ok(Transformed::yes(timeline));
        }
        let substituted = match substitute_sliding_window(&node).or_else(|| skip_sort(&node)) {
            Some(substituted) => Some(substituted),
            None => restrict_window_to_marked_rows(&node)?.or(add_runtime_filters(&node)?),
        };
        Ok(substituted.map_or_else(|| Transformed::no(node), Transformed::yes))
    })?;
    // An aggregation may add a sort, which the next pass replaces.
    let substituted = substituted
        .data
        .transform_up(|node| Ok(substitute_aggregate(&node)?.map_or_else(|| Transformed::no(node), Transformed::yes)))?;
    // This is a separate pass, because the first matches filters to windows through the original `ProjectionExec` nodes.
    let substituted = substituted.data.transform_up(|node| {
        let substituted = substitute_sort(&node)?
            .or(coalesce_cross_join(&node))
            .or(split_unnest_input(&node)?)
            .or(substitute_projection(&node)?)
            .or_else(|| substitute_list_window(&node))
            .or_else(|| enable_pruning(file_scan_config(node.as_ref())?))
            .or_else(|| substitute_csv_scan(node.as_ref()));
        Ok(substituted.map_or_else(|| Transformed::no(node), Transformed::yes))
    })?;
    let substituted = carry_string_views(&substituted.data)?
        .transform_up(|node| Ok(keep_filter_batches(&node)?.map_or_else(|| Transformed::no(node), Transformed::yes)))?;
    // This comes last, so that a hash join has its runtime filters and string views before it is replaced.
    let substituted = substituted
        .data
        .transform_up(|node| Ok(substitute_range_join(&node)?.map_or_else(|| Transformed::no(node), Transformed::yes)))?;
    // A selective scan needs the planned key of its top-N.
    let substituted = substitute_selective_scans(substituted.data)?
        .transform_up(|node| Ok(substitute_top_sort(&node)?.map_or_else(|| Transformed::no(node), Transformed::yes)))?;
    snapshot_files::resolve_files(substituted.data)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use arrow::array::{Int64Array, RecordBatch};
    use arrow::compute::concat_batches;
    use datafusion::physical_plan::collect;
    use datafusion::prelude::SessionContext;

    use super::*;

    /// Regression test: a window over a cross join took minutes for 28,000 rows.
    #[tokio::test]
    async fn cross_joins_give_full_batches() {
        let session = SessionContext::new();
        for (name, rows) in [("a", 3000), ("b", 6)] {
            let rows = Int64Array::from_iter_values(0..rows);
            session.register_batch(name, RecordBatch::try_from_iter([("n", Arc::new(rows) as _)]).unwrap()).unwrap();
        }
        let dataframe = session.sql("SELECT a.n, b.n AS m FROM a CROSS JOIN b").await.unwrap();
        let original = dataframe.create_physical_plan().await.unwrap();
        let substituted = substitute_operators(Arc::clone(&original)).unwrap();
        let schema = substituted.schema();
        let [original, substituted] = [original, substituted].map(|plan| collect(plan, session.task_ctx()));
        let (original, substituted) = (original.await.unwrap(), substituted.await.unwrap());
        assert!(substituted.len() <= 3, "{} batches", substituted.len());
        assert_eq!(concat_batches(&schema, &substituted).unwrap(), concat_batches(&schema, &original).unwrap());
    }
}

//! Reads a small broadcast table in one task.
//!
//! DataFusion splits its files into as many ranges as the query has partitions. Most ranges have no row group, but each
//! costs a task, and every task of the join fetches a shuffle block from each.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::{FileGroup, FileScanConfig, FileScanConfigBuilder, ParquetSource};
use datafusion::datasource::source::DataSourceExec;
use datafusion::physical_expr::ScalarFunctionExpr;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::{HashJoinExec, PartitionMode};
use datafusion::physical_plan::projection::ProjectionExec;
use sheaf_sql_core::plan_rewriting::with_inputs;
use sheaf_sql_core::traversal::TreeTraversal;

type PlanRef = Arc<dyn ExecutionPlan>;

/// The largest table that one task reads, in rows, bytes and files.
const MAX_ROWS: usize = 1 << 17;
const MAX_BYTES: u64 = 16 << 20;
const MAX_FILES: usize = 4;
/// The largest file that every task of a join may read itself, in rows and bytes.
const MAX_TINY_ROWS: usize = 1 << 16;
const MAX_TINY_BYTES: u64 = 8 << 20;

/// The rule runs after DataFusion has split the scans.
#[derive(Debug)]
pub(crate) struct MergeSmallBroadcasts;

impl PhysicalOptimizerRule for MergeSmallBroadcasts {
    fn optimize(&self, plan: PlanRef, _: &ConfigOptions) -> Result<PlanRef> {
        let merged = plan.transform_up(|node| {
            if let Some(join) = node.downcast_ref::<HashJoinExec>()
                && *join.partition_mode() == PartitionMode::CollectLeft
                && join.left().is::<CoalescePartitionsExec>()
                && let Some(build) = merge_scan(join.left())?
            {
                return with_inputs(Arc::clone(&node), vec![build, Arc::clone(join.right())]).map(Transformed::yes);
            }
            Ok(Transformed::no(node))
        });
        Ok(merged?.data)
    }

    fn name(&self) -> &str {
        "merge_small_broadcasts"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Returns `node` over a scan with one partition, if it only filters and projects a small Parquet table.
fn merge_scan(node: &PlanRef) -> Result<Option<PlanRef>> {
    // A function, such as a model, may be expensive enough to need several tasks.
    if node.fetch().is_some() || calls_function(node)? {
        return Ok(None);
    }
    if node.is::<CoalescePartitionsExec>() || node.is::<FilterExec>() || node.is::<ProjectionExec>() {
        return merge_scan(node.children()[0])?.map(|input| with_inputs(Arc::clone(node), vec![input])).transpose();
    }
    let Some(scan) = find_parquet_scan(node) else { return Ok(None) };
    let ranges = scan.file_groups.iter().flat_map(FileGroup::iter);
    let first_ranges = ranges.filter(|file| file.range.as_ref().is_none_or(|range| range.start == 0 && range.end > 0));
    let files: Vec<_> = first_ranges.take(MAX_FILES + 1).map(|file| PartitionedFile { range: None, ..file.clone() }).collect();
    let is_small = files.len() <= MAX_FILES
        && files.iter().map(|file| file.object_meta.size).sum::<u64>() <= MAX_BYTES
        && scan.statistics().num_rows.get_value().is_some_and(|rows| *rows <= MAX_ROWS);
    Ok(is_small.then(|| {
        let merged = FileScanConfigBuilder::from(scan.clone()).with_file_groups(vec![FileGroup::new(files)]);
        DataSourceExec::from_data_source(merged.build()) as _
    }))
}

/// Returns whether a plan only filters and projects one tiny Parquet file, in one partition.
pub(crate) fn is_tiny_scan(node: &PlanRef) -> Result<bool> {
    if node.is::<FilterExec>() || node.is::<ProjectionExec>() {
        return Ok(node.fetch().is_none() && !calls_function(node)? && is_tiny_scan(node.children()[0])?);
    }
    let Some(scan) = find_parquet_scan(node) else { return Ok(false) };
    let has_tiny_file =
        matches!(&scan.file_groups[..], [group] if group.len() == 1 && group[0].object_meta.size <= MAX_TINY_BYTES);
    let has_few_rows = scan.statistics().num_rows.get_value().is_some_and(|rows| *rows <= MAX_TINY_ROWS);
    Ok(has_tiny_file && has_few_rows && node.fetch().is_none() && !calls_function(node)?)
}

fn find_parquet_scan(node: &PlanRef) -> Option<&FileScanConfig> {
    let scan = node.downcast_ref::<DataSourceExec>()?.data_source().downcast_ref::<FileScanConfig>()?;
    scan.file_source().is::<ParquetSource>().then_some(scan)
}

pub(crate) fn calls_function(node: &PlanRef) -> Result<bool> {
    let mut is_found = false;
    node.apply_expressions(&mut |expression| {
        is_found |= expression.exists(|part| Ok(part.is::<ScalarFunctionExpr>()))?;
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(is_found)
}

//! File ranges: divides a scan into partitions that depend only on its files, and that follow their order.

use std::sync::Arc;

use arrow::compute::concat_batches;
use datafusion::common::Result;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::memory::MemorySourceConfig;
use datafusion::datasource::physical_plan::{FileGroup, FileScanConfig, FileScanConfigBuilder};
use datafusion::datasource::source::DataSourceExec;
use datafusion::physical_plan::ExecutionPlan;
use sheaf_sql_core::plan_rewriting::with_inputs;
use sheaf_sql_core::traversal::TreeTraversal;

use super::file_list::split_listing;
use super::read_files::ReadFilesExec;
use super::row_source::file_scan_config;

type PlanRef = Arc<dyn ExecutionPlan>;

/// The size in bytes of the files that are worth a range of their own.
pub(crate) const RANGE_BYTES: u64 = 16 << 20;

/// The number of parts of a file that can be read separately, such as row groups. It is an extension of a planned file,
/// and a file without it is one part.
#[derive(Debug, Clone, Copy)]
pub(super) struct FileParts(pub(super) u64);

/// Returns a scan with at most `max_ranges` partitions, or `None` for another operator or a scan with a limit. The
/// rows of a table of files are known, so its ranges have a multiple of `batch_rows` rows.
pub(crate) fn divide_scan(node: &PlanRef, max_ranges: usize, batch_rows: usize) -> Result<Option<PlanRef>> {
    if let Some(files) = node.downcast_ref::<ReadFilesExec>() {
        return divide_listing(node, files, max_ranges, batch_rows);
    }
    let Some(config) = file_scan_config(node.as_ref()).filter(|config| config.limit.is_none()) else { return Ok(None) };
    let files = || config.file_groups.iter().flat_map(FileGroup::iter);
    let total_bytes = count_scan_bytes(config).max(1);
    let ranges = total_bytes.div_ceil(RANGE_BYTES).min(max_ranges as u64);
    let range_bytes = total_bytes.div_ceil(ranges);

    let may_split = config.file_source().supports_repartitioning();
    let mut groups = vec![Vec::new(); ranges as usize];
    let mut offset = 0;
    for split in files().flat_map(|file| split_file(file, if may_split { range_bytes } else { u64::MAX })) {
        let middle = offset + split.effective_size() / 2;
        offset += split.effective_size();
        groups[(middle / range_bytes).min(ranges - 1) as usize].push(split);
    }
    let groups = groups.into_iter().filter(|files| !files.is_empty()).map(FileGroup::new).collect();
    Ok(Some(DataSourceExec::from_data_source(FileScanConfigBuilder::from(config.clone()).with_file_groups(groups).build())))
}

fn split_file(file: &PartitionedFile, range_bytes: u64) -> Vec<PartitionedFile> {
    let (start, end) = file.range();
    let splits = file.extension::<FileParts>().map_or(1, |parts| parts.0).min((end - start).div_ceil(range_bytes));
    if splits <= 1 {
        return vec![file.clone()];
    }
    let bound = |index: u64| (start + (end - start) * index / splits) as i64;
    (0..splits).map(|index| file.clone().with_range(bound(index), bound(index + 1))).collect()
}

fn divide_listing(node: &PlanRef, files: &ReadFilesExec, max_ranges: usize, batch_rows: usize) -> Result<Option<PlanRef>> {
    let source = node.children()[0].downcast_ref::<DataSourceExec>();
    let Some(source) = source.and_then(|source| source.data_source().downcast_ref::<MemorySourceConfig>()) else {
        return Ok(None);
    };
    let listing = concat_batches(&source.original_schema(), source.partitions().iter().flatten())?;
    let batches = listing.num_rows().div_ceil(batch_rows).max(1);
    let ranges = batches.min(max_ranges);
    let bound = |range: usize| (batches * range / ranges * batch_rows).min(listing.num_rows());
    let split_range = |range: usize| {
        let rows = listing.slice(bound(range), bound(range + 1) - bound(range));
        if files.spec().content_bytes > 0 { split_listing(&rows) } else { vec![rows] }
    };
    let partitions: Vec<_> = (0..ranges).map(split_range).collect();
    let input = MemorySourceConfig::try_new_exec(&partitions, listing.schema(), None)?;
    with_inputs(Arc::clone(node), vec![input]).map(Some)
}

/// Returns the number of rows of a scan's table, if it is known.
pub(crate) fn count_rows(node: &PlanRef) -> Option<usize> {
    match node.downcast_ref::<ReadFilesExec>() {
        Some(files) => Some(files.spec().files),
        None => file_scan_config(node.as_ref())?.statistics().num_rows.get_value().copied(),
    }
}

/// Returns the size of all files that a plan reads.
pub(crate) fn count_file_bytes(plan: &PlanRef) -> Result<u64> {
    let mut bytes = 0;
    plan.apply(|node| {
        bytes += node.downcast_ref::<ReadFilesExec>().map_or(0, |files| files.spec().content_bytes as u64);
        bytes += file_scan_config(node.as_ref()).map_or(0, count_scan_bytes);
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(bytes)
}

fn count_scan_bytes(config: &FileScanConfig) -> u64 {
    config.file_groups.iter().flat_map(FileGroup::iter).map(PartitionedFile::effective_size).sum()
}

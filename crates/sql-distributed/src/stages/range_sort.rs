//! Range partitioning of global sorts: a final ORDER BY, and [ranking functions](super::ranking) over all rows.
//!
//! The input is written once, so that it is not computed twice. Three stages follow:
//!
//! 1. The sort keys are sampled.
//! 2. Each task derives the same bounds from the sample, and shuffles its rows by range.
//! 3. Each task sorts one range. Its ranks follow from the measured numbers of rows in the ranges.
//!
//! Rows with equal keys fall into one range, so the bounds never affect the result.

use std::sync::Arc;

use ballista_core::execution_plans::ShuffleReaderExec;
use datafusion::common::Result;
use datafusion::physical_expr::{LexOrdering, PhysicalExprRef, PhysicalSortExpr};
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::Partitioning;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use sheaf_sql_operators::scan::scan_order::is_in_scan_order;

use super::adaptive::{find_reader, measure, regroup};
use super::graph::{StageGraph, StageOutput};
use super::operators::{PlanRef, column, project, replace_below_row_wise, replace_first, skip_row_wise};
use super::ranking::{is_global_ranking, list_window_calls, rank_within_ranges};
use crate::planning::size_estimate::estimate_rows;
use crate::summary::{ApplySummaryExec, KeyOrder, KeySummary, SummarizeExec, SummaryUse};

/// The smallest input that is divided into ranges, in rows.
const MIN_ROWS: usize = 100_000;
/// The most sort keys that bounds have. Tie-breaking can make every column a key.
const MAX_KEYS: usize = 4;
/// The number of sampled rows per range, which makes the ranges equal within about a tenth.
const SAMPLES_PER_RANGE: usize = 256;
/// The largest sample in bytes, if the keys are as wide as the rows.
const MAX_SAMPLE_BYTES: usize = 8 << 20;

/// A merge of all rows, above which a stage has only a ranking window and row-wise operators.
pub(super) struct GlobalSort {
    plan: PlanRef,
    /// The rows to merge, without their sort.
    pub(super) input: PlanRef,
    order: LexOrdering,
    /// The leading keys of the order, which decide a row's range.
    keys: Vec<PhysicalSortExpr>,
    has_window: bool,
}

impl GlobalSort {
    pub(super) fn find(plan: &PlanRef) -> Result<Option<Self>> {
        let top = skip_row_wise(plan);
        let functions = list_window_calls(top).unwrap_or_default();
        let has_window = !functions.is_empty();
        let merged = if has_window { top.children()[0] } else { top };
        let Some(merge) = merged.downcast_ref::<SortPreservingMergeExec>() else { return Ok(None) };
        let sort = skip_row_wise(merge.input());
        // A sort by row position costs nothing directly above its scan.
        let sorts_all_rows = sort.downcast_ref::<SortExec>().is_some_and(|sort| !is_in_scan_order(sort))
            && sort.fetch().is_none()
            && merged.fetch().is_none();
        if !sorts_all_rows || !functions.iter().all(is_global_ranking) || estimate_rows(sort)? < MIN_ROWS {
            return Ok(None);
        }

        let mut keys = Vec::new();
        for key in merge.expr().iter().take(MAX_KEYS) {
            let separates_peers = functions.iter().any(|function| !function.order_by().contains(key));
            if separates_peers || is_volatile(&key.expr) || key.expr.data_type(&merged.schema())?.is_nested() {
                break;
            }
            keys.push(key.clone());
        }
        let input = replace_first::<SortExec>(merge.input(), &|sort| Ok(Arc::clone(sort.input())))?;
        let found = Self { plan: Arc::clone(plan), input, order: merge.expr().clone(), keys, has_window };
        Ok(Some(found).filter(|found| !found.keys.is_empty()))
    }

    /// Adds the three stages that follow the stage `unsorted`, and returns the last one.
    pub(super) fn add_to(self, graph: &mut StageGraph, unsorted: usize, ranges: usize, output: StageOutput) -> Result<usize> {
        let columns = self.input.schema().fields().len();
        let keys: Vec<PhysicalExprRef> = self.keys.iter().map(|key| Arc::clone(&key.expr)).collect();
        let step = estimate_rows(&self.input)? / (ranges * SAMPLES_PER_RANGE);
        let sample = SummarizeExec::new(project(graph.read(unsorted), 0, &keys)?, KeySummary::Sample { step });
        let sample = graph.add(Arc::new(sample), StageOutput::Gathered)?;
        graph.stages[sample].adapt(move |plan| size_sample(&plan, ranges));

        let order =
            self.keys.iter().map(|key| KeyOrder { descending: key.options.descending, nulls_first: key.options.nulls_first });
        let usage = SummaryUse::Ranges { order: order.collect(), ranges };
        let keyed = project(graph.read(unsorted), columns, &keys)?;
        let labeled: PlanRef = Arc::new(ApplySummaryExec::new(graph.broadcast(sample), keyed, usage));
        let by_range = Partitioning::Hash(vec![column(&labeled, columns)], ranges);
        let shuffled = graph.add(labeled, StageOutput::Shuffled(by_range))?;
        graph.stages[shuffled].adapt(gather_small_input);

        // The merge stays until the sizes of the ranges are known.
        let sorted = sort_partitions(project(graph.read(shuffled), columns, &[])?, self.order.clone());
        let merge: PlanRef = Arc::new(SortPreservingMergeExec::new(self.order.clone(), sorted));
        let last = graph.add(replace_first::<SortPreservingMergeExec>(&self.plan, &|_| Ok(Arc::clone(&merge)))?, output)?;
        let Self { order, has_window, .. } = self;
        graph.stages[last].adapt(move |plan| {
            let plan = match has_window {
                true => replace_below_row_wise(&plan, rank_within_ranges(skip_row_wise(&plan), &order)?)?,
                false => replace_first::<SortPreservingMergeExec>(&plan, &|merge| Ok(Arc::clone(merge.input())))?,
            };
            gather_small_input(plan)
        });
        Ok(last)
    }
}

fn sort_partitions(input: PlanRef, order: LexOrdering) -> PlanRef {
    Arc::new(SortExec::new(order, input).with_preserve_partitioning(true))
}

/// Sets the sampling rate from the measured input. A small one gets no sample, and therefore one range.
fn size_sample(plan: &PlanRef, ranges: usize) -> Result<PlanRef> {
    let size = measure(find_reader(plan)?.partition.iter().flatten())?;
    if size.rows < MIN_ROWS {
        return Ok(Arc::new(EmptyExec::new(plan.schema())));
    }
    let step = (size.rows / (ranges * SAMPLES_PER_RANGE)).max(size.bytes.div_ceil(MAX_SAMPLE_BYTES));
    Ok(Arc::new(SummarizeExec::new(Arc::clone(plan.children()[0]), KeySummary::Sample { step })))
}

/// Gives a stage one task if its input is small, as that of a sorted GROUP BY often is despite its estimate.
fn gather_small_input(plan: PlanRef) -> Result<PlanRef> {
    if measure(find_reader(&plan)?.partition.iter().flatten())?.rows >= MIN_ROWS {
        return Ok(plan);
    }
    replace_first::<ShuffleReaderExec>(&plan, &|reader| regroup(reader, vec![reader.partition.concat()]))
}

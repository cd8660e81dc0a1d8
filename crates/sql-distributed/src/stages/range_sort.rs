//! Range partitioning: divides work that one task would do among tasks that each sort one range of the rows.
//!
//! It serves a final ORDER BY, [windows](super::range_windows) over all rows or with a hot key, and a
//! [quantile](super::quantiles) of all rows. The input is written once, so that it is not computed twice. Three stages
//! follow:
//!
//! 1. The rows are sampled, if their measured size calls for ranges.
//! 2. Each task derives the same bounds from the sample, and shuffles its rows by range.
//! 3. Each task sorts one range.
//!
//! Without a sample, the first two stages are skipped, and the last one reads the input as planned. Rows with equal keys
//! fall into one range, so the bounds never affect the result.

use std::sync::Arc;

use ballista_core::execution_plans::ShuffleReaderExec;
use datafusion::common::Result;
use datafusion::physical_expr::{LexOrdering, PhysicalExprRef, PhysicalSortExpr};
use datafusion::physical_expr_common::physical_expr::is_volatile;
use datafusion::physical_plan::Partitioning;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use sheaf_sql_core::plan_rewriting::with_inputs;
use sheaf_sql_operators::scan::scan_order::is_in_scan_order;
use sheaf_sql_operators::shuffle::key_summaries::MIN_QUANTILE_PARTITIONS;
use sheaf_sql_operators::window::ranges::{RangeWindow, WindowContextExec};

use super::adaptive::{find_reader, measure, regroup};
use super::graph::{StageGraph, StageOutput};
use super::operators::{
    PlanRef, column, count_partitions, project, replace_below_divisible, replace_first, skip_divisible, skip_row_wise,
    sort_partitions,
};
use super::quantiles::GlobalQuantile;
use super::range_windows::{WindowStack, compute_in_ranges};
use super::{skew, small_steps};
use crate::planning::size_estimate::estimate_rows;
use crate::shuffle::block_sizes::BlockSizes;
use crate::summary::{ApplySummaryExec, KeyOrder, KeySummary, SummarizeExec, SummaryUse};

/// The smallest input or hot partition that is divided into ranges, in rows.
const MIN_ROWS: usize = 100_000;
/// The same for a quantile, which one task selects without a sort.
const MIN_QUANTILE_ROWS: usize = 1_000_000;
/// A partition of a window is hot if it has more than this many times the average rows.
const HOT_FACTOR: usize = 2;
/// The most `ORDER BY` keys that bounds have. Tie-breaking can make every column a key.
const MAX_KEYS: usize = 4;
/// The number of sampled rows per range, which makes the ranges equal within about a tenth.
const SAMPLES_PER_RANGE: usize = 256;
/// The largest sample in bytes, if the keys are as wide as the rows.
const MAX_SAMPLE_BYTES: usize = 8 << 20;

/// The work that the last stage does with the ranges.
#[derive(Clone)]
enum RangeWork {
    Sort,
    /// The calls, and the columns that are selected from their output.
    Window(Box<RangeWindow>, Vec<(PhysicalExprRef, String)>),
    Quantile(GlobalQuantile),
}

/// A stage whose work can be done in ranges.
pub(super) struct RangeSort {
    /// The operators that stay above the work.
    plan: PlanRef,
    /// The rows, without their sort.
    pub(super) input: PlanRef,
    /// The way in which they are written. It is a shuffle only for a window with `PARTITION BY`.
    pub(super) input_output: StageOutput,
    order: LexOrdering,
    /// The leading keys of the order, which decide a row's range.
    keys: LexOrdering,
    work: RangeWork,
}

impl RangeSort {
    /// `ranges` is the number of partitions of the query.
    pub(super) fn find(plan: &PlanRef, ranges: usize) -> Result<Option<Self>> {
        let top = skip_divisible(plan);
        let found = match GlobalQuantile::find(top)? {
            Some((quantile, input)) if ranges >= MIN_QUANTILE_PARTITIONS => Some(Self {
                plan: Arc::clone(plan),
                input,
                input_output: StageOutput::Unsorted,
                order: quantile.order(),
                keys: quantile.order(),
                work: RangeWork::Quantile(quantile),
            }),
            _ => Self::find_sort(plan, top, ranges)?,
        };
        let Some(found) = found else { return Ok(None) };
        Ok((estimate_rows(&found.input)? >= found.work.min_rows()).then_some(found))
    }

    fn find_sort(plan: &PlanRef, top: &PlanRef, ranges: usize) -> Result<Option<Self>> {
        let windows = WindowStack::find(top)?;
        let sorted = windows.input;
        let (order, input, input_output) = if let Some(merge) = sorted.downcast_ref::<SortPreservingMergeExec>() {
            let sort = skip_row_wise(merge.input()).downcast_ref::<SortExec>();
            // A sort by row position costs nothing directly above its scan.
            if ranges < 2 || sort.is_none_or(|sort| sort.fetch().is_some() || is_in_scan_order(sort)) {
                return Ok(None);
            }
            let input = replace_first::<SortExec>(merge.input(), &|sort| Ok(Arc::clone(sort.input())))?;
            (merge.expr(), input, StageOutput::Unsorted)
        } else if let Some(sort) = sorted.downcast_ref::<SortExec>().filter(|_| !windows.calls.is_empty() && ranges > HOT_FACTOR)
            && let Some(shuffle) = sort.input().downcast_ref::<RepartitionExec>()
            && let partitioning @ Partitioning::Hash(..) = shuffle.partitioning()
        {
            (sort.expr(), Arc::clone(shuffle.input()), StageOutput::Shuffled(partitioning.clone()))
        } else {
            return Ok(None);
        };

        let partition_keys = order.iter().take_while(|key| windows.partitions_by(key)).count();
        let mut keys: Vec<PhysicalSortExpr> = Vec::new();
        for key in order.iter().take(partition_keys + MAX_KEYS) {
            let separates_peers = keys.len() >= partition_keys && !windows.orders_by(key);
            if separates_peers || is_volatile(&key.expr) || key.expr.data_type(&sorted.schema())?.is_nested() {
                break;
            }
            keys.push(key.clone());
        }
        let Some(keys) = LexOrdering::new(keys).filter(|keys| keys.len() > partition_keys && sorted.fetch().is_none()) else {
            return Ok(None);
        };
        let work = match windows.calls.is_empty() {
            true => Some(RangeWork::Sort),
            false => {
                windows.plan_ranges(keys.clone())?.map(|window| RangeWork::Window(Box::new(window), windows.outputs.clone()))
            }
        };
        Ok(work.map(|work| Self { plan: Arc::clone(plan), input, input_output, order: order.clone(), keys, work }))
    }

    /// Adds the three stages that follow the stage `first`, and returns the last one.
    pub(super) fn add_to(self, graph: &mut StageGraph, first: usize, ranges: usize, output: StageOutput) -> Result<usize> {
        let shuffled = self.add_shuffle(graph, first, ranges)?;
        let mut alternatives = vec![graph.read(shuffled)];
        let is_keyed = self.input_output != StageOutput::Unsorted;
        if !is_keyed && small_steps::is_simple(&graph.stages[first].plan)? {
            // The last stage does the work of the first one too, if that turns out to be small.
            alternatives.push(Arc::clone(&graph.stages[first].plan));
            graph.stages[first].adapt(|plan, _| Ok(if small_steps::is_small(&plan)? { skip_stage(&plan) } else { plan }));
        }

        let last = graph.add(self.plan_without_ranges(graph.read(first))?, output)?;
        let stage = &mut graph.stages[last];
        stage.max_partitions = stage.max_partitions.max(ranges);
        stage.alternatives = alternatives;
        stage.adapt(move |plan, alternatives| {
            let shuffled = find_reader(&alternatives[0])?;
            match alternatives.get(1) {
                Some(rows) if small_steps::is_small(rows)? => self.plan_without_ranges(small_steps::gather(rows)?),
                _ if measure(shuffled.partition.iter().flatten())?.rows > 0 => self.plan_ranges(find_reader(&plan)?, shuffled),
                _ if is_keyed => Ok(plan),
                _ => small_steps::gather(&plan),
            }
        });
        Ok(last)
    }

    /// Adds the stages that sample the rows and shuffle them by range, and returns the second one.
    fn add_shuffle(&self, graph: &mut StageGraph, first: usize, ranges: usize) -> Result<usize> {
        let rows = graph.read(first);
        let keys: Vec<PhysicalExprRef> = self.keys.iter().map(|key| Arc::clone(&key.expr)).collect();
        let window = self.work.find_window_with_context();
        let sampled = if window.is_some() { Arc::clone(&rows) } else { project(Arc::clone(&rows), 0, &keys)? };
        let step = estimate_rows(&self.input)? / (ranges * SAMPLES_PER_RANGE);
        let sample = graph.add(Arc::new(SummarizeExec::new(sampled, KeySummary::Sample { step })), StageOutput::Gathered)?;

        let is_keyed = self.input_output != StageOutput::Unsorted;
        let (work, sizes) = (self.work.clone(), Arc::clone(&graph.sizes));
        graph.stages[sample].max_partitions = skew::MAX_GROWTH * count_partitions(&rows);
        graph.stages[sample].adapt(move |plan, _| {
            let reader = find_reader(&plan)?;
            if !work.needs_ranges(reader, is_keyed, ranges)? {
                return Ok(skip_stage(&plan));
            }
            let size = measure(reader.partition.iter().flatten())?;
            let step = (size.rows / (ranges * SAMPLES_PER_RANGE)).max(size.bytes.div_ceil(MAX_SAMPLE_BYTES));
            Ok(Arc::new(SummarizeExec::new(spread(plan.children()[0], &sizes)?, KeySummary::Sample { step })))
        });

        let labeled: PlanRef = if let Some(window) = window {
            let sorted = sort_partitions(rows, self.order.clone());
            Arc::new(WindowContextExec::new(graph.broadcast(sample), sorted, window.clone(), ranges))
        } else {
            let order =
                self.keys.iter().map(|key| KeyOrder { descending: key.options.descending, nulls_first: key.options.nulls_first });
            let keyed = project(rows, self.input.schema().fields().len(), &keys)?;
            Arc::new(ApplySummaryExec::new(graph.broadcast(sample), keyed, SummaryUse::Ranges { order: order.collect(), ranges }))
        };
        let by_range = Partitioning::Hash(vec![column(&labeled, labeled.schema().fields().len() - 1)], ranges);
        let shuffled = graph.add(labeled, StageOutput::Shuffled(by_range))?;
        let sizes = Arc::clone(&graph.sizes);
        graph.stages[shuffled].adapt(move |plan, _| {
            match measure(find_reader(plan.children()[0])?.partition.iter().flatten())?.rows {
                0 => Ok(skip_stage(&plan)),
                _ => spread(&plan, &sizes),
            }
        });
        Ok(shuffled)
    }

    /// Returns the plan of the last stage over the rows of the first.
    fn plan_without_ranges(&self, rows: PlanRef) -> Result<PlanRef> {
        if let RangeWork::Quantile(quantile) = &self.work {
            return replace_below_divisible(&self.plan, quantile.aggregate_all(rows)?);
        }
        let sorted = sort_partitions(rows, self.order.clone());
        match self.input_output {
            StageOutput::Unsorted => replace_first(&self.plan, &|merge: &SortPreservingMergeExec| {
                with_inputs(Arc::new(merge.clone()), vec![Arc::clone(&sorted)])
            }),
            _ => replace_first::<SortExec>(&self.plan, &|_| Ok(Arc::clone(&sorted))),
        }
    }

    /// Returns the plan of the last stage over the ranges.
    fn plan_ranges(&self, first: &ShuffleReaderExec, ranges: &ShuffleReaderExec) -> Result<PlanRef> {
        let work = match &self.work {
            RangeWork::Sort => {
                let rows = project(regroup(ranges, ranges.partition.clone())?, self.input.schema().fields().len(), &[])?;
                sort_partitions(rows, self.order.clone())
            }
            RangeWork::Window(window, outputs) => {
                let rows = compute_in_ranges(window, ranges, &self.order, measure(first.partition.iter().flatten())?.rows)?;
                Arc::new(ProjectionExec::try_new(outputs.clone(), rows)?)
            }
            RangeWork::Quantile(quantile) => quantile.select_from_ranges(ranges)?,
        };
        replace_below_divisible(&self.plan, work)
    }
}

impl RangeWork {
    fn min_rows(&self) -> usize {
        if matches!(self, Self::Quantile(_)) { MIN_QUANTILE_ROWS } else { MIN_ROWS }
    }

    fn find_window_with_context(&self) -> Option<&RangeWindow> {
        match self {
            Self::Window(window, _) if !window.is_global_ranking() => Some(window),
            _ => None,
        }
    }

    /// Returns whether the largest task would be worth dividing, given the output of the first stage.
    fn needs_ranges(&self, input: &ShuffleReaderExec, is_keyed: bool, ranges: usize) -> Result<bool> {
        let rows = input.partition.iter().map(|blocks| Ok(measure(blocks)?.rows)).collect::<Result<Vec<_>>>()?;
        let total: usize = rows.iter().sum();
        let largest = if is_keyed { rows.iter().copied().max().unwrap_or(0) } else { total };
        let copied_rows = rows.len() * ranges * self.find_window_with_context().map_or(0, RangeWindow::count_context_rows);
        Ok(largest >= self.min_rows().max(copied_rows) && (!is_keyed || largest > HOT_FACTOR * total / rows.len()))
    }
}

/// Returns a plan without rows, which [needs no task](crate::scheduler::skipped_stages).
fn skip_stage(plan: &PlanRef) -> PlanRef {
    Arc::new(EmptyExec::new(plan.schema()))
}

/// Divides the hot partitions of a plan's reader among several tasks.
fn spread(plan: &PlanRef, sizes: &BlockSizes) -> Result<PlanRef> {
    replace_first::<ShuffleReaderExec>(plan, &|reader| {
        let task_rows = measure(reader.partition.iter().flatten())?.rows.div_ceil(reader.partition.len());
        regroup(reader, skew::divide_hot_partitions(reader, task_rows, sizes)?.0)
    })
}

//! The scheduler has the last word on a join whose built side every task was to have whole: unless it can tell that this side is small,
//! it exchanges both sides, and plans nothing above anew. A sort that counted on one partition then reads the first of several. So a plan
//! that counts on what the scheduler would take away is made again with joins that sort, which it leaves alone.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::joins::{CrossJoinExec, HashJoinExec, NestedLoopJoinExec, PartitionMode};
use datafusion::physical_plan::limit::GlobalLimitExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::statistics::StatisticsContext;
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties, Partitioning, StatisticsArgs};
use sheaf_dataflow::physical::{QuerySettings, Rules, WholeExec};

use super::joins::probe_decides;

type Plan = Arc<dyn ExecutionPlan>;

/// Most bytes that the scheduler takes a value to have.
const VALUE_BYTES: usize = 32;

/// All rules, and all once more if need be.
#[derive(Debug)]
pub(super) struct Settled(pub(super) Rules);

impl PhysicalOptimizerRule for Settled {
    fn optimize(&self, plan: Plan, config: &ConfigOptions) -> Result<Plan> {
        let with = |config: &ConfigOptions| self.0.iter().try_fold(Arc::clone(&plan), |plan, rule| rule.optimize(plan, config));
        let planned = apart(limited(with(config)?, false)?)?;
        if !loses_order(&planned, true) && !planned.exists(|node| Ok(loses_places(node, config) || loses_constants(node)?))? {
            return Ok(planned);
        }
        let mut sorting = config.clone();
        if let Some(settings) = sorting.extensions.get_mut::<QuerySettings>() {
            settings.build_bytes = 0;
        }
        apart(limited(with(&sorting)?, false)?)
    }

    fn name(&self) -> &str {
        "settled"
    }

    fn schema_check(&self) -> bool {
        self.0.iter().all(|rule| rule.schema_check())
    }
}

/// States the limit and the order of each merge that keeps the first rows below an exchange. The scheduler plans such a stage `again`, and
/// takes away a merge whose order nobody asks for, with its limit.
fn limited(node: Plan, again: bool) -> Result<Plan> {
    let below = again || node.is::<RepartitionExec>() || node.is::<CoalescePartitionsExec>();
    let node = node.map_children(|input| limited(input, below).map(Transformed::yes))?.data;
    let merge = node.downcast_ref::<SortPreservingMergeExec>().filter(|_| again);
    let Some((order, rows)) = merge.map(|merge| merge.expr().clone()).zip(node.fetch()) else { return Ok(node) };
    Ok(Arc::new(GlobalLimitExec::new(Arc::new(WholeExec::new(node, Some(order))), 0, Some(rows))))
}

/// Gives a stage of its own to each branch of a union that joins without keys in one partition. The sides of such a join may change
/// places later, too, and every task of the union would then run the branch.
fn apart(plan: Plan) -> Result<Plan> {
    let branch = |branch: Plan| {
        let swaps = branch.output_partitioning().partition_count() == 1
            && branch.exists(|node| Ok(node.is::<NestedLoopJoinExec>() || node.is::<CrossJoinExec>()))?;
        Ok(if swaps { Transformed::yes(Arc::new(WholeExec::new(branch, None)) as Plan) } else { Transformed::no(branch) })
    };
    Ok(plan.transform_up(|node| if node.is::<UnionExec>() { node.map_children(branch) } else { Ok(Transformed::no(node)) })?.data)
}

fn collecting(node: &Plan) -> Option<&HashJoinExec> {
    node.downcast_ref::<HashJoinExec>().filter(|join| *join.partition_mode() == PartitionMode::CollectLeft && !join.null_aware)
}

/// Whether an order that is `needed`, here or below, comes through a hash join: its sides may change places once their sizes are known.
fn loses_order(node: &Plan, needed: bool) -> bool {
    let passes = needed && node.output_ordering().is_some() && !node.is::<SortExec>();
    let mut inputs = node.children().into_iter().zip(node.required_input_ordering());
    (passes && node.is::<HashJoinExec>()) || inputs.any(|(input, order)| loses_order(input, passes || order.is_some()))
}

/// Whether it is a join that may be exchanged after all, and whose rows are said to lie in certain partitions.
fn loses_places(node: &Plan, config: &ConfigOptions) -> bool {
    let Some(join) = collecting(node) else { return false };
    let parts = node.output_partitioning();
    let is_placed =
        config.execution.target_partitions > 1 && (parts.partition_count() == 1 || matches!(parts, Partitioning::Hash(..)));
    let is_small = || bytes(join.left()).is_some_and(|bytes| bytes < config.optimizer.hash_join_single_partition_threshold);
    is_placed && !(probe_decides(join) && is_small())
}

/// Whether it is a window that may lack a sort for what is constant in such a join: no stage knows that of rows from another.
fn loses_constants(node: &Plan) -> Result<bool> {
    let has_constants = |node: &Plan| !node.equivalence_properties().constants().is_empty();
    let is_window = node.is::<WindowAggExec>() || node.is::<BoundedWindowAggExec>();
    Ok(is_window && node.exists(|below| Ok(collecting(below).is_some() && has_constants(below)))?)
}

/// No less than the scheduler's guess of a side's bytes; `None` where it has none.
fn bytes(side: &Plan) -> Option<usize> {
    let known = StatisticsContext::new().compute(side.as_ref(), &StatisticsArgs::new()).ok()?;
    let [bytes, rows] = [&known.total_byte_size, &known.num_rows].map(|n| n.get_value().copied().filter(|n| *n > 0));
    bytes.or(rows.map(|rows| rows.saturating_mul(VALUE_BYTES * side.schema().fields().len().max(1))))
}

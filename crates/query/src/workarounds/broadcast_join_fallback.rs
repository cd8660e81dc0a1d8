//! Falls back to sort-merge joins when Ballista could invalidate a broadcast join.
//!
//! Ballista 55 converts a broadcast join to a shuffle join unless it knows that the build side is small. It does not
//! replan the operators above the join. A sort that expects one input partition then reads only the first of several
//! and loses rows.
//!
//! This rule detects such plans and replans them with sort-merge joins, which Ballista does not rewrite.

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
use sheaf_sql::physical::{PhysicalRules, QuerySettings, RequireSinglePartitionExec};

use datafusion::common::JoinType;

type PlanRef = Arc<dyn ExecutionPlan>;

/// The largest size in bytes that Ballista's scheduler assumes for one value.
const MAX_VALUE_BYTES: usize = 32;

/// Runs all wrapped rules, and runs them again without hash joins if Ballista could invalidate the result.
#[derive(Debug)]
pub(crate) struct BroadcastJoinFallback(pub(crate) PhysicalRules);

impl PhysicalOptimizerRule for BroadcastJoinFallback {
    fn optimize(&self, plan: PlanRef, config: &ConfigOptions) -> Result<PlanRef> {
        let run_rules =
            |config: &ConfigOptions| self.0.iter().try_fold(Arc::clone(&plan), |plan, rule| rule.optimize(plan, config));
        let optimized = isolate_union_branches(protect_merge_limits(run_rules(config)?, /* is_below_shuffle */ false)?)?;
        // Keep this plan unless it relies on properties that Ballista may invalidate.
        if !may_lose_ordering(&optimized, /* is_order_required */ true)
            && !optimized.exists(|node| Ok(may_lose_partitioning(node, config) || may_lose_constants(node)?))?
        {
            return Ok(optimized);
        }
        // A build-side limit of zero turns hash joins into sort-merge joins.
        let mut fallback_config = config.clone();
        if let Some(settings) = fallback_config.extensions.get_mut::<QuerySettings>() {
            settings.build_bytes = 0;
        }
        isolate_union_branches(protect_merge_limits(run_rules(&fallback_config)?, /* is_below_shuffle */ false)?)
    }

    fn name(&self) -> &str {
        "broadcast_join_fallback"
    }

    fn schema_check(&self) -> bool {
        self.0.iter().all(|rule| rule.schema_check())
    }
}

/// Makes the limit and order of each top-k merge below a shuffle explicit.
///
/// Ballista's scheduler re-optimizes such a stage. It removes a merge whose order no operator requires, and the merge's
/// limit with it.
fn protect_merge_limits(node: PlanRef, is_below_shuffle: bool) -> Result<PlanRef> {
    let inputs_are_below_shuffle = is_below_shuffle || node.is::<RepartitionExec>() || node.is::<CoalescePartitionsExec>();
    let node = node.map_children(|input| protect_merge_limits(input, inputs_are_below_shuffle).map(Transformed::yes))?.data;
    let merge = node.downcast_ref::<SortPreservingMergeExec>().filter(|_| is_below_shuffle);
    let Some((ordering, limit)) = merge.map(|merge| merge.expr().clone()).zip(node.fetch()) else { return Ok(node) };
    Ok(Arc::new(GlobalLimitExec::new(Arc::new(RequireSinglePartitionExec::new(node, Some(ordering))), 0, Some(limit))))
}

/// Puts a union branch in its own stage if it has one partition and contains a cross join or nested loop join.
///
/// Ballista may later swap the sides of such a join, after which every task of the union would run the branch.
fn isolate_union_branches(plan: PlanRef) -> Result<PlanRef> {
    let isolate = |branch: PlanRef| {
        let may_swap = branch.output_partitioning().partition_count() == 1
            && branch.exists(|node| Ok(node.is::<NestedLoopJoinExec>() || node.is::<CrossJoinExec>()))?;
        Ok(if may_swap {
            Transformed::yes(Arc::new(RequireSinglePartitionExec::new(branch, None)) as PlanRef)
        } else {
            Transformed::no(branch)
        })
    };
    Ok(plan
        .transform_up(|node| if node.is::<UnionExec>() { node.map_children(isolate) } else { Ok(Transformed::no(node)) })?
        .data)
}

/// Returns the join if it broadcasts its build side and is not null-aware.
fn as_broadcast_join(node: &PlanRef) -> Option<&HashJoinExec> {
    node.downcast_ref::<HashJoinExec>().filter(|join| *join.partition_mode() == PartitionMode::CollectLeft && !join.null_aware)
}

/// Returns whether a required ordering passes through a hash join, whose sides Ballista may swap once their sizes are
/// known.
///
/// `is_order_required` is whether the parent relies on this node's output order.
fn may_lose_ordering(node: &PlanRef, is_order_required: bool) -> bool {
    let propagates_order = is_order_required && node.output_ordering().is_some() && !node.is::<SortExec>();
    let mut inputs = node.children().into_iter().zip(node.required_input_ordering());
    (propagates_order && node.is::<HashJoinExec>())
        || inputs.any(|(input, order)| may_lose_ordering(input, propagates_order || order.is_some()))
}

/// Returns whether `node` is a broadcast join that Ballista may convert to a shuffle join, although it advertises a
/// specific output partitioning.
fn may_lose_partitioning(node: &PlanRef, config: &ConfigOptions) -> bool {
    let Some(join) = as_broadcast_join(node) else { return false };
    let partitioning = node.output_partitioning();
    let has_known_partitioning = config.execution.target_partitions > 1
        && (partitioning.partition_count() == 1 || matches!(partitioning, Partitioning::Hash(..)));
    let is_small = || {
        scheduler_size_estimate(join.left()).is_some_and(|bytes| bytes < config.optimizer.hash_join_single_partition_threshold)
    };
    has_known_partitioning && !(is_probe_driven(join) && is_small())
}

/// Returns whether `node` is a window above a broadcast join with constant columns.
///
/// The planner may have omitted the window's sort on those columns, but a stage does not know that columns from another
/// stage are constant.
fn may_lose_constants(node: &PlanRef) -> Result<bool> {
    let has_constants = |node: &PlanRef| !node.equivalence_properties().constants().is_empty();
    let is_window = node.is::<WindowAggExec>() || node.is::<BoundedWindowAggExec>();
    Ok(is_window && node.exists(|descendant| Ok(as_broadcast_join(descendant).is_some() && has_constants(descendant)))?)
}

/// Returns an upper bound on the Ballista scheduler's size estimate for a join side, or `None` if it has no estimate.
fn scheduler_size_estimate(side: &PlanRef) -> Option<usize> {
    let statistics = StatisticsContext::new().compute(side.as_ref(), &StatisticsArgs::new()).ok()?;
    let [bytes, rows] = [&statistics.total_byte_size, &statistics.num_rows].map(|n| n.get_value().copied().filter(|n| *n > 0));
    bytes.or(rows.map(|rows| rows.saturating_mul(MAX_VALUE_BYTES * side.schema().fields().len().max(1))))
}

/// Returns whether the join's output can be computed per probe row, so that the build side can be broadcast.
///
/// This excludes join types that emit unmatched build rows, or emit a build row once for many matches.
pub(crate) fn is_probe_driven(join: &HashJoinExec) -> bool {
    matches!(
        join.join_type(),
        JoinType::Inner | JoinType::Right | JoinType::RightSemi | JoinType::RightAnti | JoinType::RightMark
    )
}

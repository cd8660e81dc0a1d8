//! Guards against stage replanning: the changes that Ballista's scheduler makes to a finished plan.
//!
//! Ballista 55 converts a broadcast join to a shuffle join unless it knows that the build side is small. It does not
//! replan the operators above the join. A sort that expects one input partition then reads only the first of several
//! and loses rows. It also removes merges and swaps the sides of joins without keys.
//!
//! Each guard changes the plan only around the affected operator. `join_barrier` protects the order of rows.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{JoinType, Result};
use datafusion::physical_expr::expressions::UnKnownColumn;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::joins::{CrossJoinExec, HashJoinExec, NestedLoopJoinExec, PartitionMode};
use datafusion::physical_plan::limit::GlobalLimitExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::sorts::sort_preserving_merge::SortPreservingMergeExec;
use datafusion::physical_plan::statistics::StatisticsContext;
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::{ExecutionPlan, ExecutionPlanProperties, Partitioning, StatisticsArgs};
use sheaf_sql::physical::{PhysicalRules, RequireSinglePartitionExec};
use sheaf_sql::traversal::TreeTraversal;

type PlanRef = Arc<dyn ExecutionPlan>;

/// Runs all wrapped rules, and adds the guards to their result.
#[derive(Debug)]
pub(crate) struct GuardStageReplanning(pub(crate) PhysicalRules);

impl PhysicalOptimizerRule for GuardStageReplanning {
    fn optimize(&self, plan: PlanRef, config: &ConfigOptions) -> Result<PlanRef> {
        let plan = self.0.iter().try_fold(plan, |plan, rule| rule.optimize(plan, config))?;
        let plan = isolate_union_branches(protect_merge_limits(plan, /* is_below_shuffle */ false)?)?;
        // This guard comes last and works upward, because every guard can change the size estimates above it.
        Ok(plan.transform_up(|node| restore_partitioning(node, config))?.data)
    }

    fn name(&self) -> &str {
        "guard_stage_replanning"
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

/// Adds a shuffle above a broadcast join that Ballista will convert to a shuffle join, so that its output still has the
/// partitioning that the operators above it were planned for.
fn restore_partitioning(node: PlanRef, config: &ConfigOptions) -> Result<Transformed<PlanRef>> {
    let threshold = config.optimizer.hash_join_single_partition_threshold;
    let is_converted = |join: &HashJoinExec| {
        !is_probe_driven(join) || scheduler_size_estimate(join.left()).is_none_or(|bytes| bytes >= threshold)
    };
    if config.execution.target_partitions == 1 || !as_broadcast_join(&node).is_some_and(is_converted) {
        return Ok(Transformed::no(node));
    }
    let partitioning = node.output_partitioning().clone();
    // No operator can rely on a key that the join does not output.
    let has_keys = matches!(&partitioning, Partitioning::Hash(keys, _) if keys.iter().all(|key| !key.is::<UnKnownColumn>()));
    let restored: PlanRef = if partitioning.partition_count() == 1 {
        Arc::new(RequireSinglePartitionExec::new(Arc::new(CoalescePartitionsExec::new(node)), None))
    } else if has_keys {
        Arc::new(RepartitionExec::try_new(node, partitioning)?)
    } else {
        return Ok(Transformed::no(node));
    };
    Ok(Transformed::yes(restored))
}

/// Returns an upper bound on the Ballista scheduler's size estimate for a join side, or `None` if it has no estimate.
pub(crate) fn scheduler_size_estimate(side: &PlanRef) -> Option<usize> {
    let statistics = StatisticsContext::new().compute(side.as_ref(), &StatisticsArgs::new()).ok()?;
    let [bytes, rows] = [&statistics.total_byte_size, &statistics.num_rows].map(|n| n.get_value().copied().filter(|n| *n > 0));
    // The scheduler assumes 32 bytes for most types other than numbers, including timestamps.
    let width = |data_type: &DataType| match data_type {
        DataType::Decimal128(_, _) => 16,
        DataType::Boolean | DataType::Int32 | DataType::Float32 | DataType::Date32 => 4,
        _ if data_type.is_integer() || *data_type == DataType::Float64 => 8,
        _ => 32_usize,
    };
    let row_bytes: usize = side.schema().fields().iter().map(|field| width(field.data_type())).sum();
    bytes.or(rows.map(|rows| rows.saturating_mul(row_bytes.max(8))))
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

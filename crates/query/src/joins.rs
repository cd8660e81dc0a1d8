//! Join strategy selection: broadcast hash join, partitioned hash join or sort-merge join.
//!
//! A hash join is several times cheaper than sorting, but DataFusion's cannot spill, so its build side must fit in a
//! task's memory. Joins whose build side is estimated to be larger become sort-merge joins. If an estimate is wrong and
//! the query runs out of memory, it is replanned, and hashes only the build sides that are certain to be small.

use std::sync::Arc;

use arrow::compute::SortOptions;
use arrow::datatypes::{Field, Schema};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DataFusionError, JoinSide, Result};
use datafusion::datasource::source::DataSourceExec;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::utils::{ColumnIndex, JoinFilter};
use datafusion::physical_plan::joins::{HashJoinExec, PartitionMode, SortMergeJoinExec};
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::statistics::StatisticsContext;
use datafusion::physical_plan::{ExecutionPlan, StatisticsArgs};
use sheaf_sql::physical::{
    self, ENSURE_REQUIREMENTS_RULE, PhysicalRules, QuerySettings, estimate_output_bytes, estimate_row_bytes,
    position_after_join_selection,
};
use sheaf_sql::scan::row_positions::RowPositionExec;
use sheaf_sql::traversal::TreeTraversal;

use super::semi_join_reduction::SemiJoinReduction;
use crate::small_broadcasts::MergeSmallBroadcasts;
use crate::workarounds::join_barrier::insert_join_barriers;
use crate::workarounds::reset_properties_after_shuffle::ResetPropertiesAfterShuffle;
use crate::workarounds::stage_replanning::{is_probe_driven, scheduler_size_estimate};

/// The most bytes that a hash table needs for each row, in addition to the row itself.
const HASH_ENTRY_BYTES: usize = 48;
/// The rows of the smallest batch. Every operator holds that many, so they count as small however long their strings are.
const SMALL_TABLE_ROWS: usize = 1024;

/// Returns the physical optimizer rules for a distributed query.
pub(super) fn distributed_rules() -> PhysicalRules {
    let wrap_distribution_rule =
        |rule: Arc<dyn PhysicalOptimizerRule + Send + Sync>| match rule.name() == ENSURE_REQUIREMENTS_RULE {
            true => Arc::new(ResetPropertiesAfterShuffle(rule)) as _,
            false => rule,
        };
    let mut rules: PhysicalRules = physical::rules().into_iter().map(wrap_distribution_rule).collect();
    rules.insert(position_after_join_selection(&rules), Arc::new(ChooseJoins));
    // Semi-join reduction runs just before join selection.
    rules.insert(position_after_join_selection(&rules).saturating_sub(1), Arc::new(SemiJoinReduction));
    rules.push(Arc::new(MergeSmallBroadcasts));
    rules
}

/// Partitions both sides of a hash join unless its build side can be broadcast, and converts it to a sort-merge join if
/// the build side would not fit in memory.
#[derive(Debug)]
struct ChooseJoins;

impl PhysicalOptimizerRule for ChooseJoins {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, config: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let max_build_bytes = config.extensions.get::<QuerySettings>().map_or(0, |settings| settings.build_bytes);
        let partitions = config.execution.target_partitions.max(1);
        let broadcast_threshold = config.optimizer.hash_join_single_partition_threshold;
        // The memory for all hash tables that do not rely on an estimate. One task may hold them at the same time.
        let mut small_table_budget = if config.optimizer.prefer_hash_join { 2 * broadcast_threshold } else { 0 };
        let transformed = plan.transform_up(|node| {
            let Some(join) = node.downcast_ref::<HashJoinExec>() else { return Ok(Transformed::no(node)) };
            // A null-aware join is only implemented as a hash join in a single task.
            if join.null_aware || join.contains_projection() {
                return Ok(Transformed::no(node));
            }
            // Switch from a broadcast (`CollectLeft`) to a partitioned join if the build side cannot be broadcast.
            let partitioned_join = (partitions > 1
                && *join.partition_mode() == PartitionMode::CollectLeft
                && !can_broadcast(join, broadcast_threshold)?)
            .then(|| join.builder().with_partition_mode(PartitionMode::Partitioned).build())
            .transpose()?;
            let join = partitioned_join.as_ref().unwrap_or(join);
            if !build_side_fits(join, partitions, max_build_bytes)? {
                // DataFusion keeps the written order of the sides if one of them has no statistics.
                let can_swap = max_build_bytes > 0 && join.join_type().supports_swap();
                if can_swap && max_hash_table_bytes(join.right())?.is_some_and(|bytes| bytes / partitions <= max_build_bytes) {
                    return Ok(Transformed::yes(join.swap_inputs(PartitionMode::Partitioned)?));
                }
                match max_hash_table_bytes(join.left())?.filter(|bytes| *bytes < small_table_budget) {
                    Some(bytes) => small_table_budget -= bytes,
                    None => return Ok(Transformed::yes(Arc::new(to_sort_merge_join(join)?) as Arc<dyn ExecutionPlan>)),
                }
            }
            Ok(match partitioned_join {
                Some(join) => Transformed::yes(Arc::new(join) as Arc<dyn ExecutionPlan>),
                None => Transformed::no(node),
            })
        });
        insert_join_barriers(transformed?.data.transform_up(fix_sort_merge_join_filter)?.data)
    }

    fn name(&self) -> &str {
        "choose_joins"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Returns whether the build side can be broadcast: the join type must allow it, and the side must be smaller than the
/// threshold.
///
/// Ballista's scheduler would partition any other join itself, but would also shuffle inputs that are already
/// partitioned correctly.
fn can_broadcast(join: &HashJoinExec, broadcast_threshold: usize) -> Result<bool> {
    // An estimate of 0 means that the size is unknown.
    Ok(is_probe_driven(join)
        && scheduler_size_estimate(join.left()).is_some_and(|bytes| bytes < broadcast_threshold)
        && (1..broadcast_threshold).contains(&broadcast_bytes(join.left().as_ref())?))
}

/// Returns the largest available size estimate of a build side in bytes, or 0 if there is none.
///
/// The estimates include the input of a projection. When Ballista's scheduler re-examines the plan, the projection may
/// have been merged into the filter below it, and it then uses the filter's estimate.
fn broadcast_bytes(side: &dyn ExecutionPlan) -> Result<usize> {
    let statistics = StatisticsContext::new().compute(side, &StatisticsArgs::new())?;
    let estimate_from_rows = statistics.num_rows.get_value().map_or(0, |rows| rows.saturating_mul(estimate_row_bytes(side)));
    let reported_bytes = statistics.total_byte_size.get_value().copied().unwrap_or(0);
    let input_bytes = match side.downcast_ref::<ProjectionExec>() {
        Some(projection) => broadcast_bytes(projection.input().as_ref())?,
        None => 0,
    };
    Ok(estimate_from_rows.max(reported_bytes).max(input_bytes))
}

/// Returns whether one task's share of the build side is estimated to fit in `limit` bytes.
fn build_side_fits(join: &HashJoinExec, partitions: usize, limit: usize) -> Result<bool> {
    let task_count = match join.partition_mode() {
        PartitionMode::CollectLeft => 1,
        PartitionMode::Partitioned | PartitionMode::Auto => partitions,
    };
    Ok(limit > 0 && estimate_output_bytes(join.left().as_ref())? / task_count <= limit)
}

/// Returns a bound on the size of a hash table of `side`, if it only filters and projects a table whose size is known.
fn max_hash_table_bytes(side: &Arc<dyn ExecutionPlan>) -> Result<Option<usize>> {
    let mut scan = side;
    while scan.is::<FilterExec>() || scan.is::<ProjectionExec>() || scan.is::<RowPositionExec>() {
        scan = scan.children()[0];
    }
    if !scan.is::<DataSourceExec>() {
        return Ok(None);
    }
    let rows = StatisticsContext::new().compute(scan.as_ref(), &StatisticsArgs::new())?.num_rows.get_value().copied();
    let has_fixed_width = side.schema().fields().iter().all(|field| field.data_type().is_primitive());
    let row_bytes = estimate_row_bytes(side.as_ref()) + HASH_ENTRY_BYTES;
    Ok(rows.filter(|rows| has_fixed_width || *rows <= SMALL_TABLE_ROWS).map(|rows| rows.saturating_mul(row_bytes)))
}

fn to_sort_merge_join(join: &HashJoinExec) -> Result<SortMergeJoinExec> {
    SortMergeJoinExec::try_new(
        Arc::clone(join.left()),
        Arc::clone(join.right()),
        join.on().to_vec(),
        join.filter().map(reorder_filter_columns).transpose()?,
        *join.join_type(),
        vec![SortOptions::default(); join.on().len()],
        join.null_equality(),
    )
}

/// Rewrites the filter of a sort-merge join to work around two problems in DataFusion 55.
///
/// A filter that references no column, such as the remainder of `ON l.k = r.k AND l.x < NULL`, is treated as true, so
/// it is given a column. The filter's columns are also made nullable, because it is evaluated on unmatched rows too.
fn fix_sort_merge_join_filter(node: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let Some(join) = node.downcast_ref::<SortMergeJoinExec>() else { return Ok(Transformed::no(node)) };
    let Some(filter) = join.filter() else { return Ok(Transformed::no(node)) };
    let (indices, columns) = match filter.column_indices() {
        [] => (vec![ColumnIndex { index: 0, side: JoinSide::Left }], Arc::new(join.left().schema().project(&[0])?)),
        indices => (indices.to_vec(), Arc::clone(filter.schema())),
    };
    let fields: Vec<Field> = columns.fields().iter().map(|field| field.as_ref().clone().with_nullable(true)).collect();
    let join = SortMergeJoinExec::try_new(
        Arc::clone(join.left()),
        Arc::clone(join.right()),
        join.on().to_vec(),
        Some(JoinFilter::new(Arc::clone(filter.expression()), indices, Arc::new(Schema::new(fields)))),
        join.join_type(),
        join.sort_options().to_vec(),
        join.null_equality(),
    )?;
    Ok(Transformed::yes(Arc::new(join)))
}

/// Reorders a join filter's columns so that those of the left side come first.
///
/// DataFusion's sort-merge join assumes this order regardless of the filter's column indices, but a join whose sides
/// were swapped has the right side's columns first.
fn reorder_filter_columns(filter: &JoinFilter) -> Result<JoinFilter> {
    let indices = filter.column_indices();
    let mut permutation: Vec<usize> = (0..indices.len()).collect();
    permutation.sort_by_key(|&index| indices[index].side != JoinSide::Left);
    let new_index = |old_index: usize| permutation.iter().position(|&index| index == old_index);
    let expression = Arc::clone(filter.expression()).transform_up(|expr| {
        let Some(column) = expr.downcast_ref::<Column>() else { return Ok(Transformed::no(expr)) };
        let index = new_index(column.index());
        let index =
            index.ok_or_else(|| DataFusionError::Internal(format!("the join filter has no column {}", column.index())))?;
        Ok(Transformed::yes(Arc::new(Column::new(column.name(), index)) as Arc<dyn PhysicalExpr>))
    })?;
    let fields: Vec<Field> = permutation.iter().map(|&index| filter.schema().field(index).clone()).collect();
    let indices = permutation.iter().map(|&index| indices[index].clone()).collect();
    Ok(JoinFilter::new(expression.data, indices, Arc::new(Schema::new(fields))))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use arrow::datatypes::DataType;
    use datafusion::logical_expr::Operator;
    use datafusion::physical_expr::expressions::BinaryExpr;
    use sheaf_sql::physical::JOIN_SELECTION_RULE;

    use super::*;

    #[test]
    fn the_wrapped_distribution_rule_exists() {
        assert_eq!(distributed_rules().iter().filter(|rule| rule.name() == ENSURE_REQUIREMENTS_RULE).count(), 1);
    }

    /// If DataFusion renamed the preceding rule, `ChooseJoins` would run first, before any join has its partition mode.
    #[test]
    fn joins_are_chosen_right_after_partition_modes_are_set() {
        let rules = distributed_rules();
        let position = rules.iter().position(|rule| rule.name() == JOIN_SELECTION_RULE).unwrap();
        assert_eq!([rules[position + 1].name(), rules[position + 2].name()], [ChooseJoins.name(), "distribution_requirements"]);
    }

    #[test]
    fn filter_columns_of_a_swapped_join_are_reordered() {
        let column = |name: &str, column_index| Arc::new(Column::new(name, column_index)) as Arc<dyn PhysicalExpr>;
        let predicate = Arc::new(BinaryExpr::new(column("size", 0), Operator::Lt, column("brand", 1)));
        let index = |index, side| ColumnIndex { index, side };
        let fields = vec![Field::new("size", DataType::Int32, true), Field::new("brand", DataType::Utf8, true)];
        let swapped = vec![index(7, JoinSide::Right), index(3, JoinSide::Left)];
        let filter = reorder_filter_columns(&JoinFilter::new(predicate, swapped, Arc::new(Schema::new(fields)))).unwrap();
        assert_eq!(filter.expression().to_string(), "size@1 < brand@0");
        assert_eq!(filter.column_indices(), [index(3, JoinSide::Left), index(7, JoinSide::Right)]);
        assert_eq!(filter.schema().field(0).data_type(), &DataType::Utf8);
    }
}

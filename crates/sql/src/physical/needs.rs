//! Distribution and ordering requirements that DataFusion operators do not declare.
//!
//! These requirements matter only when an operator runs as tasks on several workers. Operators declare all others
//! themselves, such as hash partitioning on keys.
//!
//! | Operator | Requirement | Enforced by |
//! |---|---|---|
//! | nested loop join that emits unmatched left rows, or a left row once for many matches | the entire right side in one task, because a task sees only its own matches | this module |
//! | LIMIT and OFFSET | ordered input, not just a single partition | this module |
//! | hash join of those types, including a null-aware join | both sides partitioned alike, or a single task | the query crate's join rules and the scheduler |
//! | scalar subquery | a single row | `sql::rules` |

use std::sync::Arc;

use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{JoinType, Result};
use datafusion::physical_expr::LexOrdering;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::joins::NestedLoopJoinExec;
use datafusion::physical_plan::limit::GlobalLimitExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::sorts::sort::SortExec;
use datafusion::physical_plan::{ChildrenPropertiesMode, ExecutionPlan, ExecutionPlanProperties, ReplaceChildrenOptions};

use super::whole::WholeExec;
use super::{QuerySettings, built_bytes};

/// Makes these requirements explicit in the plan. Runs before shuffles and sorts are inserted.
#[derive(Debug)]
pub(super) struct StateNeeds;

impl PhysicalOptimizerRule for StateNeeds {
    fn optimize(&self, plan: Arc<dyn ExecutionPlan>, config: &ConfigOptions) -> Result<Arc<dyn ExecutionPlan>> {
        let limit = config.extensions.get::<QuerySettings>().map_or(0, |settings| settings.build_bytes);
        let stated = plan.transform_up(|node| {
            if node.is::<NestedLoopJoinExec>() {
                partners(node, limit)
            } else if node.is::<GlobalLimitExec>() {
                ordered(node)
            } else {
                Ok(Transformed::no(node))
            }
        });
        Ok(stated?.data)
    }

    fn name(&self) -> &str {
        "state_needs"
    }

    fn schema_check(&self) -> bool {
        true
    }
}

/// Makes a nested loop join safe to distribute.
///
/// Each task has the entire left side and a part of the right side. If the output for a left row depends on the entire
/// right side, the sides are swapped when the right one fits in `limit` bytes. Otherwise the join runs as a single
/// task.
fn partners(node: Arc<dyn ExecutionPlan>, limit: usize) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let Some(join) = node.downcast_ref::<NestedLoopJoinExec>() else { return Ok(Transformed::no(node)) };
    let right_decides = matches!(
        join.join_type(),
        JoinType::Inner | JoinType::Right | JoinType::RightSemi | JoinType::RightAnti | JoinType::RightMark
    );
    if right_decides {
        return Ok(Transformed::no(node));
    }
    if *join.join_type() != JoinType::Full && built_bytes(join.right().as_ref())? <= limit {
        return Ok(Transformed::yes(join.swap_inputs()?));
    }
    let inputs = vec![Arc::clone(join.left()), whole(join.right(), None)];
    Ok(Transformed::yes(over(node, inputs)?))
}

/// Declares the input ordering that a `GlobalLimitExec` depends on.
fn ordered(node: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let [input] = node.children()[..] else { return Ok(Transformed::no(node)) };
    let Some(input) = stated(input)? else { return Ok(Transformed::no(node)) };
    let limit = over(node, vec![input])?;
    let endless = limit.downcast_ref::<GlobalLimitExec>().is_some_and(|limit| limit.fetch().is_none());
    Ok(Transformed::yes(if endless { Arc::new(WholeExec::closed(limit)) } else { limit }))
}

/// Wraps the operator that produces the ordering of `input` in a [`WholeExec`] that requires it. That operator may be
/// below a projection that drops the sort columns.
///
/// Returns `None` if the input is unordered or already wrapped. The latter happens because the scheduler optimizes
/// every stage again.
fn stated(input: &Arc<dyn ExecutionPlan>) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    if input.is::<WholeExec>() {
        return Ok(None);
    }
    // A sort on a column that is constant within each input partition reports no ordering, but is still needed. Use its
    // sort expressions directly.
    if let Some(sort) = input.downcast_ref::<SortExec>() {
        return Ok(Some(whole(input, Some(sort.expr().clone()))));
    }
    if let (true, [below]) = (input.is::<ProjectionExec>(), &input.children()[..]) {
        return stated(below)?.map(|below| over(Arc::clone(input), vec![below])).transpose();
    }
    Ok(input.output_ordering().cloned().map(|order| whole(input, Some(order))))
}

fn whole(input: &Arc<dyn ExecutionPlan>, order: Option<LexOrdering>) -> Arc<dyn ExecutionPlan> {
    Arc::new(WholeExec::new(Arc::clone(input), order))
}

fn over(node: Arc<dyn ExecutionPlan>, inputs: Vec<Arc<dyn ExecutionPlan>>) -> Result<Arc<dyn ExecutionPlan>> {
    node.replace_children(inputs, ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute))
}

//! What operators need of their input when tasks on several workers run them, and do not say, since in one process they
//! need it not. Every other need, such as rows with equal keys in one partition, the operators state themselves.
//!
//! | operator | what it needs | where |
//! |---|---|---|
//! | a join without equal keys that gives rows of its left side for the lack of a partner, or once for many | all rows of the right side in one task: each task sees only its own partners | here |
//! | LIMIT and OFFSET | rows in their order, not just in one partition | here |
//! | a hash join of that kind, also one that knows of nulls | both sides cut alike, or one task | `joins`, the scheduler |
//! | a subquery that is a value | one row | `sql::rules` |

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

/// States these needs; it runs before exchanges and sorts are planned.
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

/// Every task has the left side whole and a part of the right one. Where rows of the left depend on all of the right, the
/// sides change places if the right one is small, and else one task does it.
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

/// The order of a limit's rows, stated.
fn ordered(node: Arc<dyn ExecutionPlan>) -> Result<Transformed<Arc<dyn ExecutionPlan>>> {
    let [input] = node.children()[..] else { return Ok(Transformed::no(node)) };
    let Some(input) = stated(input)? else { return Ok(Transformed::no(node)) };
    let limit = over(node, vec![input])?;
    let endless = limit.downcast_ref::<GlobalLimitExec>().is_some_and(|limit| limit.fetch().is_none());
    Ok(Transformed::yes(if endless { Arc::new(WholeExec::closed(limit)) } else { limit }))
}

/// Rows whose order is asked for where it is made, which may be below a projection that leaves its columns out. Nothing for
/// rows without one, or that say so already: the scheduler plans every stage once more.
fn stated(input: &Arc<dyn ExecutionPlan>) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    if input.is::<WholeExec>() {
        return Ok(None);
    }
    // A sort by what is constant in every part of its input has no order of its own, and makes one.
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

//! Global DISTINCT counts and quantiles on many partitions: plans one aggregation for each, and cross joins their rows.
//!
//! Without GROUP BY, one task merges the values of all others. An aggregation with a single distinct argument is instead
//! optimized into a GROUP BY that argument, and a single quantile is selected from ranges. Both are parallel. Each of
//! them scans the columns that it needs.

use std::sync::Arc;

use datafusion::catalog::Session;
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::execution::SessionState;
use datafusion::logical_expr::{Aggregate, Expr, LogicalPlan, LogicalPlanBuilder};
use sheaf_sql_core::restore_schema::restore_columns;
use sheaf_sql_core::traversal::TreeTraversal;
use sheaf_sql_operators::shuffle::key_summaries::MIN_QUANTILE_PARTITIONS;

use crate::optimizer::global_windows::must_run_once;

/// Each scan must be repaid by more than this number of partitions.
const PARTITIONS_PER_SCAN: usize = 4;

/// Rewrites an optimized plan. Returns `None` if there is nothing to rewrite.
pub(crate) fn split_distinct_aggregates(plan: &LogicalPlan, session: &dyn Session) -> Result<Option<LogicalPlan>> {
    let Some(state) = session.as_any().downcast_ref::<SessionState>() else { return Ok(None) };
    let max_scans = (state.config().target_partitions() - 1) / PARTITIONS_PER_SCAN;
    if max_scans < 2 {
        return Ok(None);
    }
    let rewritten = plan.clone().transform_down(|node| {
        let aggregate = match &node {
            LogicalPlan::Aggregate(aggregate) if aggregate.group_expr.is_empty() => aggregate,
            // A recursion runs in one task.
            LogicalPlan::RecursiveQuery(_) => return Ok(Transformed::new(node, false, TreeNodeRecursion::Jump)),
            _ => return Ok(Transformed::no(node)),
        };
        let find_key = |call| find_part_key(call, state.config().target_partitions() >= MIN_QUANTILE_PARTITIONS);
        let mut parts: Vec<Vec<&Expr>> = Vec::new();
        for call in &aggregate.aggr_expr {
            match parts.iter_mut().find(|part| find_key(part[0]) == find_key(call)) {
                Some(part) => part.push(call),
                None => parts.push(vec![call]),
            }
        }
        if !(2..=max_scans).contains(&parts.len()) || aggregate.input.exists(is_expensive)? || node.exists(must_run_once)? {
            return Ok(Transformed::no(node));
        }

        let mut joined = plan_part(aggregate, &parts[0], state)?;
        for part in &parts[1..] {
            joined = LogicalPlanBuilder::from(joined).cross_join(plan_part(aggregate, part, state)?)?.build()?;
        }
        Ok(Transformed::new(restore_columns(joined, &aggregate.schema)?, true, TreeNodeRecursion::Jump))
    })?;
    Ok(Some(rewritten.data))
}

/// Returns what the calls of a part share: a quantile itself, or the arguments of a distinct count that DataFusion's rule
/// for a single distinct argument accepts.
fn find_part_key(expr: &Expr, splits_quantiles: bool) -> Option<&[Expr]> {
    match expr {
        Expr::Alias(alias) => find_part_key(&alias.expr, splits_quantiles),
        Expr::AggregateFunction(call) if call.params.filter.is_none() => match (call.func.name(), call.params.distinct) {
            ("count", true) => Some(&call.params.args),
            ("median" | "percentile_cont", false) if splits_quantiles => Some(std::slice::from_ref(expr)),
            _ => None,
        },
        _ => None,
    }
}

fn is_expensive(node: &LogicalPlan) -> Result<bool> {
    use LogicalPlan::{Filter, Projection, SubqueryAlias, TableScan, Union};
    Ok(!matches!(node, Filter(_) | Projection(_) | SubqueryAlias(_) | TableScan(_) | Union(_)))
}

fn plan_part(aggregate: &Aggregate, calls: &[&Expr], state: &SessionState) -> Result<LogicalPlan> {
    let input = LogicalPlanBuilder::from(Arc::clone(&aggregate.input));
    let part = match calls {
        // The rule does not look through aliases.
        [Expr::Alias(alias)] => {
            let counted = input.aggregate(Vec::<Expr>::new(), [alias.expr.as_ref().clone()])?;
            let result = Expr::from(counted.schema().qualified_field(0));
            counted.project([result.alias_qualified(alias.relation.clone(), &alias.name)])?
        }
        _ => input.aggregate(Vec::<Expr>::new(), calls.iter().copied().cloned())?,
    };
    state.optimizer().optimize(part.build()?, state, |_, _| {})
}

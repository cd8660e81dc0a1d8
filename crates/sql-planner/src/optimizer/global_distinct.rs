//! Global DISTINCT aggregates on many partitions: plans one aggregation per distinct argument, and cross joins their rows.
//!
//! Without GROUP BY, one task merges the distinct values of all others. An aggregation with a single distinct argument is
//! instead optimized into a GROUP BY that argument, which is parallel. Each of them scans the columns that it needs.

use std::sync::Arc;

use datafusion::catalog::Session;
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::execution::SessionState;
use datafusion::logical_expr::{Aggregate, Expr, LogicalPlan, LogicalPlanBuilder};
use sheaf_sql_core::restore_schema::restore_columns;
use sheaf_sql_core::traversal::TreeTraversal;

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
        let mut parts: Vec<Vec<Expr>> = Vec::new();
        for call in &aggregate.aggr_expr {
            match parts.iter_mut().find(|part| distinct_arguments(&part[0]) == distinct_arguments(call)) {
                Some(part) => part.push(call.clone()),
                None => parts.push(vec![call.clone()]),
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

/// Returns the arguments of a distinct count that DataFusion's rule for a single distinct argument accepts.
fn distinct_arguments(call: &Expr) -> Option<&[Expr]> {
    match call {
        Expr::Alias(alias) => distinct_arguments(&alias.expr),
        Expr::AggregateFunction(call) if call.func.name() == "count" && call.params.distinct && call.params.filter.is_none() => {
            Some(&call.params.args)
        }
        _ => None,
    }
}

fn is_expensive(node: &LogicalPlan) -> Result<bool> {
    use LogicalPlan::{Filter, Projection, SubqueryAlias, TableScan, Union};
    Ok(!matches!(node, Filter(_) | Projection(_) | SubqueryAlias(_) | TableScan(_) | Union(_)))
}

fn plan_part(aggregate: &Aggregate, calls: &[Expr], state: &SessionState) -> Result<LogicalPlan> {
    let input = LogicalPlanBuilder::from(Arc::clone(&aggregate.input));
    let part = match calls {
        // The rule does not look through aliases.
        [Expr::Alias(alias)] => {
            let counted = input.aggregate(Vec::<Expr>::new(), [alias.expr.as_ref().clone()])?;
            let result = Expr::from(counted.schema().qualified_field(0));
            counted.project([result.alias_qualified(alias.relation.clone(), &alias.name)])?
        }
        _ => input.aggregate(Vec::<Expr>::new(), calls.to_vec())?,
    };
    state.optimizer().optimize(part.build()?, state, |_, _| {})
}

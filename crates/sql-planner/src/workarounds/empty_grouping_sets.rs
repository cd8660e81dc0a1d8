//! Fixes empty grouping sets. `GROUPING SETS ((), ())` must return one row per set, but DataFusion returns none.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::functions_aggregate::count::count_all;
use datafusion::logical_expr::{Aggregate, Expr, GroupingSet, LogicalPlan, LogicalPlanBuilder};

/// Replaces an aggregate whose grouping sets are all empty with a union of one global aggregate per set.
pub(crate) fn rewrite(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Aggregate(aggregate) = &node else { return Ok(Transformed::no(node)) };
    let [Expr::GroupingSet(GroupingSet::GroupingSets(sets))] = &aggregate.group_expr[..] else {
        return Ok(Transformed::no(node));
    };
    if sets.is_empty() || !sets.iter().all(Vec::is_empty) {
        return Ok(Transformed::no(node));
    }
    // Each set has a row even if the query has no aggregate function, so add a placeholder.
    let aggregate_exprs = if aggregate.aggr_expr.is_empty() { vec![count_all()] } else { aggregate.aggr_expr.clone() };
    let global_aggregate = || Aggregate::try_new(Arc::clone(&aggregate.input), Vec::new(), aggregate_exprs.clone());
    let mut builder = LogicalPlanBuilder::from(LogicalPlan::Aggregate(global_aggregate()?));
    for _ in 1..sets.len() {
        builder = builder.union(LogicalPlan::Aggregate(global_aggregate()?))?;
    }
    Ok(Transformed::yes(builder.build()?))
}

//! `GROUPING SETS ((), ())` is one row for each set: the planner groups by nothing and gives none.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::functions_aggregate::count::count_all;
use datafusion::logical_expr::{Aggregate, Expr, GroupingSet, LogicalPlan, LogicalPlanBuilder};

/// Replaces an aggregate whose sets are all empty by as many aggregates over all rows.
pub(super) fn rewrite(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Aggregate(aggregate) = &node else { return Ok(Transformed::no(node)) };
    let [Expr::GroupingSet(GroupingSet::GroupingSets(sets))] = &aggregate.group_expr[..] else {
        return Ok(Transformed::no(node));
    };
    if sets.is_empty() || !sets.iter().all(Vec::is_empty) {
        return Ok(Transformed::no(node));
    }
    // Where nothing is aggregated there is a row all the same.
    let computed = if aggregate.aggr_expr.is_empty() { vec![count_all()] } else { aggregate.aggr_expr.clone() };
    let whole = || Aggregate::try_new(Arc::clone(&aggregate.input), Vec::new(), computed.clone());
    let mut all = LogicalPlanBuilder::from(LogicalPlan::Aggregate(whole()?));
    for _ in 1..sets.len() {
        all = all.union(LogicalPlan::Aggregate(whole()?))?;
    }
    Ok(Transformed::yes(all.build()?))
}

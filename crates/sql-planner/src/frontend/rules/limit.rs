//! Makes LIMIT and OFFSET deterministic. Without a total order, they would select arbitrary rows.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Distinct, FetchType, Limit, LogicalPlan, SkipType};

use super::reject;
use super::required_columns::{RequiredColumns, required_input_columns};
use super::tie_breaking::break_ties_by_columns;

/// Makes the order below a limit total. Rejects a limit without ORDER BY, unless `allow_unordered` is set.
pub(super) fn rewrite(mut limit: Limit, required: &RequiredColumns, allow_unordered: bool) -> Result<Transformed<LogicalPlan>> {
    match (limit.get_fetch_type()?, limit.get_skip_type()?) {
        // `LIMIT 0` returns no rows, so the order does not matter.
        (FetchType::Literal(Some(0)), _) => return Ok(Transformed::no(LogicalPlan::Limit(limit))),
        // Remove a LIMIT over a single row, so that a correlated subquery can be turned into a join.
        (FetchType::Literal(_), SkipType::Literal(0)) if has_at_most_one_row(&limit.input) => {
            return Ok(Transformed::yes(Arc::unwrap_or_clone(limit.input)));
        }
        _ if has_at_most_one_row(&limit.input) => return Ok(Transformed::no(LogicalPlan::Limit(limit))),
        _ => {}
    }
    match with_total_order(&limit.input, required)? {
        Some(input) => {
            limit.input = Arc::new(input);
            Ok(Transformed::yes(LogicalPlan::Limit(limit)))
        }
        None if allow_unordered => Ok(Transformed::no(LogicalPlan::Limit(limit))),
        None => reject(
            "LIMIT, OFFSET or FETCH without ORDER BY returns arbitrary rows",
            "add an ORDER BY to the same query; to take a sample, use WHERE hash_random(seed, key) < fraction",
        ),
    }
}

/// Makes the top-level ORDER BY total, if there is one.
pub(super) fn make_result_order_total(plan: LogicalPlan) -> Result<LogicalPlan> {
    match matches!(plan, LogicalPlan::Sort(_) | LogicalPlan::Projection(_)) {
        true => Ok(with_total_order(&plan, &RequiredColumns::All)?.unwrap_or(plan)),
        false => Ok(plan),
    }
}

/// Returns the plan with its order made total, or `None` if it is unordered.
fn with_total_order(plan: &LogicalPlan, required: &RequiredColumns) -> Result<Option<LogicalPlan>> {
    match plan {
        LogicalPlan::Sort(sort) => {
            let mut sort = sort.clone();
            break_ties_by_columns(&mut sort.expr, sort.input.schema(), required, &[])?;
            Ok(Some(LogicalPlan::Sort(sort)))
        }
        // DISTINCT ON returns rows in the order of its ON expressions, which are unique.
        LogicalPlan::Distinct(Distinct::On(node)) if node.sort_expr.is_some() => Ok(Some(plan.clone())),
        // Look through the projection that removes columns used only for sorting.
        LogicalPlan::Projection(node) => {
            let input_required = required_input_columns(plan, required).pop().unwrap_or(RequiredColumns::All);
            let Some(input) = with_total_order(&node.input, &input_required)? else { return Ok(None) };
            let mut node = node.clone();
            node.input = Arc::new(input);
            Ok(Some(LogicalPlan::Projection(node)))
        }
        _ => Ok(None),
    }
}

/// Returns whether the plan returns at most one row for any input, as a global aggregate does.
fn has_at_most_one_row(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Aggregate(node) => node.group_expr.is_empty(),
        LogicalPlan::EmptyRelation(_) => true,
        LogicalPlan::Projection(node) => has_at_most_one_row(&node.input),
        LogicalPlan::Filter(node) => has_at_most_one_row(&node.input),
        LogicalPlan::SubqueryAlias(node) => has_at_most_one_row(&node.input),
        LogicalPlan::Sort(node) => has_at_most_one_row(&node.input),
        _ => false,
    }
}

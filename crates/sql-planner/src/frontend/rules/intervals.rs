//! Compares intervals by length, assuming 30-day months and 24-hour days.
//!
//! Arrow compares months, then days, then nanoseconds, and would consider 30 hours shorter than one day.

use arrow::datatypes::{DataType, IntervalUnit};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::functions_aggregate::first_last;
use datafusion::logical_expr::expr::{AggregateFunction, Between, BinaryExpr, InList};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, Operator, cast};
use sheaf_sql_core::traversal::{PlanTraversal, TreeTraversal};
use sheaf_sql_functions::default_dialect::interval_length::interval_length;

/// Rewrites the interval keys of a sort node to sort by length.
pub(super) fn rewrite_sort_keys(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    if !matches!(node, LogicalPlan::Sort(_)) {
        return Ok(Transformed::no(node));
    }
    let schema = merge_schema(&node.inputs());
    node.map_expressions_dyn(|expr| match any_interval([&expr], &schema) {
        true => Ok(Transformed::yes(length_expr(expr, &schema)?)),
        false => Ok(Transformed::no(expr)),
    })
}

/// Rewrites the interval comparisons in `expr` to compare lengths.
pub(super) fn rewrite_comparisons(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    expr.transform_up(|e| compare_by_length(e, schema))
}

fn compare_by_length(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    match expr {
        Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_comparison(op) && any_interval([&*left, &*right], schema) => {
            let (left, right) = (length_expr(*left, schema)?, length_expr(*right, schema)?);
            Ok(Transformed::yes(Expr::BinaryExpr(BinaryExpr::new(Box::new(left), op, Box::new(right)))))
        }
        Expr::Between(b) if any_interval([&*b.expr, &*b.low, &*b.high], schema) => {
            let (low, high) = (Box::new(length_expr(*b.low, schema)?), Box::new(length_expr(*b.high, schema)?));
            Ok(Transformed::yes(Expr::Between(Between::new(Box::new(length_expr(*b.expr, schema)?), b.negated, low, high))))
        }
        Expr::InList(list) if any_interval(std::iter::once(&*list.expr).chain(&list.list), schema) => {
            let values = list.list.into_iter().map(|e| length_expr(e, schema)).collect::<Result<_>>()?;
            Ok(Transformed::yes(Expr::InList(InList::new(Box::new(length_expr(*list.expr, schema)?), values, list.negated))))
        }
        other => Ok(Transformed::no(other)),
    }
}

/// Rewrites `min`, `max` and `count(DISTINCT …)` of intervals to use their lengths.
pub(super) fn rewrite_aggregate(call: &mut AggregateFunction, schema: &DFSchema) -> Result<()> {
    if !any_interval(&call.params.args, schema) {
        return Ok(());
    }
    match (call.func.name(), call.params.args.as_slice()) {
        // Take the first value in order of length. The interval itself breaks ties.
        (name @ ("min" | "max"), [interval]) => {
            let sort_expr = |expr: Expr| expr.sort(name == "min", /* nulls_first */ false);
            call.params.order_by = vec![sort_expr(length_expr(interval.clone(), schema)?), sort_expr(interval.clone())];
            call.params.distinct = false;
            call.func = first_last::first_value_udaf();
        }
        ("count", _) if call.params.distinct => {
            for argument in &mut call.params.args {
                if any_interval([&*argument], schema) {
                    *argument = length_expr(std::mem::take(argument), schema)?;
                }
            }
        }
        _ => {}
    }
    Ok(())
}

/// Returns whether the operator compares its operands.
pub(super) fn is_comparison(op: Operator) -> bool {
    use Operator as O;
    matches!(op, O::Eq | O::NotEq | O::Lt | O::LtEq | O::Gt | O::GtEq | O::IsDistinctFrom | O::IsNotDistinctFrom)
}

/// Returns whether any expression is an interval. Expressions with type errors are left for the planner to report.
fn any_interval<'e>(exprs: impl IntoIterator<Item = &'e Expr>, schema: &DFSchema) -> bool {
    exprs.into_iter().any(|e| matches!(e.get_type(schema), Ok(DataType::Interval(_))))
}

/// Returns an expression for the length of an interval. Other types, such as strings, are first cast to an interval.
fn length_expr(expr: Expr, schema: &DFSchema) -> Result<Expr> {
    Ok(match expr.get_type(schema)? {
        DataType::Interval(_) | DataType::Duration(_) | DataType::Null => interval_length().call(vec![expr]),
        _ => interval_length().call(vec![cast(expr, DataType::Interval(IntervalUnit::MonthDayNano))]),
    })
}

//! Compares intervals by length, assuming 30-day months and 24-hour days.
//!
//! Arrow compares months, then days, then nanoseconds, and would consider 30 hours shorter than one day.

use std::sync::Arc;

use arrow::datatypes::{DataType, IntervalUnit};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, Result};
use datafusion::functions::core::expr_fn::{get_field, r#struct};
use datafusion::functions_aggregate::first_last;
use datafusion::logical_expr::expr::{AggregateFunction, Between, BinaryExpr, InList, WindowFunction};
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{
    Expr, ExprSchemable, LogicalPlan, Operator, Projection, SortExpr, WindowFunctionDefinition, cast, when,
};
use sheaf_sql_core::traversal::{PlanTraversal, TreeTraversal};
use sheaf_sql_functions::aggregates::spark::find_spark_aggregate;
use sheaf_sql_functions::default_dialect::interval_length::interval_length;

const MIXED_UNITS: DataType = DataType::Interval(IntervalUnit::MonthDayNano);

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

/// Replaces the intervals among sort keys by their lengths.
pub(super) fn order_by_length(keys: &mut [SortExpr], schema: &DFSchema) -> Result<()> {
    keys.iter_mut().try_for_each(|key| replace_by_length(&mut key.expr, schema))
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
        Expr::InSubquery(mut test) if any_interval([&*test.expr], schema) => {
            compare_with_subquery(&mut test.expr, schema, &mut test.subquery.subquery)?;
            Ok(Transformed::yes(Expr::InSubquery(test)))
        }
        Expr::SetComparison(mut test) if any_interval([&*test.expr], schema) => {
            compare_with_subquery(&mut test.expr, schema, &mut test.subquery.subquery)?;
            Ok(Transformed::yes(Expr::SetComparison(test)))
        }
        Expr::ScalarFunction(ref call)
            if matches!(call.name(), "greatest" | "least") && expr.get_type(schema).is_ok_and(|result| result == MIXED_UNITS) =>
        {
            let with_length = |argument: &Expr| {
                let interval = cast(argument.clone(), MIXED_UNITS);
                when(interval.clone().is_not_null(), r#struct(vec![length_expr(interval.clone(), schema)?, interval])).end()
            };
            Ok(Transformed::yes(get_field(call.func.call(call.args.iter().map(with_length).collect::<Result<_>>()?), "c1")))
        }
        other => Ok(Transformed::no(other)),
    }
}

fn compare_with_subquery(value: &mut Expr, schema: &DFSchema, subquery: &mut Arc<LogicalPlan>) -> Result<()> {
    let to_length = |column: Column| Ok(length_expr(Expr::Column(column.clone()), subquery.schema())?.alias(column.name));
    let lengths = subquery.schema().columns().into_iter().map(to_length).collect::<Result<_>>()?;
    *subquery = Arc::new(LogicalPlan::Projection(Projection::try_new(lengths, Arc::clone(subquery))?));
    replace_by_length(value, schema)
}

/// Rewrites an aggregate that orders or counts intervals to use their lengths.
pub(super) fn rewrite_aggregate(call: &mut AggregateFunction, schema: &DFSchema) -> Result<()> {
    // A DISTINCT aggregate can be ordered only by its argument.
    if !call.params.distinct {
        order_by_length(&mut call.params.order_by, schema)?;
    }
    rewrite_key_argument(call.func.name(), &mut call.params.args, schema)?;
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
            call.params.args.iter_mut().try_for_each(|argument| replace_by_length(argument, schema))?;
        }
        _ => {}
    }
    Ok(())
}

/// Rewrites a window function that orders intervals to use their lengths.
pub(super) fn rewrite_window(call: &mut WindowFunction, has_range_offset: bool, schema: &DFSchema) -> Result<()> {
    // DataFusion rejects a RANGE frame with an offset over intervals. Over their lengths, it would misread the offset.
    if !has_range_offset {
        order_by_length(&mut call.params.order_by, schema)?;
    }
    if matches!(call.fun.name(), "min" | "max")
        && any_interval(&call.params.args, schema)
        && let Some(by_key) = find_spark_aggregate(&format!("{}_by", call.fun.name()))
    {
        call.fun = WindowFunctionDefinition::AggregateUDF(Arc::new(by_key));
        call.params.args.extend_from_within(..);
        (call.params.distinct, call.params.null_treatment) = (false, None);
    }
    rewrite_key_argument(call.fun.name(), &mut call.params.args, schema)
}

/// Makes `min_by` and `max_by` compare the lengths of interval keys.
fn rewrite_key_argument(function: &str, args: &mut [Expr], schema: &DFSchema) -> Result<()> {
    match (function.trim_start_matches("spark_"), args) {
        ("min_by" | "max_by", [_, key]) => replace_by_length(key, schema),
        _ => Ok(()),
    }
}

fn replace_by_length(expr: &mut Expr, schema: &DFSchema) -> Result<()> {
    if any_interval([&*expr], schema) {
        *expr = length_expr(std::mem::take(expr), schema)?;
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
        _ => interval_length().call(vec![cast(expr, MIXED_UNITS)]),
    })
}

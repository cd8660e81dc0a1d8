//! Rewrites an [ASOF join](super::asof) so that its timeline carries the right rows, which leaves one shuffle and one sort.
//!
//! The rewrite runs just before the optimizer. Until then the join must be visible, because it decides which columns break
//! ties and how a model's query is reused for scoring. Among right rows with equal keys and times, the timeline has the chosen
//! one last. The tie-breakers travel as one struct, so that the window has three sort keys however wide the table is.

use std::sync::Arc;

use datafusion::common::{DFSchema, JoinType, Result, ScalarValue};
use datafusion::functions::core::expr_fn::get_field;
use datafusion::functions::core::r#struct;
use datafusion::logical_expr::expr::WindowFunctionParams;
use datafusion::logical_expr::{Expr, ExprSchemable, Join, LogicalPlan, LogicalPlanBuilder, Projection, Window, ident, lit};
use sheaf_sql_functions::windows::asof_value::asof_value;

use super::asof::{DUPLICATE, IS_LEFT, LEFT_KEY, PARTNER_TIME, RIGHT_KEY, TIME};
use super::builder::{RunningWindow, columns, filter, numbered_columns, project, with_numbered_names};

const TIE_BREAKERS: &str = "__asof_tie_breakers";
const RIGHT_COLUMN: &str = "__asof_right_";
const CARRIED_COLUMN: &str = "__asof_carried_";

/// Returns a plan with the columns of `join`, or `None` if that is not an ASOF join.
pub(super) fn rewrite(join: &Join) -> Result<Option<LogicalPlan>> {
    let Some((LogicalPlan::Union(events), timeline)) = find_window(&join.left, PARTNER_TIME) else { return Ok(None) };
    let Some((right, duplicates)) = find_window(&join.right, DUPLICATE) else { return Ok(None) };
    let LogicalPlan::Projection(left) = events.inputs[0].as_ref() else { return Ok(None) };
    let key_count = timeline.partition_by.len();
    let mut left_keys = numbered_columns(LEFT_KEY, key_count);
    left_keys.push(ident(TIME));
    let right_keys = numbered_columns(RIGHT_KEY, key_count + 1);

    // The first sort key of the duplicates is their time.
    let tie_breakers: Vec<Expr> = duplicates.order_by.iter().skip(1).map(|key| key.expr.clone()).collect();
    let mut window = RunningWindow { partition_by: timeline.partition_by.clone(), order_by: timeline.order_by.clone() };
    let mut right_values = with_numbered_names(RIGHT_COLUMN, columns(right));
    if !tie_breakers.is_empty() {
        right_values.push(r#struct().call(tie_breakers.clone()).alias(TIE_BREAKERS));
        window.order_by.push(ident(TIE_BREAKERS).sort(/* asc */ false, /* nulls_first */ true));
    }

    // The optimizer removes the columns and the calls that nothing reads.
    let values =
        columns(right).into_iter().enumerate().map(|(index, column)| match tie_breakers.iter().position(|key| *key == column) {
            Some(position) => get_field(ident(TIE_BREAKERS), format!("c{position}")),
            None => ident(format!("{RIGHT_COLUMN}{index}")),
        });
    let function = Arc::new(asof_value());
    let carry = |value: Expr| window.call_analyzed(&function, vec![value, ident(IS_LEFT)]);
    let mut calls = with_numbered_names(CARRIED_COLUMN, values.map(carry).collect());
    calls.push(carry(ident(TIME)).alias(PARTNER_TIME));

    let shared_values: Vec<_> = left_keys.iter().cloned().zip(right_keys).chain([(ident(IS_LEFT), lit(false))]).collect();
    let events = unite(&events.inputs[0], right, &shared_values, right_values)?;
    let is_returned = if join.join_type == JoinType::Inner { ident(PARTNER_TIME).is_not_null() } else { ident(IS_LEFT) };
    let matched = filter(LogicalPlan::Window(Window::try_new(calls, Arc::new(events))?), is_returned)?;

    let mut output = prefer_keys(left, &left_keys);
    output.push(ident(PARTNER_TIME));
    output.extend(numbered_columns(CARRIED_COLUMN, right.schema().fields().len()));
    output.push(lit(1_u64));
    let named = output
        .into_iter()
        .zip(join.schema.iter())
        .map(|(value, (table, field))| value.alias_qualified(table.cloned(), field.name()));
    project(matched, named.collect()).map(Some)
}

/// Returns the input and the call of the window below a filter, if that call has the given name.
fn find_window<'a>(side: &'a LogicalPlan, name: &str) -> Option<(&'a LogicalPlan, &'a WindowFunctionParams)> {
    let LogicalPlan::Filter(filter) = side else { return None };
    let LogicalPlan::Window(window) = filter.input.as_ref() else { return None };
    let [Expr::Alias(alias)] = &window.window_expr[..] else { return None };
    let Expr::WindowFunction(call) = alias.expr.as_ref() else { return None };
    (alias.name == name).then_some((window.input.as_ref(), &call.params))
}

/// Returns the rows of both sides, with the left columns followed by `right_values`. Each side has nulls in the columns of the
/// other, except that `shared_values` pairs some left columns with their values for right rows.
fn unite(
    left: &LogicalPlan,
    right: &LogicalPlan,
    shared_values: &[(Expr, Expr)],
    right_values: Vec<Expr>,
) -> Result<LogicalPlan> {
    let null_like =
        |value: &Expr, schema: &DFSchema| -> Result<Expr> { Ok(lit(ScalarValue::try_new_null(&value.get_type(schema)?)?)) };
    let mut left_row = columns(left);
    let mut right_row = Vec::new();
    for column in &left_row {
        let value = match shared_values.iter().find(|(shared, _)| shared == column) {
            Some((_, value)) => value.clone(),
            None => null_like(column, left.schema())?,
        };
        right_row.push(value.alias(column.qualified_name().1));
    }
    for value in right_values {
        left_row.push(null_like(&value, right.schema())?.alias(value.qualified_name().1));
        right_row.push(value);
    }
    LogicalPlanBuilder::from(project(left.clone(), left_row)?).union(project(right.clone(), right_row)?)?.build()
}

/// Returns references to the left columns. A column that equals a key refers to that key, so that it is shuffled only once.
fn prefer_keys(left: &Projection, keys: &[Expr]) -> Vec<Expr> {
    let strip = |value: &Expr| match value.clone().unalias() {
        Expr::Cast(cast) if cast.expr.get_type(left.input.schema()).is_ok_and(|from| from == *cast.field.data_type()) => {
            *cast.expr
        }
        other => other,
    };
    let columns: Vec<(Expr, Expr)> = left.schema.iter().map(Expr::from).zip(left.expr.iter().map(strip)).collect();
    let keys: Vec<_> = columns.iter().filter(|(column, _)| keys.contains(column)).collect();
    columns.iter().map(|column| keys.iter().copied().find(|key| key.1 == column.1).unwrap_or(column).0.clone()).collect()
}

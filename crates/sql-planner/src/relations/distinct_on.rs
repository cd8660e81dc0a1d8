//! Rewrites DISTINCT ON to a filter on `row_number()`, which is planned as the top row per key.
//!
//! DataFusion would use one ordered aggregate per column, each with its own copy of all sort keys.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::functions_window::row_number::row_number_udwf;
use datafusion::logical_expr::{DistinctOn, Expr, ExprSchemable, LogicalPlan, Sort, SortExpr, Window, ident, lit};

use super::builder::{RunningWindow, filter, project, with_numbered_names};

const VALUE: &str = "__distinct_on_";
const NUMBER: &str = "__distinct_on_number";

/// Returns an equivalent plan, or `None` if a key is a float: windows and aggregates group those differently.
pub(super) fn rewrite(distinct: &DistinctOn) -> Result<Option<LogicalPlan>> {
    let Some(order) = &distinct.sort_expr else { return Ok(None) };
    for key in &distinct.on_expr {
        if key.get_type(distinct.input.schema())?.is_floating() {
            return Ok(None);
        }
    }

    let mut values: Vec<Expr> = Vec::new();
    let mut to_column = |value: &Expr| {
        let value = value.clone().unalias();
        let index = values.iter().position(|known| *known == value).unwrap_or(values.len());
        if index == values.len() {
            values.push(value);
        }
        ident(format!("{VALUE}{index}"))
    };
    // The order starts with the keys.
    let mut key_order: Vec<SortExpr> = order.iter().map(|key| key.with_expr(to_column(&key.expr))).collect();
    let order_by = key_order.split_off(distinct.on_expr.len());
    let output = distinct.select_expr.iter().zip(distinct.schema.iter());
    let output = output.map(|(value, (table, field))| to_column(value).alias_qualified(table.cloned(), field.name())).collect();

    let input = project(distinct.input.as_ref().clone(), with_numbered_names(VALUE, values))?;
    let window = RunningWindow { partition_by: key_order.iter().map(|key| key.expr.clone()).collect(), order_by };
    let number = window.call_analyzed(&row_number_udwf(), Vec::new()).alias(NUMBER);
    let first_rows = filter(LogicalPlan::Window(Window::try_new(vec![number], Arc::new(input))?), ident(NUMBER).eq(lit(1_u64)))?;
    project(LogicalPlan::Sort(Sort { expr: key_order, input: Arc::new(first_rows), fetch: None }), output).map(Some)
}

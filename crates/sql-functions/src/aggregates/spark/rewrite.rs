//! Plan rewrites that turn the ORDER BY of `collect_list` and `listagg` into arguments.
//!
//! The accumulator then sorts by itself, so its input needs no order, and a window frame keeps its peers.

use std::sync::Arc;

use arrow::compute::SortOptions;
use datafusion::common::{Result, plan_err};
use datafusion::logical_expr::expr::{AggregateFunction, WindowFunction};
use datafusion::logical_expr::{AggregateUDF, Expr, SortExpr, WindowFunctionDefinition, lit, when};

use super::{AggregateKind as Kind, FUNCTIONS, find_entry};
use crate::polymorphic::VARIADIC;

/// Rewrites a call in an aggregation that computes `siblings`. Calls of other crates' functions are left alone.
pub fn inline_aggregate_order(call: &mut AggregateFunction, siblings: &[Expr]) -> Result<()> {
    if find_entry(call.func.name()).is_none() {
        return Ok(());
    }
    let (name, params) = (call.func.name(), &mut call.params);
    let order = std::mem::take(&mut params.order_by);
    if find_unordered_kind(name).is_none() && !order.is_empty() {
        return plan_err!("{name} does not take an ORDER BY; remove it");
    }
    if params.distinct && order.iter().any(|key| params.args.first() != Some(&key.expr)) {
        return plan_err!("{name}(DISTINCT x) can be ordered only by x");
    }
    append_sort_keys(&mut call.func, &mut params.args, order, if params.distinct { &[] } else { siblings });
    Ok(())
}

/// Rewrites a call in a window operator that computes `siblings`. Calls of other crates' functions are left alone.
pub fn inline_window_options(call: &mut WindowFunction, siblings: &[Expr]) -> Result<()> {
    let (WindowFunctionDefinition::AggregateUDF(function), params) = (&mut call.fun, &mut call.params) else { return Ok(()) };
    if find_entry(function.name()).is_some() && params.null_treatment.is_some() {
        return plan_err!("{} does not take IGNORE NULLS or RESPECT NULLS; remove it, or use FILTER", function.name());
    }
    // FILTER is not serialized, so it becomes a null argument. These two skip a row only if its key is null.
    if find_entry(function.name()).is_some_and(|entry| matches!(entry.kernel, Kind::MaxBy | Kind::MinBy))
        && let Some(key) = params.args.get_mut(1)
        && let Some(filter) = params.filter.take()
    {
        *key = when(*filter, std::mem::take(key)).end()?;
    }
    if !params.distinct {
        append_sort_keys(function, &mut params.args, params.order_by.clone(), siblings);
    }
    Ok(())
}

/// Returns the kind of a function that can take sort keys but has none yet.
fn find_unordered_kind(name: &str) -> Option<Kind> {
    let entry = find_entry(name).filter(|entry| *entry.arity.end() != VARIADIC)?;
    matches!(entry.kernel, Kind::List | Kind::Concatenation).then_some(entry.kernel)
}

fn find_collected_value(call: &Expr) -> Option<&Expr> {
    match call {
        Expr::Alias(alias) => find_collected_value(&alias.expr),
        Expr::AggregateFunction(call) => find_unordered_kind(call.func.name()).and(call.params.args.first()),
        Expr::WindowFunction(call) => find_unordered_kind(call.fun.name()).and(call.params.args.first()),
        _ => None,
    }
}

fn append_sort_keys(function: &mut Arc<AggregateUDF>, args: &mut Vec<Expr>, mut order: Vec<SortExpr>, siblings: &[Expr]) {
    let Some(kind) = find_unordered_kind(function.name()) else { return };
    // Lists that are collected together must stay aligned, so each is sorted by the values of the earlier ones first.
    let earlier = siblings.iter().filter_map(find_collected_value).take_while(|value| args.first() != Some(*value));
    order.extend(earlier.map(|value| value.clone().sort(/* asc */ true, /* nulls_first */ false)));
    let ordered = FUNCTIONS.iter().find(|entry| entry.kernel == kind && *entry.arity.end() == VARIADIC);
    let Some(ordered) = ordered.filter(|_| !order.is_empty()) else { return };
    if kind == Kind::Concatenation && args.len() == 1 {
        args.push(lit(""));
    }
    args.push(lit(order.iter().map(encode_direction).collect::<String>()));
    args.extend(order.into_iter().map(|key| key.expr));
    *function = Arc::new(AggregateUDF::from(ordered.with_name(format!("spark_{}", ordered.name()))));
}

/// Returns `a` for ascending or `d` for descending, in upper case if nulls come first.
fn encode_direction(key: &SortExpr) -> char {
    let letter = if key.asc { 'a' } else { 'd' };
    if key.nulls_first { letter.to_ascii_uppercase() } else { letter }
}

pub(super) fn decode_direction(letter: char) -> SortOptions {
    SortOptions { descending: letter.eq_ignore_ascii_case(&'d'), nulls_first: letter.is_ascii_uppercase() }
}

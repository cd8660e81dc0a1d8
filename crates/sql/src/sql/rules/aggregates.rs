//! Determinism rules for aggregates.
//!
//! Order-sensitive aggregates get a total order, approximate aggregates are replaced by exact ones, and aggregates that
//! are not known to be deterministic are rejected.

use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::functions_aggregate::median;
use datafusion::logical_expr::expr::AggregateFunction;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Aggregate, AggregateUDF, Expr, ExprSchemable, LogicalPlan, cast};

use super::ties::break_by_exprs;
use super::{intervals, refuse};
use crate::functions;
use crate::optimizer::restore;

/// Aggregates whose result depends on the order of their rows.
pub(super) const ORDERED: [&str; 5] = ["array_agg", "string_agg", "first_value", "last_value", "nth_value"];

/// Aggregates whose result does not depend on row order or partitioning, even for floats.
const COMMUTATIVE: [&str; 33] = [
    "approx_distinct",
    "ascending_array",
    "ascending_string",
    "avg",
    "bit_and",
    "bit_or",
    "bit_xor",
    "bool_and",
    "bool_or",
    "corr",
    "count",
    "covar_pop",
    "covar_samp",
    "grouping",
    "max",
    "median",
    "min",
    "only_row",
    "percentile_cont",
    "regr_avgx",
    "regr_avgy",
    "regr_count",
    "regr_intercept",
    "regr_r2",
    "regr_slope",
    "regr_sxx",
    "regr_sxy",
    "regr_syy",
    "stddev",
    "stddev_pop",
    "sum",
    "var",
    "var_pop",
];

/// The way an aggregate function is made deterministic.
pub(super) enum Kind {
    /// The result does not depend on row order.
    Commutative,
    /// The function needs a total order.
    Ordered,
    /// The function is replaced by this exact one, which takes the given number of leading arguments.
    Exact(Arc<AggregateUDF>, usize),
}

/// Classifies an aggregate function by name, or rejects it.
pub(super) fn kind(name: &str) -> Result<Kind> {
    match name {
        _ if ORDERED.contains(&name) => Ok(Kind::Ordered),
        _ if COMMUTATIVE.contains(&name) => Ok(Kind::Commutative),
        _ if functions::significance::names().any(|test| test == name) => Ok(Kind::Commutative),
        "any_value" => Ok(Kind::Exact(functions::extremes::min(), 1)),
        "approx_median" => Ok(Kind::Exact(median::median_udaf(), 1)),
        "approx_percentile_cont" => Ok(Kind::Exact(functions::percentile::percentile_cont(), 2)),
        "approx_percentile_cont_with_weight" => refuse(
            "`approx_percentile_cont_with_weight` depends on the order in which partial results are merged",
            "use percentile_cont, with each row repeated according to its weight",
        ),
        other => refuse(format!("the aggregate `{other}` is not known to be deterministic"), "use a different aggregate"),
    }
}

/// Applies the rules to the functions of an aggregate node, preserving its column names and types.
pub(super) fn rewrite(node: Aggregate) -> Result<Transformed<LogicalPlan>> {
    let names = NamePreserver::new_for_projection();
    let mut exprs = Vec::with_capacity(node.aggr_expr.len());
    for expr in &node.aggr_expr {
        let saved = names.save(expr);
        exprs.push(saved.restore(function(expr.clone(), &node)?));
    }
    if exprs == node.aggr_expr {
        return Ok(Transformed::no(LogicalPlan::Aggregate(node)));
    }
    let before = Arc::clone(&node.schema);
    let node = Aggregate::try_new(node.input, node.group_expr, exprs)?;
    Ok(Transformed::yes(restore::columns(LogicalPlan::Aggregate(node), &before)?))
}

fn function(expr: Expr, node: &Aggregate) -> Result<Expr> {
    let mut call = match expr.unalias() {
        Expr::AggregateFunction(call) => call,
        other => return Ok(other),
    };
    intervals::aggregated(&mut call, node.input.schema())?;
    match kind(call.func.name())? {
        Kind::Commutative if call.func.name() == "avg" => {
            // Give an untyped `NULL` argument a type, because `avg` cannot accumulate it otherwise.
            for argument in &mut call.params.args {
                if argument.get_type(node.input.schema())?.is_null() {
                    *argument = cast(std::mem::take(argument), DataType::Float64);
                }
            }
        }
        Kind::Commutative => {}
        Kind::Ordered => order(&mut call, node)?,
        Kind::Exact(exact, arguments) => {
            call.func = exact;
            call.params.args.truncate(arguments);
        }
    }
    Ok(Expr::AggregateFunction(call))
}

/// Makes the call's ORDER BY total by appending its arguments. Rows that still tie are interchangeable for the
/// function.
fn order(call: &mut AggregateFunction, node: &Aggregate) -> Result<()> {
    if call.params.order_by.is_empty() {
        let name = call.func.name();
        let distinct = if call.params.distinct { "DISTINCT " } else { "" };
        return refuse(
            format!("`{name}` without ORDER BY depends on the order in which rows arrive"),
            format!("write {name}({distinct}x … ORDER BY x …)"),
        );
    }
    // Remove duplicate sort keys: they have no effect, and DataFusion fails on them.
    let mut seen = Vec::new();
    call.params.order_by.retain(|s| match seen.contains(&s.expr) {
        true => false,
        false => {
            seen.push(s.expr.clone());
            true
        }
    });
    break_by_exprs(&mut call.params.order_by, &call.params.args, node.input.schema())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use crate::session::create_session;
    use crate::stores::{StoreOptions, Stores};

    #[test]
    fn every_aggregate_of_the_session_has_been_thought_about() {
        let session = create_session(&Stores::new(StoreOptions::default()).unwrap(), 0);
        for (name, function) in session.state().aggregate_functions() {
            let refused = kind(function.name()).is_err();
            assert_eq!(refused, function.name() == "approx_percentile_cont_with_weight", "{name}");
        }
    }
}

//! Arguments of window functions that DataFusion accepts only as constants.
//!
//! A default of `lag` or `lead` that depends on the row becomes a CASE above the window. Other such arguments are rejected.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::expr::NullTreatment;
use datafusion::logical_expr::{Expr, LogicalPlan, Projection, Window, cast, ident, lit, when};
use sheaf_sql_core::rejection::reject;
use sheaf_sql_core::traversal::TreeTraversal;

pub(super) fn rewrite(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Window(window) = &node else { return Ok(Transformed::no(node)) };
    let mut calls = Vec::new();
    let mut replaced_outputs = Vec::new();
    for (position, expr) in (window.input.schema().fields().len()..).zip(&window.window_expr) {
        let Expr::WindowFunction(mut shift) = expr.clone().unalias() else { return Ok(Transformed::no(node)) };
        let name = shift.fun.name();
        let count = match name {
            "lag" | "lead" | "nth_value" => shift.params.args.get(1),
            "ntile" => shift.params.args.first(),
            _ => None,
        };
        if let Some(count) = count.filter(|count| depends_on_rows(count)) {
            let problem = format!("`{name}` needs a constant number, but has `{}`", count.human_display());
            return reject(problem, "use a literal or a parameter, or choose among several calls with CASE");
        }
        if !matches!((name, shift.params.args.as_slice()), ("lag" | "lead", [_, _, default]) if depends_on_rows(default)) {
            calls.push(expr.clone());
            continue;
        }

        // A second call tells a missing row from a null value.
        let default = shift.params.args.remove(2);
        let mut is_missing = shift.clone();
        is_missing.params.args[0] = match shift.params.null_treatment {
            Some(NullTreatment::IgnoreNulls) => when(shift.params.args[0].clone().is_not_null(), lit(false)).end()?,
            _ => lit(false),
        };
        is_missing.params.args.push(lit(true));
        let (qualifier, field) = window.schema.qualified_field(position);
        let missing_name = format!("{} is missing", field.name());
        calls.push(Expr::WindowFunction(shift).alias(field.name()));
        calls.push(Expr::WindowFunction(is_missing).alias(&missing_name));

        // Like a constant default, this one takes the type of the value.
        let value = when(ident(missing_name), cast(default, field.data_type().clone())).otherwise(ident(field.name()))?;
        replaced_outputs.push((position, value.alias_qualified(qualifier.cloned(), field.name())));
    }
    if replaced_outputs.is_empty() {
        return Ok(Transformed::no(node));
    }

    let mut outputs: Vec<Expr> = window.schema.columns().into_iter().map(Expr::Column).collect();
    for (position, value) in replaced_outputs {
        outputs[position] = value;
    }
    let input = LogicalPlan::Window(Window::try_new(calls, Arc::clone(&window.input))?);
    Ok(Transformed::yes(LogicalPlan::Projection(Projection::try_new(outputs, Arc::new(input))?)))
}

fn depends_on_rows(expr: &Expr) -> bool {
    use Expr as E;
    let reads = |part: &Expr| matches!(part, E::Column(_) | E::OuterReferenceColumn(..) | E::ScalarSubquery(_) | E::Exists(_));
    expr.exists(|part| Ok(reads(part))).unwrap_or(true)
}

//! Resolves name collisions between different aggregate calls.
//!
//! DataFusion identifies an aggregate by a generated name that omits casts and parentheses. `sum((a + b) * c)` and
//! `sum(a + b * c)` get the same name, and cannot appear in one SELECT. Adding an always-true FILTER makes the names
//! differ.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use datafusion::execution::SessionState;
use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, Function, ObjectNamePart, Statement, Value};
use sheaf_sql_syntax::default_dialect::walk::visit_expressions;

/// Returns whether the planning error with this message may have been caused by such a collision.
pub(crate) fn is_name_collision(text: &str) -> bool {
    text.contains("duplicate unqualified field name") || text.starts_with("windows require unique expression names")
}

/// Adds a distinct FILTER to all but the first of each set of colliding calls. Identical calls stay identical.
pub(crate) fn disambiguate_aggregates(statement: &mut Statement, state: &SessionState) {
    let mut calls_by_key: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let _ = visit_expressions(statement, |expr| {
        if let Expr::Function(call) = expr
            && accepts_filter(call, state)
        {
            let (distinct_calls, call_sql) = (calls_by_key.entry(collision_key(call)).or_default(), call.to_string());
            let index = distinct_calls.iter().position(|other| *other == call_sql).unwrap_or(distinct_calls.len());
            if index == distinct_calls.len() {
                distinct_calls.push(call_sql);
            }
            if index > 0 {
                add_unique_filter(call, index);
            }
        }
        ControlFlow::<()>::Continue(())
    });
}

fn accepts_filter(call: &Function, state: &SessionState) -> bool {
    let Some(name) = call.name.0.last().and_then(ObjectNamePart::as_ident) else { return false };
    let name = name.value.to_ascii_lowercase();
    let rejects_filter_in_window = name == "array_agg" || state.window_functions().contains_key(&name);
    state.aggregate_functions().contains_key(&name) && !(call.over.is_some() && rejects_filter_in_window)
}

/// Returns a key that colliding calls share: the call without casts, parentheses, qualifiers or quotes.
fn collision_key(call: &Function) -> String {
    let mut call = Expr::Function(call.clone());
    let _ = visit_expressions(&mut call, |expr| {
        let unwrapped = match &*expr {
            Expr::Cast { expr: inner, .. } | Expr::Nested(inner) => Some(Expr::clone(inner)),
            Expr::CompoundIdentifier(parts) => parts.last().cloned().map(Expr::Identifier),
            _ => None,
        };
        if let Some(unwrapped) = unwrapped {
            *expr = unwrapped;
        }
        ControlFlow::<()>::Continue(())
    });
    call.to_string().to_lowercase().replace('"', "")
}

/// Adds the always-true condition `index = index` to the FILTER of a call.
fn add_unique_filter(call: &mut Function, index: usize) {
    let number = || Box::new(Expr::value(Value::Number(index.to_string(), /* long */ false)));
    let always_true = Box::new(Expr::BinaryOp { left: number(), op: BinaryOperator::Eq, right: number() });
    call.filter = Some(match call.filter.take() {
        Some(left) => Box::new(Expr::BinaryOp { left, op: BinaryOperator::And, right: always_true }),
        None => always_true,
    });
}

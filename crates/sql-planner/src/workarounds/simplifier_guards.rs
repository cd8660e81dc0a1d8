//! Guards against expression simplifications of DataFusion 55 that change the result.
//!
//! * A boolean CASE becomes AND and OR, which evaluate a branch for the rows that its condition excludes
//!   (<https://github.com/apache/datafusion/pull/25143>).
//! * `x ^ x` becomes 0 even if `x` is null, and `-x & x` is folded as if `-` were the bitwise NOT.
//! * Two IN lists over one value are intersected or subtracted as sets, which ignores nulls. This and the XOR are
//!   <https://github.com/apache/datafusion/issues/24246>.
//! * A long IN list compares floats by their bits, so 0.0 does not match -0.0.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{BinaryExpr, Case, Expr, ExprSchemable, LogicalPlan, Operator, binary_expr, lit};
use sheaf_sql_core::traversal::{PlanTraversal, TreeTraversal};
use sheaf_sql_functions::workarounds::keep_cast::{keep_cast, unwrap_keep_cast};

use super::decorrelation::contains_subquery;

/// Guards CASE, the bitwise operators and IN lists of columns, before optimization. Doing so twice is harmless.
pub(crate) fn guard_expression(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    expr.transform_up(|expr| {
        Ok(match expr {
            // The simplifier leaves `CASE true WHEN …` alone.
            Expr::Case(case) if must_stay_lazy(&case, schema)? => {
                Transformed::yes(Expr::Case(Case { expr: Some(Box::new(lit(true))), ..case }))
            }
            // The simplifier would turn this call into a CASE, and flatten that.
            Expr::ScalarFunction(mut call) if call.name() == "coalesce" && has_fallible_fallback(&call.args, schema)? => {
                let else_expr = call.args.pop().map(Box::new);
                let branches = call.args.into_iter().map(|value| (Box::new(value.clone().is_not_null()), Box::new(value)));
                Transformed::yes(Expr::Case(Case::new(Some(Box::new(lit(true))), branches.collect(), else_expr)))
            }
            // Adding zero turns -0.0 into 0.0. Constant lists are left to `match_both_zeros`, so that they still prune.
            Expr::InList(mut list) if list.list.iter().any(Expr::any_column_refs) => {
                let mut is_changed = false;
                for value in list.list.iter_mut().chain([list.expr.as_mut()]) {
                    if value.get_type(schema).is_ok_and(|data_type| data_type.is_floating()) {
                        *value = std::mem::take(value) + lit(0.0_f32);
                        is_changed = true;
                    }
                }
                Transformed::new_transformed(Expr::InList(list), is_changed)
            }
            // The operands get different wrappers, so that they never look equal, whatever is inlined into them.
            Expr::BinaryExpr(BinaryExpr { left, op, right }) if is_bitwise(op) && unwrap_keep_cast(&right).is_none() => {
                Transformed::yes(binary_expr(keep_cast(*left), op, keep_cast(keep_cast(*right))))
            }
            other => Transformed::no(other),
        })
    })
}

fn is_bitwise(op: Operator) -> bool {
    matches!(op, Operator::BitwiseXor | Operator::BitwiseAnd | Operator::BitwiseOr)
}

/// Returns whether the simplifier may flatten a CASE in which a guarded part can fail.
fn must_stay_lazy(case: &Case, schema: &DFSchema) -> Result<bool> {
    let results = || case.when_then_expr.iter().map(|(_, result)| result.as_ref()).chain(case.else_expr.as_deref());
    // A comparison with a literal is moved into literal results, which makes them boolean.
    let may_flatten = case.expr.is_none()
        && (results().all(|result| matches!(result, Expr::Literal(..)))
            || results().any(|result| matches!(result.get_type(schema), Ok(DataType::Boolean))));
    if !may_flatten {
        return Ok(false);
    }
    for part in results().chain(case.when_then_expr.iter().skip(1).map(|(condition, _)| condition.as_ref())) {
        if part.exists(|expr| Ok(may_fail(expr)))? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns whether the arguments of `coalesce` are boolean, and one after the first can fail.
fn has_fallible_fallback(args: &[Expr], schema: &DFSchema) -> Result<bool> {
    // The CASE repeats arguments, which would grow exponentially with nesting.
    let is_guard = |expr: &Expr| matches!(expr, Expr::Case(case) if case.expr.is_some());
    let mut is_fallible = false;
    for (index, arg) in args.iter().enumerate() {
        let is_repeated = index + 1 < args.len();
        if !matches!(arg.get_type(schema), Ok(DataType::Boolean)) || (is_repeated && arg.exists(|expr| Ok(is_guard(expr)))?) {
            return Ok(false);
        }
        is_fallible |= index > 0 && arg.exists(|expr| Ok(may_fail(expr)))?;
    }
    Ok(is_fallible)
}

fn may_fail(expr: &Expr) -> bool {
    match expr {
        Expr::BinaryExpr(binary) => binary.op.is_numerical_operators(),
        Expr::Cast(cast) => !matches!(*cast.expr, Expr::Literal(..)),
        other => matches!(other, Expr::ScalarFunction(_) | Expr::Negative(_)),
    }
}

/// Hides one of two IN lists that the simplifier would combine. It runs before each pass, because filters get merged.
pub(crate) fn separate_in_lists(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    rewrite_matches(node, combines_in_lists, |expr| match expr {
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => binary_expr(*left, op, keep_cast(*right)),
        other => other,
    })
}

fn combines_in_lists(expr: &Expr) -> bool {
    let Expr::BinaryExpr(BinaryExpr { left, op: op @ (Operator::And | Operator::Or), right }) = expr else { return false };
    let Some((value, right_negated)) = as_in_list(right) else { return false };
    // The union of two lists is computed correctly.
    as_in_list(left)
        .is_some_and(|(other, left_negated)| other == value && (*op == Operator::And || left_negated || right_negated))
}

/// Returns the tested value, and whether the test is negated, if the simplifier may turn `expr` into an IN list.
fn as_in_list(expr: &Expr) -> Option<(&Expr, bool)> {
    match expr {
        Expr::InList(list) => Some((without_cast(&list.expr), list.negated)),
        Expr::ScalarFunction(call) if call.name() == "array_has" => Some((without_cast(call.args.last()?), false)),
        // A constant operand, such as a test of a parameter, may be folded away.
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::And | Operator::Or, right }) if is_constant(right) => as_in_list(left),
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::And | Operator::Or, right }) if is_constant(left) => as_in_list(right),
        Expr::Not(inner) => as_in_list(inner).map(|(value, negated)| (value, !negated)),
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) => {
            let test = as_alternative(right)?;
            (as_alternative(left)? == test).then_some(test)
        }
        _ => None,
    }
}

/// Does the same as [`as_in_list`] for an operand of OR, where an equality counts as a list of one item.
fn as_alternative(expr: &Expr) -> Option<(&Expr, bool)> {
    match expr {
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) => {
            Some((without_cast(if left.any_column_refs() { left } else { right }), false))
        }
        other => as_in_list(other),
    }
}

fn is_constant(expr: &Expr) -> bool {
    match expr {
        // Chains grow to the left, so this order finds a column early.
        Expr::BinaryExpr(binary) => is_constant(&binary.right) && is_constant(&binary.left),
        _ => !expr.any_column_refs() && !expr.contains_outer() && !contains_subquery(expr),
    }
}

fn without_cast(expr: &Expr) -> &Expr {
    if let Expr::Cast(cast) = expr { without_cast(&cast.expr) } else { expr }
}

/// Adds the other floating-point zero to each IN list that has one. It runs after constants are folded.
pub(crate) fn match_both_zeros(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let lacks_zero = |expr: &Expr| matches!(expr, Expr::InList(list) if missing_zero(&list.list).is_some());
    rewrite_matches(node, lacks_zero, |mut expr| {
        if let Expr::InList(list) = &mut expr {
            let zero = missing_zero(&list.list);
            list.list.extend(zero);
        }
        expr
    })
}

fn missing_zero(items: &[Expr]) -> Option<Expr> {
    let opposite = items.iter().find_map(|item| match item {
        Expr::Literal(ScalarValue::Float64(Some(value)), _) if *value == 0.0 => Some(lit(-*value)),
        Expr::Literal(ScalarValue::Float32(Some(value)), _) if *value == 0.0 => Some(lit(-*value)),
        _ => None,
    });
    // Literals are compared by their bits.
    opposite.filter(|zero| !items.contains(zero))
}

/// Rewrites the matching subexpressions of a node, and keeps its column names.
fn rewrite_matches(
    node: LogicalPlan,
    is_match: fn(&Expr) -> bool,
    rewrite: fn(Expr) -> Expr,
) -> Result<Transformed<LogicalPlan>> {
    let search = node.apply_expressions_dyn(|expr| {
        Ok(if expr.exists(|part| Ok(is_match(part)))? { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })?;
    if search != TreeNodeRecursion::Stop {
        return Ok(Transformed::no(node));
    }
    let name_preserver = NamePreserver::new(&node);
    let rewrite_preserving_name = |expr: Expr| -> Result<Transformed<Expr>> {
        let saved_name = name_preserver.save(&expr);
        let rewritten =
            expr.transform_up(|part| Ok(if is_match(&part) { Transformed::yes(rewrite(part)) } else { Transformed::no(part) }))?;
        Ok(rewritten.update_data(|expr| saved_name.restore(expr)))
    };
    node.map_expressions_dyn(|expr| match &expr {
        Expr::GroupingSet(_) => expr.map_children(rewrite_preserving_name),
        _ => rewrite_preserving_name(expr),
    })
}

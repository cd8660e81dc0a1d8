//! Attaches `IGNORE NULLS` to the correct function.
//!
//! In `first_value(abs(x) IGNORE NULLS)`, sqlparser attaches the clause to `abs`, where it has no effect.

use datafusion::sql::sqlparser::ast::{Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, NullTreatment};

/// Moves a null treatment clause from the end of a call's last argument to the call itself.
pub(crate) fn hoist_null_treatment(expr: &mut Expr) {
    let Expr::Function(call) = expr else { return };
    if call.null_treatment.is_none()
        && let FunctionArguments::List(list) = &mut call.args
        && let Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(last))) = list.args.last_mut()
    {
        call.null_treatment = take_trailing_null_treatment(last);
    }
}

/// Removes and returns the null treatment clause of the call that `expr` ends with.
fn take_trailing_null_treatment(expr: &mut Expr) -> Option<NullTreatment> {
    match expr {
        Expr::Function(Function { null_treatment, over: None, .. }) => null_treatment.take(),
        Expr::BinaryOp { right, .. } => take_trailing_null_treatment(right),
        Expr::UnaryOp { expr, .. } => take_trailing_null_treatment(expr),
        _ => None,
    }
}

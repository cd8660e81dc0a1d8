//! `first_value(abs(x) IGNORE NULLS)`: the parser takes IGNORE NULLS for a word of `abs`, where nobody looks for it.

use datafusion::sql::sqlparser::ast::{Expr, Function, FunctionArg, FunctionArgExpr, FunctionArguments, NullTreatment};

/// Gives a function the treatment of nulls that stands at the end of its arguments.
pub(super) fn outwards(expr: &mut Expr) {
    let Expr::Function(call) = expr else { return };
    if call.null_treatment.is_none()
        && let FunctionArguments::List(list) = &mut call.args
        && let Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(last))) = list.args.last_mut()
    {
        call.null_treatment = at_the_end(last);
    }
}

/// Takes it from the call that an expression ends with.
fn at_the_end(expr: &mut Expr) -> Option<NullTreatment> {
    match expr {
        Expr::Function(Function { null_treatment, over: None, .. }) => null_treatment.take(),
        Expr::BinaryOp { right, .. } => at_the_end(right),
        Expr::UnaryOp { expr, .. } => at_the_end(expr),
        _ => None,
    }
}

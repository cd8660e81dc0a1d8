//! Replaces numeric operators with the overflow-checked, NaN-canonicalizing function in
//! [`sheaf_sql_functions::default_dialect::arithmetic`].

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr::BinaryExpr;
use datafusion::logical_expr::{Expr, ExprSchemable};
use sheaf_sql_core::traversal::TreeTraversal;
use sheaf_sql_functions::default_dialect::arithmetic::calculate;

/// Replaces the arithmetic operators in `expr` with `calculate` calls.
pub(super) fn rewrite_checked_arithmetic(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    expr.transform_up(|expr| {
        let Expr::BinaryExpr(BinaryExpr { left, op, right }) = &expr else { return Ok(Transformed::no(expr)) };
        // Leave expressions with type errors for the planner to report.
        let (Ok(left_type), Ok(right_type)) = (left.get_type(schema), right.get_type(schema)) else {
            return Ok(Transformed::no(expr));
        };
        Ok(match calculate(*op, (left, &left_type), (right, &right_type)) {
            Some(call) => Transformed::yes(call),
            None => Transformed::no(expr),
        })
    })
}

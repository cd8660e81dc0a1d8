//! Float equality in `count(DISTINCT a, b)`, which counts structs. DataFusion compares their fields by their bits.

use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Expr, ExprSchemable, lit};
use sheaf_sql_core::traversal::TreeTraversal;

/// The prefix of the field names of those structs.
pub(crate) const FIELD_PREFIX: &str = "__distinct_";

/// Adds zero to each float field, which turns -0.0 into 0.0, and all NaNs into one.
pub(super) fn normalize_floats(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let is_marked = |name: &Expr| matches!(name, Expr::Literal(text, _) if text.to_string().starts_with(FIELD_PREFIX));
    expr.transform_up(|expr| match expr {
        Expr::ScalarFunction(mut call) if call.name() == "named_struct" && call.args.first().is_some_and(is_marked) => {
            for value in &mut call.args {
                if value.get_type(schema)?.is_floating() {
                    *value = std::mem::take(value) + lit(0.0_f32);
                }
            }
            Ok(Transformed::yes(Expr::ScalarFunction(call)))
        }
        other => Ok(Transformed::no(other)),
    })
}

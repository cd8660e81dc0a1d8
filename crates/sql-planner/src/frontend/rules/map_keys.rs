//! Map subscripts whose key is computed, or is an integer of another width than the keys of the map.
//!
//! DataFusion plans `m[k]` as `get_field`, which accepts only a constant of exactly the key type.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::functions_nested::expr_fn::{array_element, map_extract};
use datafusion::logical_expr::{Expr, ExprSchemable, lit, try_cast};
use sheaf_sql_core::traversal::TreeTraversal;
use sheaf_sql_functions::workarounds::null_fields::null_fields;

/// Rewrites such subscripts to calls of `map_extract`.
pub(super) fn rewrite_subscripts(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    expr.transform_up(|expr| {
        Ok(match build_lookup(&expr, schema) {
            Some(lookup) => Transformed::yes(lookup),
            None => Transformed::no(expr),
        })
    })
}

fn build_lookup(expr: &Expr, schema: &DFSchema) -> Option<Expr> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let ("get_field", [map, key]) = (call.name(), &call.args[..]) else { return None };
    let DataType::Map(entries, _) = map.get_type(schema).ok()? else { return None };
    let DataType::Struct(fields) = entries.data_type() else { return None };
    let (stored, given) = (fields.first()?.data_type(), key.get_type(schema).ok()?);
    let is_text = |data_type: &DataType| matches!(data_type, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View);
    let needs_lookup = match *stored == given {
        true => !matches!(key, Expr::Literal(..)),
        // Any other cast could change the key.
        false => (stored.is_integer() && given.is_integer()) || (is_text(stored) && is_text(&given)),
    };
    // A key outside the range of the stored type becomes null, and finds nothing.
    needs_lookup.then(|| {
        array_element(map_extract(null_fields().call(vec![map.clone()]), try_cast(key.clone(), stored.clone())), lit(1_i64))
    })
}

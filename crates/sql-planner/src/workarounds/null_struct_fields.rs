//! Makes every field of a null struct, and every entry of a null map, read as null.
//!
//! Arrow lets the children of a null value hold anything, and DataFusion 55 returns them as they are
//! (<https://github.com/apache/datafusion/issues/25120>). Each field access therefore goes through `null_fields` first.
//! That also keeps the optimizer from moving field accesses below joins, which fails for computed join keys (unreported).

use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Expr, LogicalPlan, Unnest};
use sheaf_sql_core::traversal::TreeTraversal;
use sheaf_sql_functions::workarounds::null_fields::null_fields;

use crate::workarounds::decorrelation::{columns, project};

/// Guards each field access in an expression.
pub(crate) fn guard_accesses(expr: Expr) -> Result<Transformed<Expr>> {
    expr.transform_up(|expr| match expr {
        Expr::ScalarFunction(call) if call.name() == "get_field" && call.args.len() >= 2 => {
            // One call can follow a whole path, and any struct on it can be null.
            let access_field = |parent: Expr, field: Expr| call.func.call(vec![null_fields().call(vec![parent]), field]);
            Ok(Transformed::yes(call.args[1..].iter().cloned().fold(call.args[0].clone(), access_field)))
        }
        other => Ok(Transformed::no(other)),
    })
}

/// Guards the structs that an `unnest` expands into columns. Other nodes are returned unchanged.
pub(crate) fn guard_unnest(node: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let unnest = match node {
        LogicalPlan::Unnest(unnest) if !unnest.struct_type_columns.is_empty() => unnest,
        other => return Ok(Transformed::no(other)),
    };
    let mut exprs = columns(&unnest.input);
    for &index in &unnest.struct_type_columns {
        let (table, field) = unnest.input.schema().qualified_field(index);
        exprs[index] = null_fields().call(vec![exprs[index].clone()]).alias_qualified(table.cloned(), field.name());
    }
    let input = project(unnest.input.as_ref().clone(), exprs)?;
    Ok(Transformed::yes(LogicalPlan::Unnest(Unnest { input: input.into(), ..unnest })))
}

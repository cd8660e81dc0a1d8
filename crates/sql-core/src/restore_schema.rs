//! Restores the output schema of a rewritten plan node: the same column order, names and types.

use std::sync::Arc;

use datafusion::common::{Column, DFSchema, Result};
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, Projection, cast};

/// Returns `plan`, with a projection on top if its columns differ from `original_schema`.
pub fn restore_columns(plan: LogicalPlan, original_schema: &DFSchema) -> Result<LogicalPlan> {
    let mut types = original_schema.fields().iter().zip(plan.schema().fields());
    if original_schema.columns() == plan.schema().columns() && types.all(|(a, b)| a.data_type() == b.data_type()) {
        return Ok(plan);
    }
    let mut exprs = Vec::with_capacity(original_schema.fields().len());
    for (qualifier, field) in original_schema.iter() {
        let column = Expr::Column(Column::from((qualifier, field)));
        // An exact function may return a wider type than the approximation that it replaces.
        exprs.push(match column.get_type(plan.schema())? == *field.data_type() {
            true => column,
            false => cast(column, field.data_type().clone()).alias_qualified(qualifier.cloned(), field.name()),
        });
    }
    Ok(LogicalPlan::Projection(Projection::try_new(exprs, Arc::new(plan))?))
}

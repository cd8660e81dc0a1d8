//! Tie-breaking: extends a sort order with further keys to make it total.

use std::collections::HashSet;

use arrow::datatypes::DataType;
use arrow::row::{RowConverter, SortField};
use datafusion::common::{Column, DFSchema, Result};
use datafusion::logical_expr::{Expr, SortExpr};
use sheaf_sql_core::bundle_schema;

use super::reject;
use super::required_columns::RequiredColumns;
use crate::frontend::bundles::sort_key;

/// The number of columns from which ties are broken by one combined key.
const COMBINED_KEY_THRESHOLD: usize = 1_000;

/// Appends the required columns of `schema` to `order`, except those already in it and those in `constant_exprs`, which
/// are constant among the rows being sorted. Afterward, rows can tie only if they are equal in every required column.
pub(super) fn break_ties_by_columns(
    order: &mut Vec<SortExpr>,
    schema: &DFSchema,
    required: &RequiredColumns,
    constant_exprs: &[Expr],
) -> Result<()> {
    let columns = schema.iter().enumerate().filter(|(i, _)| required.contains(*i)).map(|(_, field)| field);
    let existing_keys: HashSet<&Column> = order
        .iter()
        .flat_map(|key| sort_key::compared_values(&key.expr))
        .chain(constant_exprs)
        .filter_map(Expr::try_as_col)
        .collect();
    let (mut keys, mut has_bundle) = (Vec::new(), false);
    for (qualifier, field) in columns {
        let column = Column::from((qualifier, field));
        if !existing_keys.contains(&column) && !field.data_type().is_null() {
            let key = Expr::Column(column);
            check_sortable(&key, field.data_type())?;
            has_bundle |= bundle_schema::bundle_members(field).is_some();
            keys.push(key);
        }
    }
    // A bundle is a struct that stands for many columns of a wide table. It must be sorted by those columns, which
    // `tie_breaker` does.
    if has_bundle || keys.len() >= COMBINED_KEY_THRESHOLD {
        keys = vec![sort_key::tie_breaker().call(keys)];
    }
    // Sort ascending, with nulls last.
    order.extend(keys.into_iter().map(|key| key.sort(/* asc */ true, /* nulls_first */ false)));
    Ok(())
}

/// Appends the expressions that are not yet in `order` as further sort keys.
pub(super) fn break_ties_by_exprs<'a>(
    order: &mut Vec<SortExpr>,
    exprs: impl IntoIterator<Item = &'a Expr>,
    schema: &DFSchema,
) -> Result<()> {
    use datafusion::logical_expr::ExprSchemable;
    for expr in exprs {
        let expr = expr.clone().unalias();
        let data_type = expr.get_type(schema)?;
        add_sort_key(order, expr, &data_type)?;
    }
    Ok(())
}

/// Appends `expr` to `order`, unless it is already there or is constant.
fn add_sort_key(order: &mut Vec<SortExpr>, expr: Expr, data_type: &DataType) -> Result<()> {
    let is_present = order.iter().any(|s| s.expr == expr);
    if is_present || data_type.is_null() || matches!(expr, Expr::Literal(..)) {
        return Ok(());
    }
    check_sortable(&expr, data_type)?;
    // Sort ascending, with nulls last.
    order.push(expr.sort(/* asc */ true, /* nulls_first */ false));
    Ok(())
}

/// Rejects a sort key of a type that Arrow cannot sort.
fn check_sortable(expr: &Expr, data_type: &DataType) -> Result<()> {
    if !RowConverter::supports_fields(&[SortField::new(data_type.clone())]) {
        return reject(
            format!(
                "`{}` has the type {data_type}, which cannot be sorted, so the row order is not deterministic",
                expr.schema_name()
            ),
            "remove it, or select only the fields that you need",
        );
    }
    Ok(())
}

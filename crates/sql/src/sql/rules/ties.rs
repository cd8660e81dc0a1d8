//! Ties of an order, broken by what else can tell two rows apart.

use std::collections::HashSet;

use arrow::datatypes::DataType;
use arrow::row::{RowConverter, SortField};
use datafusion::common::{Column, DFSchema, Result};
use datafusion::logical_expr::{Expr, SortExpr};

use super::refuse;
use super::wanted::Wanted;
use crate::bundle_schema;
use crate::sql::bundles::sort_key;

/// From this number of columns on, ties are broken by one key that combines them.
const MANY_KEYS: usize = 1_000;

/// Appends the wanted columns of a schema that neither stand in the order yet nor are the same for all rows that are
/// ordered together (`fixed`). Afterwards only rows that agree in every wanted column can tie.
pub(super) fn break_by_columns(order: &mut Vec<SortExpr>, schema: &DFSchema, wanted: &Wanted, fixed: &[Expr]) -> Result<()> {
    let columns = schema.iter().enumerate().filter(|(i, _)| wanted.has(*i)).map(|(_, field)| field);
    let known: HashSet<&Column> =
        order.iter().flat_map(|key| sort_key::compared_values(&key.expr)).chain(fixed).filter_map(Expr::try_as_col).collect();
    let (mut keys, mut has_bundle) = (Vec::new(), false);
    for (qualifier, field) in columns {
        let column = Column::from((qualifier, field));
        if !known.contains(&column) && !field.data_type().is_null() {
            let key = Expr::Column(column);
            check_ordered(&key, field.data_type())?;
            has_bundle |= bundle_schema::members(field).is_some();
            keys.push(key);
        }
    }
    if has_bundle || keys.len() >= MANY_KEYS {
        keys = vec![sort_key::tie_breaker().call(keys)];
    }
    order.extend(keys.into_iter().map(|key| key.sort(true, false)));
    Ok(())
}

/// The same for expressions over a schema.
pub(super) fn break_by_exprs<'a>(
    order: &mut Vec<SortExpr>,
    exprs: impl IntoIterator<Item = &'a Expr>,
    schema: &DFSchema,
) -> Result<()> {
    use datafusion::logical_expr::ExprSchemable;
    for expr in exprs {
        let expr = expr.clone().unalias();
        let data_type = expr.get_type(schema)?;
        add(order, expr, &data_type)?;
    }
    Ok(())
}

fn add(order: &mut Vec<SortExpr>, expr: Expr, data_type: &DataType) -> Result<()> {
    let known = order.iter().any(|s| s.expr == expr);
    if known || data_type.is_null() || matches!(expr, Expr::Literal(..)) {
        return Ok(());
    }
    check_ordered(&expr, data_type)?;
    order.push(expr.sort(true, false));
    Ok(())
}

fn check_ordered(expr: &Expr, data_type: &DataType) -> Result<()> {
    if !RowConverter::supports_fields(&[SortField::new(data_type.clone())]) {
        return refuse(
            format!(
                "`{}` has the type {data_type}, which has no order, so the order of the rows is not determined",
                expr.schema_name()
            ),
            "leave it out, or select the parts of it that you need",
        );
    }
    Ok(())
}

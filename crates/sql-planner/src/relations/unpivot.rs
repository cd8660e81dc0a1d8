//! UNPIVOT: collects the listed columns of each row into a list and unnests it, so the input is read only once.

use std::collections::HashSet;

use arrow::datatypes::DataType;
use datafusion::common::{Column, DFSchema, NullHandling, Result};
use datafusion::logical_expr::planner::RelationPlannerContext;
use datafusion::logical_expr::utils::disjunction;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, cast, ident, lit};
use datafusion::sql::sqlparser::ast::{self, ExprWithAlias};
use sheaf_sql_core::rejection::reject;

use super::builder::{call, coerced_schema, columns, common_type, explode, filter, tuple_items};

const HINT: &str = "write UNPIVOT (v FOR name IN (a, b)) or UNPIVOT ((v, w) FOR name IN ((a, b), (c, d)))";

pub(super) fn plan(
    input: LogicalPlan,
    value_names: ast::Expr,
    label_name: String,
    entries: Vec<ExprWithAlias>,
    keeps_nulls: bool,
    context: &mut dyn RelationPlannerContext,
) -> Result<LogicalPlan> {
    let value_names = tuple_items(value_names).into_iter().map(to_name).collect::<Result<Vec<_>>>()?;
    let mut labels = Vec::new();
    // For each value column, its expression in every entry.
    let mut values: Vec<Vec<Expr>> = vec![Vec::new(); value_names.len()];
    for entry in entries {
        let items = tuple_items(entry.expr.clone());
        if items.len() != values.len() {
            return reject(format!("`{}` in UNPIVOT has {} columns instead of {}", entry.expr, items.len(), values.len()), HINT);
        }
        let mut names = Vec::new();
        for (item, list) in items.into_iter().zip(&mut values) {
            let value = context.sql_to_expr(item, input.schema())?;
            let sources: Vec<String> = value.column_refs().into_iter().map(|column| column.name.clone()).collect();
            if sources.len() != 1 && entry.alias.is_none() {
                return reject(format!("`{}` in UNPIVOT has no name", entry.expr), "name it with AS");
            }
            names.extend(sources);
            list.push(value);
        }
        labels.push(lit(entry.alias.map_or_else(|| names.join("_"), |alias| alias.value)));
    }
    let mentioned: HashSet<&Column> = values.iter().flatten().flat_map(Expr::column_refs).collect();
    let mut kept = columns(&input);
    kept.retain(|expr| expr.try_as_col().is_none_or(|column| !mentioned.contains(column)));
    let mut names: HashSet<String> = kept.iter().map(|expr| expr.qualified_name().1).collect();
    if let Some(name) = value_names.iter().chain([&label_name]).find(|name| !names.insert((*name).clone())) {
        return reject(format!("duplicate column name `{name}` in the result of UNPIVOT"), "choose another name");
    }

    let schema = coerced_schema(&input, context)?;
    let mut lists = vec![(call("make_array", labels, context)?, Column::new_unqualified(label_name))];
    for (items, name) in values.iter().zip(&value_names) {
        lists.push((call("make_array", cast_to_common_type(items, &schema)?, context)?, Column::new_unqualified(name)));
    }
    let rows = explode(input, kept, lists, NullHandling::Drop)?;
    match disjunction(value_names.iter().map(|name| ident(name).is_not_null())) {
        Some(has_value) if !keeps_nulls => filter(rows, has_value),
        _ => Ok(rows),
    }
}

fn to_name(expr: ast::Expr) -> Result<String> {
    match expr {
        ast::Expr::Identifier(name) => Ok(name.value),
        other => reject(format!("`{other}` in UNPIVOT is not a name for a new column"), HINT),
    }
}

fn cast_to_common_type(items: &[Expr], schema: &DFSchema) -> Result<Vec<Expr>> {
    let data_type =
        items.iter().try_fold(DataType::Null, |common, item| common_type(&common, &item.get_type(schema)?, "UNPIVOT"))?;
    Ok(items.iter().map(|item| cast(item.clone(), data_type.clone())).collect())
}

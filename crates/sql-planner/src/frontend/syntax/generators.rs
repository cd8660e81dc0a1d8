//! Other spellings of a lateral `unnest`: `LATERAL unnest(…)`, `range(column)` and `LATERAL VIEW explode(…)`.

use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArguments, Ident, Join, JoinConstraint, JoinOperator, LateralView, Select, TableAlias, TableAliasColumnDef,
    TableFactor, TableWithJoins, Value,
};
use sheaf_sql_syntax::default_dialect::syntax_nodes::function_call;

use crate::column_references::reads_columns;
use crate::relations::join_groups::{cross_join, parenthesize};
use crate::relations::series::{function_name, positional_arguments};

/// Returns the `unnest` that a call of a table function stands for, if any.
pub(in crate::frontend) fn as_unnest(table: &TableFactor) -> Option<TableFactor> {
    let (name, args, alias, with_ordinality) = match table {
        TableFactor::Function { name, args, alias, with_ordinality, .. } => (name, args, alias, *with_ordinality),
        TableFactor::Table { name, args: Some(call), alias, with_ordinality, sample: None, .. } => {
            (name, &call.args, alias, *with_ordinality)
        }
        _ => return None,
    };
    let args = positional_arguments(args).filter(|args| !args.is_empty())?;
    if name.to_string().eq_ignore_ascii_case("unnest") {
        return Some(unnest(args, alias.clone(), with_ordinality));
    }
    let name = function_name(name)?;
    if matches!(table, TableFactor::Table { .. }) && !with_ordinality && !args.iter().any(reads_columns) {
        return None;
    }
    let mut alias = alias.clone().unwrap_or_else(|| table_alias(Ident::new(name), Vec::new()));
    if alias.columns.is_empty() {
        alias.columns.push(TableAliasColumnDef::from_name(name));
    }
    Some(unnest(vec![function_call(name, args)], Some(alias), with_ordinality))
}

/// Turns the lateral views of a SELECT into joins, if they all explode a list.
pub(in crate::frontend) fn expand_lateral_views(select: &mut Select) {
    if select.lateral_views.is_empty() || select.from.is_empty() {
        return;
    }
    let Some(joins) = select.lateral_views.iter().map(to_join).collect::<Option<Vec<_>>>() else { return };
    let mut chain: TableWithJoins = select.from.remove(0);
    chain.joins.extend(select.from.drain(..).map(parenthesize).map(cross_join).chain(joins));
    select.from.push(chain);
    select.lateral_views.clear();
}

fn to_join(view: &LateralView) -> Option<Join> {
    let Expr::Function(call) = &view.lateral_view else { return None };
    let FunctionArguments::List(list) = &call.args else { return None };
    let is_outer = match (call.name.to_string().to_ascii_lowercase().as_str(), list.args.len()) {
        ("explode", 1) => view.outer,
        ("explode_outer", 1) => true,
        _ => return None,
    };
    let columns = if view.lateral_col_alias.is_empty() { vec![Ident::new("col")] } else { view.lateral_col_alias.clone() };
    let alias = table_alias(view.lateral_view_name.0.last()?.as_ident()?.clone(), columns);
    let mut join = cross_join(unnest(positional_arguments(&list.args)?, Some(alias), /* with_ordinality */ false));
    if is_outer {
        join.join_operator = JoinOperator::Left(JoinConstraint::On(Expr::value(Value::Boolean(true))));
    }
    Some(join)
}

fn unnest(array_exprs: Vec<Expr>, alias: Option<TableAlias>, with_ordinality: bool) -> TableFactor {
    TableFactor::UNNEST { alias, array_exprs, with_offset: false, with_offset_alias: None, with_ordinality }
}

fn table_alias(name: Ident, columns: Vec<Ident>) -> TableAlias {
    let columns = columns.into_iter().map(|name| TableAliasColumnDef { name, data_type: None }).collect();
    TableAlias { explicit: true, name, columns, at: None }
}

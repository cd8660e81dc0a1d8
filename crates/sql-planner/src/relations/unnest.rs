//! Lateral `unnest`: repeats each row for the elements of its lists, without a join or a shuffle.

use arrow::datatypes::DataType;
use datafusion::common::{Column, NullHandling, Result, TableReference, internal_err};
use datafusion::logical_expr::planner::RelationPlannerContext;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, cast, lit};
use datafusion::sql::sqlparser::ast::{Join, JoinConstraint, JoinOperator, TableAlias, TableFactor};
use sheaf_sql_core::rejection::reject;

use super::builder::{call, columns, explode, filter};

/// Plans a join whose right side unnests columns of its left side.
pub(super) fn plan_join(left: LogicalPlan, join: Join, context: &mut dyn RelationPlannerContext) -> Result<LogicalPlan> {
    use JoinOperator as J;
    let (constraint, is_outer) = match join.join_operator {
        J::Join(constraint) | J::Inner(constraint) | J::CrossJoin(constraint) => (constraint, false),
        J::Left(constraint) | J::LeftOuter(constraint) => (constraint, true),
        _ => return reject("this kind of join cannot unnest a column", "write CROSS JOIN, or LEFT JOIN … ON true"),
    };
    let rows = plan(left, join.relation, is_outer, context)?;
    let predicate = match constraint {
        JoinConstraint::None => return Ok(rows),
        JoinConstraint::On(condition) => context.sql_to_expr(condition, rows.schema())?,
        _ => return reject("USING and NATURAL are not supported with this `unnest`", "write ON"),
    };
    match (predicate == lit(true), is_outer) {
        (true, _) => Ok(rows),
        (false, false) => filter(rows, predicate),
        (false, true) => reject(
            format!("LEFT JOIN unnest(…) takes only ON true, but has `{}`", predicate.human_display()),
            "filter the list first: LEFT JOIN unnest(filter(list, x -> …)) AS u(x) ON true",
        ),
    }
}

/// Appends the elements to the rows of `input`. With `is_outer`, a row without elements is kept and gets nulls.
pub(super) fn plan(
    input: LogicalPlan,
    table: TableFactor,
    is_outer: bool,
    context: &mut dyn RelationPlannerContext,
) -> Result<LogicalPlan> {
    let TableFactor::UNNEST { alias, array_exprs, with_offset, with_offset_alias, with_ordinality } = table else {
        return internal_err!("expected UNNEST");
    };
    let (mut lists, mut lengths) = (Vec::new(), Vec::new());
    for list in array_exprs {
        let list = context.sql_to_expr(list, input.schema())?;
        check_list(&list, &list.get_type(input.schema())?)?;
        lengths.push(cast(call("array_length", vec![list.clone()], context)?, DataType::Int64));
        lists.push(list);
    }
    let mut names: Vec<String> = match lists.len() {
        1 => vec![alias.as_ref().map_or("unnest", |alias| alias.name.value.as_str()).to_owned()],
        count => (1..=count).map(|number| format!("unnest_{number}")).collect(),
    };
    let length = call("greatest", [lengths, vec![lit(0_i64)]].concat(), context)?;
    if with_ordinality {
        lists.push(call("generate_series", vec![lit(1_i64), length.clone()], context)?);
        names.push("ordinality".to_owned());
    }
    if with_offset {
        lists.push(call("range", vec![lit(0_i64), length], context)?);
        names.push(with_offset_alias.map_or_else(|| "offset".to_owned(), |name| name.value));
    }
    let null_handling = if is_outer { NullHandling::PreserveAndExpandEmpty } else { NullHandling::Drop };
    let kept = columns(&input);
    explode(input, kept, lists.into_iter().zip(apply_alias(names, alias)?).collect(), null_handling)
}

fn check_list(list: &Expr, data_type: &DataType) -> Result<()> {
    let hint = match data_type {
        DataType::List(_) | DataType::LargeList(_) | DataType::FixedSizeList(..) => return Ok(()),
        DataType::Map(..) => "write unnest(map_keys(m), map_values(m)) AS u(k, v)",
        DataType::Struct(_) => "read a field of a struct as `column['field']`",
        _ => "make a list first, as in string_to_array(s, ',')",
    };
    reject(format!("`unnest` in FROM takes a list, but `{}` has the type {data_type}", list.human_display()), hint)
}

/// Returns the output columns. The names in the alias replace the first default names.
fn apply_alias(mut names: Vec<String>, alias: Option<TableAlias>) -> Result<Vec<Column>> {
    let Some(alias) = alias else { return Ok(names.into_iter().map(Column::new_unqualified).collect()) };
    if alias.columns.len() > names.len() {
        return reject(
            format!("`{}` has {} column names, but its `unnest` returns {}", alias.name.value, alias.columns.len(), names.len()),
            "give one name per list, and one for WITH ORDINALITY",
        );
    }
    for (name, column) in names.iter_mut().zip(alias.columns) {
        *name = column.name.value;
    }
    let table = TableReference::bare(alias.name.value);
    Ok(names.into_iter().map(|name| Column::new(Some(table.clone()), name)).collect())
}

//! Rewrites USING and NATURAL joins to ON.
//!
//! A merged column takes its value from the left table in inner and left joins, from the right table in right joins,
//! and from whichever is not null in full joins.

use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, Ident, Join, JoinConstraint, JoinOperator, ObjectName, TableFactor, TableWithJoins, Value,
};
use sheaf_sql_syntax::default_dialect::asof_syntax;
use sheaf_sql_syntax::default_dialect::syntax_nodes::function_call;
use sheaf_table_spec::wildcard_table::TABLE_SUFFIX;

use super::columns::{self, ColumnResolver};
use super::{SyntaxRejection, merged_columns, wildcard};
use crate::frontend::syntax::from_columns::{FromClauseColumns, VisibleColumn, is_wildcard_table};

/// Returns whether any join in `tables` uses USING or NATURAL.
pub(super) fn has_using_or_natural(tables: &TableWithJoins) -> bool {
    let nested_has_using = |table: &TableFactor| match table {
        TableFactor::NestedJoin { table_with_joins, .. } => has_using_or_natural(table_with_joins),
        _ => false,
    };
    let joins_by_name = |join: &Join| match join_parts(&mut join.join_operator.clone()) {
        Some(JoinParts { constraint, .. }) => matches!(constraint, JoinConstraint::Using(_) | JoinConstraint::Natural),
        None => false,
    };
    nested_has_using(&tables.relation) || tables.joins.iter().any(|join| nested_has_using(&join.relation) || joins_by_name(join))
}

/// Rewrites one item of a FROM clause and returns its columns, or `None` if they cannot be resolved. `preceding_items`
/// holds the items to its left.
pub(super) fn rewrite(
    preceding_items: &[TableWithJoins],
    item: &mut TableWithJoins,
    resolver: &mut ColumnResolver<'_>,
) -> Result<Option<FromClauseColumns>, SyntaxRejection> {
    let Some(mut left) = rewrite_table_factor(preceding_items, None, &mut item.relation, resolver)? else { return Ok(None) };
    let mut rewritten_joins = TableWithJoins { relation: item.relation.clone(), joins: Vec::new() };
    for join in &mut item.joins {
        let Some(right) = rewrite_table_factor(preceding_items, Some(&rewritten_joins), &mut join.relation, resolver)? else {
            return Ok(None);
        };
        left = rewrite_join(left, right, &mut join.join_operator, resolver)?;
        rewritten_joins.joins.push(join.clone());
    }
    Ok(Some(left))
}

/// Returns the columns of one table factor, and rewrites its joins if it is a nested join.
fn rewrite_table_factor(
    preceding_items: &[TableWithJoins],
    left_joins: Option<&TableWithJoins>,
    table: &mut TableFactor,
    resolver: &mut ColumnResolver<'_>,
) -> Result<Option<FromClauseColumns>, SyntaxRejection> {
    if let TableFactor::NestedJoin { table_with_joins, alias: None } = table {
        return rewrite(preceding_items, table_with_joins, resolver);
    }
    if let TableFactor::NestedJoin { table_with_joins, alias } = table
        && has_using_or_natural(table_with_joins)
    {
        // An aliased nested join exposes the columns of `*`, so turn it into a subquery.
        let Some(tables) = rewrite(preceding_items, table_with_joins, resolver)? else { return Ok(None) };
        let items = tables.visible.into_iter().map(|c| wildcard::to_select_item((c.name, c.expr))).collect();
        let Some(subquery) = columns::build_select(items, std::slice::from_ref(table_with_joins)) else { return Ok(None) };
        *table = TableFactor::Derived { lateral: false, subquery, alias: alias.take(), sample: None };
    }
    let single_table = TableWithJoins { relation: table.clone(), joins: Vec::new() };
    if !matches!(table, TableFactor::Derived { lateral: true, .. } | TableFactor::UNNEST { .. }) {
        let Some(mut columns) = resolver.columns(&[single_table]) else { return Ok(None) };
        if is_wildcard_table(table) {
            columns.retain(|column| column.name != TABLE_SUFFIX);
        }
        return Ok(Some(FromClauseColumns::from_columns(columns)));
    }
    // A lateral subquery or UNNEST may read the tables to its left, so plan it together with them.
    let mut left = preceding_items.to_vec();
    left.extend(left_joins.cloned());
    let Some(width) = resolver.columns(&left).map(|columns| columns.len()) else { return Ok(None) };
    left.push(single_table);
    Ok(resolver.columns(&left).map(|mut columns| FromClauseColumns::from_columns(columns.split_off(width))))
}

/// The properties of a join that determine its output columns. `returns_left` and `returns_right` are true if that
/// side's columns are returned.
pub(super) struct JoinParts<'a> {
    pub(super) constraint: &'a mut JoinConstraint,
    merged_side: MergedValueSide,
    pub(super) returns_left: bool,
    pub(super) returns_right: bool,
}

/// The side that supplies the value of a merged column.
#[derive(Clone, Copy)]
enum MergedValueSide {
    Left,
    Right,
    Either,
}

/// Returns the properties of a join, or `None` for join types whose constraint is not rewritten.
pub(super) fn join_parts(operator: &mut JoinOperator) -> Option<JoinParts<'_>> {
    use JoinOperator as J;
    let (constraint, merged_side, returns_left, returns_right) = match operator {
        J::Join(c) | J::Inner(c) | J::Left(c) | J::LeftOuter(c) => (c, MergedValueSide::Left, true, true),
        J::Right(c) | J::RightOuter(c) => (c, MergedValueSide::Right, true, true),
        J::FullOuter(c) => (c, MergedValueSide::Either, true, true),
        J::LeftSemi(c) | J::LeftAnti(c) => (c, MergedValueSide::Left, true, false),
        J::RightSemi(c) | J::RightAnti(c) => (c, MergedValueSide::Right, false, true),
        _ => return None,
    };
    Some(JoinParts { constraint, merged_side, returns_left, returns_right })
}

/// Rewrites the constraint of one join to ON, and returns the join's columns.
fn rewrite_join(
    mut left: FromClauseColumns,
    mut right: FromClauseColumns,
    operator: &mut JoinOperator,
    resolver: &mut ColumnResolver<'_>,
) -> Result<FromClauseColumns, SyntaxRejection> {
    let Some(JoinParts { constraint, merged_side, returns_left, returns_right }) = join_parts(operator) else {
        return Ok(left.concat(right));
    };
    let names = match constraint {
        JoinConstraint::Using(names) => names.iter().map(using_column_name).collect::<Result<Vec<_>, _>>()?,
        JoinConstraint::Natural => {
            let is_in_right = |c: &&VisibleColumn| right.visible.iter().any(|right_column| right_column.name == c.name);
            left.visible.iter().filter(is_in_right).map(|c| c.name.clone()).collect()
        }
        JoinConstraint::On(condition) => {
            merged_columns::replace_merged_references(condition, &merged_columns::merged_columns(&[&left, &right]), resolver);
            Vec::new()
        }
        JoinConstraint::None => Vec::new(),
    };
    // Merge each pair of common columns into the position of the left one, and collect the equalities for ON.
    let mut equalities = Vec::with_capacity(names.len());
    let asof_time = names.last().filter(|_| names[0] == asof_syntax::MARKER).cloned();
    for name in names {
        if name == asof_syntax::MARKER {
            equalities.push(Expr::Identifier(Ident::new(name)));
            continue;
        }
        // An ASOF join compares its last column by `>=`.
        let op = if asof_time.as_ref() == Some(&name) { BinaryOperator::GtEq } else { BinaryOperator::Eq };
        let (left_index, right_index) = (left.position(&name)?, right.position(&name)?);
        let (left_expr, right_expr) = (left.visible[left_index].expr.clone(), right.visible.remove(right_index).expr);
        let expr = match merged_side {
            MergedValueSide::Left => left_expr.clone(),
            MergedValueSide::Right => right_expr.clone(),
            MergedValueSide::Either => function_call("coalesce", vec![left_expr.clone(), right_expr.clone()]),
        };
        left.visible[left_index].expr = expr;
        left.visible[left_index].merged = true;
        equalities.push(Expr::BinaryOp { left: Box::new(left_expr), op, right: Box::new(right_expr) });
    }
    if matches!(constraint, JoinConstraint::Using(_) | JoinConstraint::Natural) {
        *constraint = JoinConstraint::On(balanced_conjunction(equalities));
    }
    Ok(match (returns_left, returns_right) {
        (true, true) => left.concat(right),
        (true, false) => left,
        (false, _) => FromClauseColumns::from_columns(right.qualified),
    })
}

fn using_column_name(name: &ObjectName) -> Result<String, SyntaxRejection> {
    match &name.0[..] {
        [part] => part.as_ident().map(|i| i.value.clone()),
        _ => None,
    }
    .ok_or_else(|| (format!("`{name}` in USING is not the name of a column"), "write USING (column, …) or ON".to_owned()))
}

/// Combines conditions with AND as a balanced tree, to limit the recursion depth.
fn balanced_conjunction(mut conditions: Vec<Expr>) -> Expr {
    if conditions.len() < 2 {
        return conditions.pop().unwrap_or_else(|| Expr::value(Value::Boolean(true)));
    }
    let right = conditions.split_off(conditions.len() / 2);
    Expr::BinaryOp {
        left: Box::new(balanced_conjunction(conditions)),
        op: BinaryOperator::And,
        right: Box::new(balanced_conjunction(right)),
    }
}

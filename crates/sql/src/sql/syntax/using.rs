//! Rewrites USING and NATURAL joins to ON.
//!
//! A merged column takes its value from the left table in inner and left joins, from the right table in right joins,
//! and from whichever is not null in full joins.

use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList, FunctionArguments, Ident, Join,
    JoinConstraint, JoinOperator, ObjectName, TableFactor, TableWithJoins, Value,
};

use super::columns::{self, ColumnResolver, QualifiedColumn};
use super::{SyntaxRejection, merged_columns, wildcard};

/// A column in the expansion of `*`.
#[derive(Debug, Clone)]
pub(super) struct VisibleColumn {
    pub(super) name: String,
    /// The expression that computes the column.
    pub(super) expr: Expr,
    /// Whether the column was merged from several tables. Its unqualified name then means `expr`.
    pub(super) merged: bool,
}

/// The columns of one or more joined tables.
#[derive(Debug, Clone, Default)]
pub(super) struct FromClauseColumns {
    /// The columns that `*` expands to.
    pub(super) visible: Vec<VisibleColumn>,
    /// The columns of every table, including both sides of merged columns.
    pub(super) all: Vec<QualifiedColumn>,
}

impl FromClauseColumns {
    fn from_columns(all: Vec<QualifiedColumn>) -> Self {
        let shown = all.iter().map(|c| VisibleColumn { name: c.name.clone(), expr: c.to_sql_expr(), merged: false }).collect();
        Self { visible: shown, all }
    }

    /// Appends the columns of `other`.
    pub(super) fn concat(mut self, other: Self) -> Self {
        self.visible.extend(other.visible);
        self.all.extend(other.all);
        self
    }

    /// Returns the columns of one table.
    pub(super) fn of_table(&self, name: &ObjectName) -> impl Iterator<Item = &QualifiedColumn> {
        let name = name.0.last().and_then(|part| part.as_ident()).map(|i| i.value.clone());
        self.all.iter().filter(move |c| c.table.as_ref().map(|t| t.table()) == name.as_deref())
    }

    fn position(&self, name: &str) -> Result<usize, SyntaxRejection> {
        let mut found = self.visible.iter().enumerate().filter(|(_, c)| c.name == name).map(|(i, _)| i);
        match (found.next(), found.next()) {
            (Some(i), None) => Ok(i),
            (None, _) => {
                let known: Vec<_> = self.visible.iter().take(40).map(|c| c.name.as_str()).collect();
                let what = format!("column `{name}` of USING is missing on one side of the join");
                Err((what, format!("that side has the columns {}; or use ON", known.join(", "))))
            }
            (Some(_), Some(_)) => {
                let what = format!("column `{name}` of USING is ambiguous on one side of the join");
                Err((what, "use ON, and qualify the column with its table name".to_owned()))
            }
        }
    }
}

/// Returns whether any join in `tables` uses USING or NATURAL.
pub(super) fn has_using_or_natural(tables: &TableWithJoins) -> bool {
    let inner = |table: &TableFactor| match table {
        TableFactor::NestedJoin { table_with_joins, .. } => has_using_or_natural(table_with_joins),
        _ => false,
    };
    let by_name = |join: &Join| match join_parts(&mut join.join_operator.clone()) {
        Some(JoinParts { constraint, .. }) => matches!(constraint, JoinConstraint::Using(_) | JoinConstraint::Natural),
        None => false,
    };
    inner(&tables.relation) || tables.joins.iter().any(|join| inner(&join.relation) || by_name(join))
}

/// Rewrites one item of a FROM clause and returns its columns, or `None` if they cannot be resolved. `before` holds the
/// items to its left.
pub(super) fn rewrite(
    before: &[TableWithJoins],
    item: &mut TableWithJoins,
    resolver: &mut ColumnResolver<'_>,
) -> Result<Option<FromClauseColumns>, SyntaxRejection> {
    let Some(mut left) = rewrite_table_factor(before, None, &mut item.relation, resolver)? else { return Ok(None) };
    let mut done = TableWithJoins { relation: item.relation.clone(), joins: Vec::new() };
    for join in &mut item.joins {
        let Some(right) = rewrite_table_factor(before, Some(&done), &mut join.relation, resolver)? else { return Ok(None) };
        left = rewrite_join(left, right, &mut join.join_operator, resolver)?;
        done.joins.push(join.clone());
    }
    Ok(Some(left))
}

/// Returns the columns of one table factor, and rewrites its joins if it is a nested join.
fn rewrite_table_factor(
    before: &[TableWithJoins],
    left_joins: Option<&TableWithJoins>,
    table: &mut TableFactor,
    resolver: &mut ColumnResolver<'_>,
) -> Result<Option<FromClauseColumns>, SyntaxRejection> {
    if let TableFactor::NestedJoin { table_with_joins, alias: None } = table {
        return rewrite(before, table_with_joins, resolver);
    }
    if let TableFactor::NestedJoin { table_with_joins, alias } = table
        && has_using_or_natural(table_with_joins)
    {
        // An aliased nested join exposes the columns of `*`, so turn it into a subquery.
        let Some(tables) = rewrite(before, table_with_joins, resolver)? else { return Ok(None) };
        let items = tables.visible.into_iter().map(|c| wildcard::to_select_item((c.name, c.expr))).collect();
        let Some(subquery) = columns::build_select(items, std::slice::from_ref(table_with_joins)) else { return Ok(None) };
        *table = TableFactor::Derived { lateral: false, subquery, alias: alias.take(), sample: None };
    }
    let alone = TableWithJoins { relation: table.clone(), joins: Vec::new() };
    if !matches!(table, TableFactor::Derived { lateral: true, .. } | TableFactor::UNNEST { .. }) {
        return Ok(resolver.columns(&[alone]).map(FromClauseColumns::from_columns));
    }
    // A lateral subquery or UNNEST may read the tables to its left, so plan it together with them.
    let mut left = before.to_vec();
    left.extend(left_joins.cloned());
    let Some(width) = resolver.columns(&left).map(|columns| columns.len()) else { return Ok(None) };
    left.push(alone);
    Ok(resolver.columns(&left).map(|mut columns| FromClauseColumns::from_columns(columns.split_off(width))))
}

/// The properties of a join that determine its output columns. `left` and `right` are true if that side's columns are
/// returned.
struct JoinParts<'a> {
    constraint: &'a mut JoinConstraint,
    key: MergedValueSide,
    left: bool,
    right: bool,
}

/// The side that supplies the value of a merged column.
#[derive(Clone, Copy)]
enum MergedValueSide {
    Left,
    Right,
    Either,
}

fn join_parts(operator: &mut JoinOperator) -> Option<JoinParts<'_>> {
    use JoinOperator as J;
    let (constraint, key, left, right) = match operator {
        J::Join(c) | J::Inner(c) | J::Left(c) | J::LeftOuter(c) => (c, MergedValueSide::Left, true, true),
        J::Right(c) | J::RightOuter(c) => (c, MergedValueSide::Right, true, true),
        J::FullOuter(c) => (c, MergedValueSide::Either, true, true),
        J::LeftSemi(c) | J::LeftAnti(c) => (c, MergedValueSide::Left, true, false),
        J::RightSemi(c) | J::RightAnti(c) => (c, MergedValueSide::Right, false, true),
        _ => return None,
    };
    Some(JoinParts { constraint, key, left, right })
}

/// Rewrites the constraint of one join to ON, and returns the join's columns.
fn rewrite_join(
    mut left: FromClauseColumns,
    mut right: FromClauseColumns,
    operator: &mut JoinOperator,
    resolver: &mut ColumnResolver<'_>,
) -> Result<FromClauseColumns, SyntaxRejection> {
    let Some(JoinParts { constraint, key, left: shows_left, right: shows_right }) = join_parts(operator) else {
        return Ok(left.concat(right));
    };
    let names = match constraint {
        JoinConstraint::Using(names) => names.iter().map(using_column_name).collect::<Result<Vec<_>, _>>()?,
        JoinConstraint::Natural => {
            let is_in_right = |c: &&VisibleColumn| right.visible.iter().any(|r| r.name == c.name);
            left.visible.iter().filter(is_in_right).map(|c| c.name.clone()).collect()
        }
        JoinConstraint::On(condition) => {
            merged_columns::replace_merged_references(condition, &merged_columns::merged_columns(&[&left, &right]), resolver);
            Vec::new()
        }
        JoinConstraint::None => Vec::new(),
    };
    let mut equal = Vec::with_capacity(names.len());
    for name in names {
        let (l, r) = (left.position(&name)?, right.position(&name)?);
        let (a, b) = (left.visible[l].expr.clone(), right.visible.remove(r).expr);
        let expr = match key {
            MergedValueSide::Left => a.clone(),
            MergedValueSide::Right => b.clone(),
            MergedValueSide::Either => coalesce(a.clone(), b.clone()),
        };
        left.visible[l] = VisibleColumn { name, expr, merged: true };
        equal.push(Expr::BinaryOp { left: Box::new(a), op: BinaryOperator::Eq, right: Box::new(b) });
    }
    if matches!(constraint, JoinConstraint::Using(_) | JoinConstraint::Natural) {
        *constraint = JoinConstraint::On(balanced_conjunction(equal));
    }
    Ok(match (shows_left, shows_right) {
        (true, true) => left.concat(right),
        (true, false) => left,
        (false, _) => FromClauseColumns::from_columns(right.all),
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

fn coalesce(a: Expr, b: Expr) -> Expr {
    let args = [a, b].map(|e| FunctionArg::Unnamed(FunctionArgExpr::Expr(e))).to_vec();
    Expr::Function(Function {
        name: ObjectName::from(Ident::new("coalesce")),
        uses_odbc_syntax: false,
        parameters: FunctionArguments::None,
        args: FunctionArguments::List(FunctionArgumentList { duplicate_treatment: None, args, clauses: Vec::new() }),
        filter: None,
        null_treatment: None,
        over: None,
        within_group: Vec::new(),
    })
}

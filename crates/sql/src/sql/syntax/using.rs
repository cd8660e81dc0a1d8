//! Rewrites USING and NATURAL joins to ON.
//!
//! A merged column takes its value from the left table in inner and left joins, from the right table in right joins,
//! and from whichever is not null in full joins.

use datafusion::sql::sqlparser::ast::{
    BinaryOperator, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList, FunctionArguments, Ident, Join,
    JoinConstraint, JoinOperator, ObjectName, TableFactor, TableWithJoins, Value,
};

use super::columns::{self, Column, Known};
use super::{Refused, merged, star};

/// A column in the expansion of `*`.
#[derive(Debug, Clone)]
pub(super) struct Shown {
    pub(super) name: String,
    /// The expression that computes the column.
    pub(super) expr: Expr,
    /// Whether the column was merged from several tables. Its unqualified name then means `expr`.
    pub(super) merged: bool,
}

/// The columns of one or more joined tables.
#[derive(Debug, Clone, Default)]
pub(super) struct Tables {
    /// The columns that `*` expands to.
    pub(super) shown: Vec<Shown>,
    /// The columns of every table, including both sides of merged columns.
    pub(super) all: Vec<Column>,
}

impl Tables {
    fn of(all: Vec<Column>) -> Self {
        let shown = all.iter().map(|c| Shown { name: c.name.clone(), expr: c.written(), merged: false }).collect();
        Self { shown, all }
    }

    /// Appends the columns of `other`.
    pub(super) fn with(mut self, other: Self) -> Self {
        self.shown.extend(other.shown);
        self.all.extend(other.all);
        self
    }

    /// Returns the columns of one table.
    pub(super) fn of_table(&self, name: &ObjectName) -> impl Iterator<Item = &Column> {
        let name = name.0.last().and_then(|part| part.as_ident()).map(|i| i.value.clone());
        self.all.iter().filter(move |c| c.table.as_ref().map(|t| t.table()) == name.as_deref())
    }

    fn position(&self, name: &str) -> Result<usize, Refused> {
        let mut found = self.shown.iter().enumerate().filter(|(_, c)| c.name == name).map(|(i, _)| i);
        match (found.next(), found.next()) {
            (Some(i), None) => Ok(i),
            (None, _) => {
                let known: Vec<_> = self.shown.iter().take(40).map(|c| c.name.as_str()).collect();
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
pub(super) fn is_used(tables: &TableWithJoins) -> bool {
    let inner = |table: &TableFactor| match table {
        TableFactor::NestedJoin { table_with_joins, .. } => is_used(table_with_joins),
        _ => false,
    };
    let by_name = |join: &Join| match parts(&mut join.join_operator.clone()) {
        Some(Parts { constraint, .. }) => matches!(constraint, JoinConstraint::Using(_) | JoinConstraint::Natural),
        None => false,
    };
    inner(&tables.relation) || tables.joins.iter().any(|join| inner(&join.relation) || by_name(join))
}

/// Rewrites one item of a FROM clause and returns its columns, or `None` if they cannot be resolved. `before` holds the
/// items to its left.
pub(super) fn rewrite(
    before: &[TableWithJoins],
    item: &mut TableWithJoins,
    known: &mut Known<'_>,
) -> Result<Option<Tables>, Refused> {
    let Some(mut left) = table(before, None, &mut item.relation, known)? else { return Ok(None) };
    let mut done = TableWithJoins { relation: item.relation.clone(), joins: Vec::new() };
    for join in &mut item.joins {
        let Some(right) = table(before, Some(&done), &mut join.relation, known)? else { return Ok(None) };
        left = joined(left, right, &mut join.join_operator, known)?;
        done.joins.push(join.clone());
    }
    Ok(Some(left))
}

/// Returns the columns of one table factor, and rewrites its joins if it is a nested join.
fn table(
    before: &[TableWithJoins],
    beside: Option<&TableWithJoins>,
    table: &mut TableFactor,
    known: &mut Known<'_>,
) -> Result<Option<Tables>, Refused> {
    if let TableFactor::NestedJoin { table_with_joins, alias: None } = table {
        return rewrite(before, table_with_joins, known);
    }
    if let TableFactor::NestedJoin { table_with_joins, alias } = table
        && is_used(table_with_joins)
    {
        // An aliased nested join exposes the columns of `*`, so turn it into a subquery.
        let Some(tables) = rewrite(before, table_with_joins, known)? else { return Ok(None) };
        let items = tables.shown.into_iter().map(|c| star::selected((c.name, c.expr))).collect();
        let Some(subquery) = columns::select(items, std::slice::from_ref(table_with_joins)) else { return Ok(None) };
        *table = TableFactor::Derived { lateral: false, subquery, alias: alias.take(), sample: None };
    }
    let alone = TableWithJoins { relation: table.clone(), joins: Vec::new() };
    if !matches!(table, TableFactor::Derived { lateral: true, .. } | TableFactor::UNNEST { .. }) {
        return Ok(known.columns(&[alone]).map(Tables::of));
    }
    // A lateral subquery or UNNEST may read the tables to its left, so plan it together with them.
    let mut left = before.to_vec();
    left.extend(beside.cloned());
    let Some(width) = known.columns(&left).map(|columns| columns.len()) else { return Ok(None) };
    left.push(alone);
    Ok(known.columns(&left).map(|mut columns| Tables::of(columns.split_off(width))))
}

/// The properties of a join that determine its output columns. `left` and `right` are true if that side's columns are
/// returned.
struct Parts<'a> {
    constraint: &'a mut JoinConstraint,
    key: Key,
    left: bool,
    right: bool,
}

/// The side that supplies the value of a merged column.
#[derive(Clone, Copy)]
enum Key {
    Left,
    Right,
    Either,
}

fn parts(operator: &mut JoinOperator) -> Option<Parts<'_>> {
    use JoinOperator as J;
    let (constraint, key, left, right) = match operator {
        J::Join(c) | J::Inner(c) | J::Left(c) | J::LeftOuter(c) => (c, Key::Left, true, true),
        J::Right(c) | J::RightOuter(c) => (c, Key::Right, true, true),
        J::FullOuter(c) => (c, Key::Either, true, true),
        J::LeftSemi(c) | J::LeftAnti(c) => (c, Key::Left, true, false),
        J::RightSemi(c) | J::RightAnti(c) => (c, Key::Right, false, true),
        _ => return None,
    };
    Some(Parts { constraint, key, left, right })
}

/// Rewrites the constraint of one join to ON, and returns the join's columns.
fn joined(mut left: Tables, mut right: Tables, operator: &mut JoinOperator, known: &mut Known<'_>) -> Result<Tables, Refused> {
    let Some(Parts { constraint, key, left: shows_left, right: shows_right }) = parts(operator) else {
        return Ok(left.with(right));
    };
    let names = match constraint {
        JoinConstraint::Using(names) => names.iter().map(name).collect::<Result<Vec<_>, _>>()?,
        JoinConstraint::Natural => {
            let there = |c: &&Shown| right.shown.iter().any(|r| r.name == c.name);
            left.shown.iter().filter(there).map(|c| c.name.clone()).collect()
        }
        JoinConstraint::On(condition) => {
            merged::replace(condition, &merged::names(&[&left, &right]), known);
            Vec::new()
        }
        JoinConstraint::None => Vec::new(),
    };
    let mut equal = Vec::with_capacity(names.len());
    for name in names {
        let (l, r) = (left.position(&name)?, right.position(&name)?);
        let (a, b) = (left.shown[l].expr.clone(), right.shown.remove(r).expr);
        let expr = match key {
            Key::Left => a.clone(),
            Key::Right => b.clone(),
            Key::Either => coalesce(a.clone(), b.clone()),
        };
        left.shown[l] = Shown { name, expr, merged: true };
        equal.push(Expr::BinaryOp { left: Box::new(a), op: BinaryOperator::Eq, right: Box::new(b) });
    }
    if matches!(constraint, JoinConstraint::Using(_) | JoinConstraint::Natural) {
        *constraint = JoinConstraint::On(all(equal));
    }
    Ok(match (shows_left, shows_right) {
        (true, true) => left.with(right),
        (true, false) => left,
        (false, _) => Tables::of(right.all),
    })
}

fn name(name: &ObjectName) -> Result<String, Refused> {
    match &name.0[..] {
        [part] => part.as_ident().map(|i| i.value.clone()),
        _ => None,
    }
    .ok_or_else(|| (format!("`{name}` in USING is not the name of a column"), "write USING (column, …) or ON".to_owned()))
}

/// Combines conditions with AND as a balanced tree, to limit the recursion depth.
fn all(mut conditions: Vec<Expr>) -> Expr {
    if conditions.len() < 2 {
        return conditions.pop().unwrap_or_else(|| Expr::value(Value::Boolean(true)));
    }
    let right = conditions.split_off(conditions.len() / 2);
    Expr::BinaryOp { left: Box::new(all(conditions)), op: BinaryOperator::And, right: Box::new(all(right)) }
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

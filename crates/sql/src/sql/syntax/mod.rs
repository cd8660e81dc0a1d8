//! Syntax tree rewrites for SQL that DataFusion's planner would misinterpret.
//!
//! They run before planning, innermost query first. They only resolve names and never evaluate anything.
//!
//! | SQL | Rewritten to | Module |
//! |---|---|---|
//! | USING, NATURAL | ON, with explicit expressions for the common columns | `using`, `merged_columns` |
//! | `*` over such joins, or with REPLACE or ILIKE | an explicit column list | `wildcard` |
//! | windows that extend a named window | complete window specifications | `named_windows` |
//! | SEMI JOIN, ANTI JOIN | LEFT SEMI JOIN, LEFT ANTI JOIN | `joins` |
//! | `FROM t` | `SELECT * FROM t` | |
//! | `SELECT *` of a wide table | the table, without a projection | `wide_table` |

mod columns;
mod joins;
mod merged;
mod star;
mod using;
pub(super) mod wide_table;
mod windows;

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use columns::Known;
use datafusion::common::JoinConstraint;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::LogicalPlan;
use datafusion::sql::sqlparser::ast::{
    self, Distinct, Expr, OrderBy, Query, Select, SelectFlavor, SelectItem, SelectItemQualifiedWildcardKind, SetExpr, VisitorMut,
    WildcardAdditionalOptions,
};
use merged::Names;
use sheaf_job::JobError;
use using::Tables;

use super::catalog::Scope;
use super::message;
use super::walk::walk;

/// The message and hint for syntax that cannot be rewritten.
type Refused = (String, String);

/// Rewrites a statement whose parameters are bound.
pub(super) fn rewrite(statement: &mut ast::Statement, scope: &Scope, path: &str) -> Result<(), JobError> {
    match walk(statement, &mut Rewrite { known: Known::new(scope) }) {
        ControlFlow::Continue(()) => Ok(()),
        ControlFlow::Break((what, remedy)) => Err(JobError::at(path, what).hint(remedy)),
    }
}

/// Returns an error for an outer join whose USING could not be rewritten because its columns depend on the outer query.
pub(super) fn check(plan: &LogicalPlan, path: &str) -> Result<(), JobError> {
    let mut left_over = false;
    let walk = plan.apply_with_subqueries(|node| {
        left_over |= matches!(node, LogicalPlan::Join(join)
            if join.join_constraint == JoinConstraint::Using && join.join_type.is_outer());
        Ok(if left_over { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    });
    match (walk, left_over) {
        (Ok(_), false) => Ok(()),
        (Err(e), _) => Err(JobError::at(path, message(&e))),
        _ => Err(JobError::at(path, "USING with a table that refers to the outer query is not supported yet").hint("write ON")),
    }
}

struct Rewrite<'a> {
    known: Known<'a>,
}

impl VisitorMut for Rewrite<'_> {
    type Break = Refused;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<Refused> {
        self.known.begin(query);
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<Refused> {
        let done = match query.body.as_mut() {
            SetExpr::Select(select) => self.select(select, query.order_by.as_mut()),
            body => self.set(body),
        };
        self.known.end(query);
        match done {
            Ok(()) => ControlFlow::Continue(()),
            Err(refused) => ControlFlow::Break(refused),
        }
    }
}

impl Rewrite<'_> {
    /// Rewrites the SELECTs of a set operation such as UNION. An ORDER BY after it sees only its output columns.
    fn set(&mut self, body: &mut SetExpr) -> Result<(), Refused> {
        match body {
            SetExpr::Select(select) => self.select(select, None),
            SetExpr::SetOperation { left, right, .. } => {
                self.set(left)?;
                self.set(right)
            }
            _ => Ok(()),
        }
    }

    fn select(&mut self, select: &mut Select, order: Option<&mut OrderBy>) -> Result<(), Refused> {
        if select.flavor == SelectFlavor::FromFirstNoSelect && select.projection.is_empty() {
            select.projection.push(SelectItem::Wildcard(WildcardAdditionalOptions::default()));
        }
        joins::name(&mut select.from)?;
        windows::write_out(select)?;
        let used = select.from.iter().any(using::is_used);
        if !used && !select.projection.iter().any(star::is_more) {
            return Ok(());
        }
        let Some(tables) = self.tables(select)? else { return Ok(()) };
        let items = std::mem::take(&mut select.projection);
        select.projection = star::expand(items, &tables, used)?;
        self.write_names(select, order, &tables);
        Ok(())
    }

    /// Rewrites the joins of a SELECT and returns their columns. If a table cannot be planned, leaves the SELECT
    /// unchanged for the planner to report.
    fn tables(&mut self, select: &mut Select) -> Result<Option<Tables>, Refused> {
        let (mut from, mut all) = (select.from.clone(), Tables::default());
        for i in 0..from.len() {
            let (before, rest) = from.split_at_mut(i);
            match using::rewrite(before, &mut rest[0], &mut self.known)? {
                Some(tables) => all = all.with(tables),
                None => return Ok(None),
            }
        }
        select.from = from;
        Ok(Some(all))
    }

    /// Replaces references to merged join columns in all clauses of a SELECT.
    fn write_names(&mut self, select: &mut Select, order: Option<&mut OrderBy>, tables: &Tables) {
        let mut names = merged::names(&[tables]);
        if names.is_empty() {
            return;
        }
        for item in &mut select.projection {
            match item {
                SelectItem::UnnamedExpr(Expr::Identifier(ident)) if names.contains_key(&ident.value) => {
                    *item = star::selected((ident.value.clone(), names[&ident.value].clone()));
                }
                other => merged::replace(other, &names, &mut self.known),
            }
        }
        merged::replace(&mut select.selection, &names, &mut self.known);
        merged::replace(&mut select.group_by, &names, &mut self.known);
        merged::replace(&mut select.having, &names, &mut self.known);
        merged::replace(&mut select.qualify, &names, &mut self.known);
        // In DISTINCT ON and ORDER BY, output column names take precedence.
        without_outputs(&mut names, select, tables);
        if let Some(Distinct::On(on)) = &mut select.distinct {
            merged::replace(on, &names, &mut self.known);
        }
        if let Some(order) = order {
            merged::replace(order, &names, &mut self.known);
        }
    }
}

/// Removes the names that are also output columns of the SELECT.
fn without_outputs(names: &mut Names, select: &Select, tables: &Tables) {
    let mut outputs = BTreeSet::new();
    for item in &select.projection {
        match item {
            SelectItem::UnnamedExpr(Expr::Identifier(ident)) | SelectItem::ExprWithAlias { alias: ident, .. } => {
                outputs.insert(ident.value.clone());
            }
            SelectItem::UnnamedExpr(Expr::CompoundIdentifier(parts)) => {
                outputs.extend(parts.last().map(|i| i.value.clone()));
            }
            SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(table), _) => {
                outputs.extend(tables.of_table(table).map(|c| c.name.clone()));
            }
            _ => {}
        }
    }
    names.retain(|name, _| !outputs.contains(name));
}

/// Collects the SELECTs of a query body.
fn selects<'q>(body: &'q SetExpr, found: &mut Vec<&'q Select>) {
    match body {
        SetExpr::Select(select) => found.push(select),
        SetExpr::SetOperation { left, right, .. } => {
            selects(left, found);
            selects(right, found);
        }
        _ => {}
    }
}

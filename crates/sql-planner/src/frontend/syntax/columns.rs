//! Resolves the columns of a FROM clause, by planning it as `SELECT * FROM …` with the CTEs that are in scope.

use std::sync::Arc;

use arrow::datatypes::Field;
use datafusion::common::{DFSchema, DFSchemaRef, TableReference};
use datafusion::sql::parser::Statement;
use datafusion::sql::sqlparser::ast::helpers::attached_token::AttachedToken;
use datafusion::sql::sqlparser::ast::{
    self, Cte, Query, SelectItem, SetExpr, SetOperator, TableWithJoins, WildcardAdditionalOptions, With,
};
use datafusion::sql::sqlparser::dialect::GenericDialect;
use datafusion::sql::sqlparser::parser::Parser;
use futures::FutureExt;

use super::super::catalog::QueryScope;
use crate::relations::join_groups::group_joins;

/// A column with its optional table qualifier.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct QualifiedColumn {
    /// The table qualifier, if any.
    pub(super) table: Option<TableReference>,
    /// The column name.
    pub(super) name: String,
}

impl QualifiedColumn {
    /// Returns the column as a quoted SQL identifier.
    pub(super) fn to_sql_expr(&self) -> ast::Expr {
        let quoted = |name: &str| ast::Ident::with_quote('"', name);
        let mut parts = match &self.table {
            None => return ast::Expr::Identifier(quoted(&self.name)),
            Some(TableReference::Bare { table }) => vec![quoted(table)],
            Some(TableReference::Partial { schema, table }) => vec![quoted(schema), quoted(table)],
            Some(TableReference::Full { catalog, schema, table }) => vec![quoted(catalog), quoted(schema), quoted(table)],
        };
        parts.push(quoted(&self.name));
        ast::Expr::CompoundIdentifier(parts)
    }
}

/// Resolves columns against the tables, the views and the CTEs in scope for the current query.
pub(super) struct ColumnResolver<'a> {
    scope: &'a QueryScope,
    /// The CTEs of each enclosing query, outermost first. They have already been rewritten.
    cte_scopes: Vec<Vec<Cte>>,
    /// The CTEs that have not been visited yet, each with the address of its query and whether it may be recursive.
    pending_ctes: Vec<(*const Query, Cte, bool)>,
}

impl<'a> ColumnResolver<'a> {
    pub(super) fn new(scope: &'a QueryScope) -> Self {
        Self { scope, cte_scopes: Vec::new(), pending_ctes: Vec::new() }
    }

    /// Starts a query whose CTEs will be visited and rewritten in order.
    pub(super) fn begin(&mut self, query: &Query) {
        // A recursive CTE is in scope in its own query.
        let own_cte =
            self.pending_ctes.iter().filter(|(address, _, is_recursive)| *is_recursive && std::ptr::eq(*address, query));
        self.cte_scopes.push(own_cte.filter_map(|(_, cte, _)| anchor_only(cte)).collect());
        let Some(with) = &query.with else { return };
        for cte in &with.cte_tables {
            self.pending_ctes.push((std::ptr::from_ref(cte.query.as_ref()), cte.clone(), with.recursive));
        }
    }

    /// Ends a query. If it defines a CTE of the enclosing query, brings that CTE into scope.
    pub(super) fn end(&mut self, query: &Query) {
        self.cte_scopes.pop();
        let address = std::ptr::from_ref(query);
        if let Some(i) = self.pending_ctes.iter().rposition(|(pending, ..)| std::ptr::eq(*pending, address)) {
            let (_, mut cte, is_recursive) = self.pending_ctes.swap_remove(i);
            *cte.query = query.clone();
            let cte = without_recursion(cte, is_recursive);
            self.cte_scopes.last_mut().into_iter().for_each(|cte_scope| cte_scope.push(cte.clone()));
        }
    }

    /// Enters a query that has already been rewritten, and brings its CTEs into scope.
    pub(super) fn enter(&mut self, query: &Query) {
        self.cte_scopes.push(
            query.with.iter().flat_map(|w| w.cte_tables.iter().map(|cte| without_recursion(cte.clone(), w.recursive))).collect(),
        );
    }

    /// Brings a CTE into the scope of the query that was entered last.
    pub(super) fn define(&mut self, cte: &Cte, is_recursive: bool) {
        self.cte_scopes.last_mut().into_iter().for_each(|ctes| ctes.push(without_recursion(cte.clone(), is_recursive)));
    }

    /// Leaves the query that was entered last.
    pub(super) fn leave(&mut self) {
        self.cte_scopes.pop();
    }

    /// Returns the columns of a FROM clause in order, or `None` if it cannot be planned on its own.
    pub(super) fn columns(&self, from: &[TableWithJoins]) -> Option<Vec<QualifiedColumn>> {
        let column = |(table, field): (Option<&TableReference>, &Arc<Field>)| QualifiedColumn {
            table: table.cloned(),
            name: field.name().clone(),
        };
        Some(self.schema(from)?.iter().map(column).collect())
    }

    /// Like [`Self::columns`], but with the types.
    pub(super) fn schema(&self, from: &[TableWithJoins]) -> Option<DFSchemaRef> {
        self.plan_schema(from, /* needs_rewrite */ false)
    }

    /// Like [`Self::schema`], for tables and CTEs that have not been rewritten.
    pub(super) fn rewritten_schema(&self, from: &[TableWithJoins]) -> Option<DFSchemaRef> {
        self.plan_schema(from, /* needs_rewrite */ true)
    }

    fn plan_schema(&self, from: &[TableWithJoins], needs_rewrite: bool) -> Option<DFSchemaRef> {
        if from.is_empty() {
            return Some(Arc::new(DFSchema::empty()));
        }
        let wildcard = || vec![SelectItem::Wildcard(WildcardAdditionalOptions::default())];
        let mut query = build_select(wildcard(), from)?;
        // Wrap the query in the WITH clause of each enclosing query, innermost first.
        for ctes in self.cte_scopes.iter().rev().filter(|ctes| !ctes.is_empty()) {
            let mut outer_query = build_select(wildcard(), &[])?;
            let with_token = AttachedToken::empty();
            outer_query.with = Some(With { with_token, recursive: false, cte_tables: ctes.clone() });
            outer_query.body = Box::new(SetExpr::Query(query));
            query = outer_query;
        }
        let mut statement = ast::Statement::Query(query);
        if needs_rewrite {
            super::rewrite(&mut statement, self.scope, "").ok()?;
        }
        // The catalog is in memory: there is nothing to wait for.
        let plan = self.scope.state.statement_to_plan(Statement::Statement(Box::new(statement))).now_or_never()?.ok()?;
        Some(Arc::clone(plan.schema()))
    }
}

/// Returns a CTE that has the same columns and does not read itself.
fn without_recursion(cte: Cte, is_recursive: bool) -> Cte {
    if is_recursive { anchor_only(&cte).unwrap_or(cte) } else { cte }
}

/// Returns a CTE without the term after its UNION, or `None` if it has no UNION.
fn anchor_only(cte: &Cte) -> Option<Cte> {
    let SetExpr::SetOperation { op: SetOperator::Union, left, .. } = cte.query.body.as_ref() else { return None };
    let mut anchor = cte.clone();
    anchor.query.body = left.clone();
    Some(anchor)
}

/// Builds the query `SELECT items FROM from`.
pub(super) fn build_select(items: Vec<SelectItem>, from: &[TableWithJoins]) -> Option<Box<Query>> {
    let parsed = Parser::parse_sql(&GenericDialect {}, "SELECT 1").ok()?;
    let Some(ast::Statement::Query(mut query)) = parsed.into_iter().next() else { return None };
    let SetExpr::Select(select) = query.body.as_mut() else { return None };
    select.projection = items;
    select.from = from.to_vec();
    group_joins(&mut select.from);
    Some(query)
}

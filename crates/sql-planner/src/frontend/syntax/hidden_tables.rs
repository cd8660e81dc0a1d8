//! Name resolution for an outer table whose name is also that of a column in a subquery.
//!
//! DataFusion takes `t.x` for a field of the subquery's column `t` even if that has no such field, and never looks at the
//! outer query. The outer table then gets another alias.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ops::ControlFlow;

use arrow::datatypes::{DataType, FieldRef};
use datafusion::sql::sqlparser::ast::{
    AccessExpr, Expr, Ident, ObjectNamePart, OrderBy, Query, Select, SelectItem, SelectItemQualifiedWildcardKind, TableAlias,
    TableFactor, TableWithJoins, VisitorMut,
};
use sheaf_sql_syntax::default_dialect::walk::{visit_expressions, walk};

use super::columns::ColumnResolver;
use super::joins::list_tables;

/// Renames each table of a SELECT that a column hides from one of its subqueries.
pub(super) fn rename(select: &mut Select, mut order_by: Option<&mut OrderBy>, resolver: &mut ColumnResolver<'_>) {
    let is_subquery = |expr: &mut Expr| match expr {
        Expr::Subquery(_) | Expr::Exists { .. } | Expr::InSubquery { .. } => ControlFlow::Break(()),
        _ => ControlFlow::Continue(()),
    };
    let has_subquery = visit_expressions(select, is_subquery).is_break()
        || order_by.as_deref_mut().is_some_and(|order_by| visit_expressions(order_by, is_subquery).is_break())
        || list_tables(&mut select.from).iter().any(|table| matches!(table, TableFactor::Derived { lateral: true, .. }));
    if !has_subquery {
        return;
    }

    let tables = list_names(&mut select.from);
    let mut visitor = TableReferences { resolver, tables, hidden: BTreeSet::new(), is_renaming: false, scopes: Vec::new() };
    // The first pass finds the hidden tables, and the second renames the references to them.
    for is_renaming in [false, true] {
        visitor.is_renaming = is_renaming;
        let _ = walk(select, &mut visitor);
        if let Some(order_by) = order_by.as_deref_mut() {
            let _ = walk(order_by, &mut visitor);
        }
        if visitor.hidden.is_empty() {
            return;
        }
        visitor.tables.clone_from(&visitor.hidden);
    }

    for item in &mut select.projection {
        if let SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(table), _) = item
            && let [ObjectNamePart::Identifier(name)] = &mut table.0[..]
            && visitor.hidden.contains(&name.value)
        {
            *name = new_alias(&name.value);
        }
    }
    for table in list_tables(&mut select.from) {
        if let Some((name, alias)) = find_name(table).filter(|(name, _)| visitor.hidden.contains(name)) {
            let unnamed = TableAlias { explicit: true, name: Ident::new(""), columns: Vec::new(), at: None };
            alias.get_or_insert(unnamed).name = new_alias(&name);
        }
    }
}

fn new_alias(name: &str) -> Ident {
    Ident::with_quote('"', format!("{name}:table"))
}

/// Returns the name that qualifies the columns of a table, and its alias.
fn find_name(table: &mut TableFactor) -> Option<(String, &mut Option<TableAlias>)> {
    let (own_name, alias) = match table {
        TableFactor::Table { name, alias, .. } => (name.0.last().and_then(ObjectNamePart::as_ident), alias),
        TableFactor::Derived { alias, .. }
        | TableFactor::Function { alias, .. }
        | TableFactor::UNNEST { alias, .. }
        | TableFactor::NestedJoin { alias, .. }
        | TableFactor::Pivot { alias, .. }
        | TableFactor::Unpivot { alias, .. } => (None, alias),
        _ => return None,
    };
    let name = alias.as_ref().map(|alias| &alias.name).or(own_name)?.value.clone();
    Some((name, alias))
}

fn list_names(from: &mut [TableWithJoins]) -> BTreeSet<String> {
    list_tables(from).into_iter().filter_map(find_name).map(|(name, _)| name).collect()
}

/// The FROM clause of a subquery.
#[derive(Default)]
struct SubqueryScope {
    names: BTreeSet<String>,
    /// The tables whose columns have not been needed yet. Resolving them takes a plan each.
    unresolved: Vec<TableFactor>,
    columns: Vec<FieldRef>,
}

/// Visits the references to the tables of one SELECT.
struct TableReferences<'a, 'k> {
    resolver: &'a mut ColumnResolver<'k>,
    tables: BTreeSet<String>,
    hidden: BTreeSet<String>,
    is_renaming: bool,
    /// The enclosing subqueries, outermost first.
    scopes: Vec<SubqueryScope>,
}

impl TableReferences<'_, '_> {
    fn visit_reference(&mut self, table: &mut Ident, column: &str) {
        if !self.tables.contains(&table.value) || self.scopes.iter().any(|scope| scope.names.contains(&table.value)) {
            return;
        }
        for scope in &mut self.scopes {
            for relation in scope.unresolved.drain(..) {
                let schema = self.resolver.schema(&[TableWithJoins { relation, joins: Vec::new() }]);
                scope.columns.extend(schema.iter().flat_map(|schema| schema.fields().iter().cloned()));
            }
        }
        let namesake = self.scopes.iter().rev().flat_map(|scope| &scope.columns).find(|field| *field.name() == table.value);
        match namesake.map(|field| field.data_type()) {
            // The nearer name wins if it has such a field.
            Some(DataType::Struct(fields)) if fields.find(column).is_some() => {}
            Some(DataType::Map(..)) => {}
            _ if self.is_renaming => *table = new_alias(&table.value),
            Some(_) => drop(self.hidden.insert(table.value.clone())),
            None => {}
        }
    }
}

impl VisitorMut for TableReferences<'_, '_> {
    type Break = Infallible;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<Infallible> {
        self.resolver.enter(query);
        self.scopes.push(SubqueryScope::default());
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<Infallible> {
        self.resolver.leave();
        self.scopes.pop();
        ControlFlow::Continue(())
    }

    /// The scope lasts until the next SELECT of the query, so that it covers ORDER BY.
    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<Infallible> {
        if let Some(scope) = self.scopes.last_mut() {
            let unresolved = list_tables(&mut select.from).into_iter().map(|table| table.clone()).collect();
            *scope = SubqueryScope { names: list_names(&mut select.from), unresolved, columns: Vec::new() };
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Infallible> {
        if let Expr::CompoundIdentifier(parts) = expr
            && let [table, column, ..] = &mut parts[..]
        {
            self.visit_reference(table, &column.value);
        } else if let Expr::CompoundFieldAccess { root, access_chain } = expr
            && let (Expr::Identifier(table), Some(AccessExpr::Dot(Expr::Identifier(column)))) =
                (&mut **root, access_chain.first())
        {
            self.visit_reference(table, &column.value);
        }
        ControlFlow::Continue(())
    }
}

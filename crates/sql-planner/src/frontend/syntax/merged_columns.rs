//! Replaces references to a column merged by USING or NATURAL with its expression. This includes subqueries that have
//! no column of that name themselves.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{Expr, Query, SelectItem, VisitMut, VisitorMut};
use sheaf_sql_syntax::default_dialect::walk::{visit_expressions, walk};
use sheaf_table_spec::column_names::is_same_ignoring_case;

use super::columns::ColumnResolver;
use crate::frontend::syntax::from_columns::FromClauseColumns;

/// The expression of each merged column, by name.
pub(super) type MergedColumns = BTreeMap<String, Expr>;

/// Returns the merged columns of `tables` whose names are unambiguous.
pub(super) fn merged_columns(tables: &[&FromClauseColumns]) -> MergedColumns {
    let visible_columns = || tables.iter().flat_map(|t| &t.visible);
    let mut names: MergedColumns = visible_columns().filter(|c| c.merged).map(|c| (c.name.clone(), c.expr.clone())).collect();
    names.retain(|name, _| visible_columns().filter(|c| c.name == *name).count() == 1);
    // The other side of USING may spell the name in another case.
    for column in tables.iter().flat_map(|table| &table.qualified) {
        let expr = names.iter().find(|(name, _)| is_same_ignoring_case(name, &column.name)).map(|(_, expr)| expr.clone());
        names.extend(expr.filter(|_| visible_columns().all(|c| c.name != column.name)).map(|expr| (column.name.clone(), expr)));
    }
    names
}

/// Replaces references to the merged columns `names` in an expression or a clause.
pub(super) fn replace_merged_references(clause: &mut impl VisitMut, names: &MergedColumns, resolver: &mut ColumnResolver<'_>) {
    if !names.is_empty() {
        let _ = walk(clause, &mut MergedColumnReplacer { scopes: vec![names.clone()], resolver });
    }
}

struct MergedColumnReplacer<'a, 'k> {
    /// The merged columns visible in each enclosing query and lambda, outermost first.
    scopes: Vec<MergedColumns>,
    resolver: &'a mut ColumnResolver<'k>,
}

impl MergedColumnReplacer<'_, '_> {
    fn find(&self, expr: &Expr) -> Option<&Expr> {
        let Expr::Identifier(ident) = expr else { return None };
        self.scopes.last()?.get(&ident.value)
    }

    /// Returns the merged columns that a subquery does not shadow with its own columns.
    fn unshadowed_columns(&self, query: &mut Query) -> MergedColumns {
        let search = visit_expressions(query, |e| match self.find(e) {
            Some(_) => ControlFlow::Break(()),
            None => ControlFlow::Continue(()),
        });
        let mut names = match (search, self.scopes.last()) {
            (ControlFlow::Break(()), Some(names)) => names.clone(),
            _ => return MergedColumns::new(),
        };
        let mut selects = Vec::new();
        super::collect_selects(&query.body, &mut selects);
        for select in selects {
            let Some(columns) = self.resolver.columns(&select.from) else { return MergedColumns::new() };
            columns.iter().for_each(|c| drop(names.remove(&c.name)));
            // ORDER BY and similar clauses may refer to an output alias.
            for item in &select.projection {
                if let SelectItem::ExprWithAlias { alias, .. } = item {
                    names.remove(&alias.value);
                }
            }
        }
        names
    }
}

impl VisitorMut for MergedColumnReplacer<'_, '_> {
    type Break = std::convert::Infallible;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<Self::Break> {
        self.resolver.enter(query);
        let names = self.unshadowed_columns(query);
        self.scopes.push(names);
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _query: &mut Query) -> ControlFlow<Self::Break> {
        self.resolver.leave();
        self.scopes.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Self::Break> {
        if let Expr::Lambda(lambda) = expr {
            let mut names = self.scopes.last().cloned().unwrap_or_default();
            lambda.params.iter().for_each(|p| drop(names.remove(&p.name.value)));
            self.scopes.push(names);
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Self::Break> {
        if matches!(expr, Expr::Lambda(_)) {
            self.scopes.pop();
        }
        if let Some(replacement) = self.find(expr) {
            *expr = replacement.clone();
        }
        ControlFlow::Continue(())
    }
}

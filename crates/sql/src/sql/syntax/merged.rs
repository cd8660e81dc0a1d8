//! Replaces references to a column merged by USING or NATURAL with its expression. This includes subqueries that have
//! no column of that name themselves.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{Expr, Query, SelectItem, VisitMut, VisitorMut};

use super::columns::Known;
use super::using::Tables;
use crate::sql::walk::{expressions, walk};

/// The expression of each merged column, by name.
pub(super) type Names = BTreeMap<String, Expr>;

/// Returns the merged columns of `tables` whose names are unambiguous.
pub(super) fn names(tables: &[&Tables]) -> Names {
    let shown = || tables.iter().flat_map(|t| &t.shown);
    let mut names: Names = shown().filter(|c| c.merged).map(|c| (c.name.clone(), c.expr.clone())).collect();
    names.retain(|name, _| shown().filter(|c| c.name == *name).count() == 1);
    names
}

/// Replaces references to the merged columns `names` in an expression or a clause.
pub(super) fn replace(clause: &mut impl VisitMut, names: &Names, known: &mut Known<'_>) {
    if !names.is_empty() {
        let _ = walk(clause, &mut Replace { names: vec![names.clone()], known });
    }
}

struct Replace<'a, 'k> {
    /// The merged columns visible in each enclosing query and lambda, outermost first.
    names: Vec<Names>,
    known: &'a mut Known<'k>,
}

impl Replace<'_, '_> {
    fn find(&self, expr: &Expr) -> Option<&Expr> {
        let Expr::Identifier(ident) = expr else { return None };
        self.names.last()?.get(&ident.value)
    }

    /// Returns the merged columns that a subquery does not shadow with its own columns.
    fn left_over(&self, query: &mut Query) -> Names {
        let mentioned = expressions(query, |e| match self.find(e) {
            Some(_) => ControlFlow::Break(()),
            None => ControlFlow::Continue(()),
        });
        let mut names = match (mentioned, self.names.last()) {
            (ControlFlow::Break(()), Some(names)) => names.clone(),
            _ => return Names::new(),
        };
        let mut selects = Vec::new();
        super::selects(&query.body, &mut selects);
        for select in selects {
            let Some(columns) = self.known.columns(&select.from) else { return Names::new() };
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

impl VisitorMut for Replace<'_, '_> {
    type Break = std::convert::Infallible;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<Self::Break> {
        self.known.enter(query);
        let names = self.left_over(query);
        self.names.push(names);
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _query: &mut Query) -> ControlFlow<Self::Break> {
        self.known.leave();
        self.names.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Self::Break> {
        if let Expr::Lambda(lambda) = expr {
            let mut names = self.names.last().cloned().unwrap_or_default();
            lambda.params.iter().for_each(|p| drop(names.remove(&p.name.value)));
            self.names.push(names);
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Self::Break> {
        if matches!(expr, Expr::Lambda(_)) {
            self.names.pop();
        }
        if let Some(meant) = self.find(expr) {
            *expr = meant.clone();
        }
        ControlFlow::Continue(())
    }
}

//! Column references in the syntax tree of an expression, outside its subqueries and lambdas, which have their own names.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{AccessExpr, Expr, Query, VisitorMut};
use sheaf_sql_syntax::default_dialect::walk::walk;

/// Calls `visit` on each column reference. It is not called for the expression that replaces one.
pub(crate) fn visit_columns(expr: &mut Expr, visit: &mut dyn FnMut(&mut Expr)) {
    let ControlFlow::Continue(()) = walk(expr, &mut ColumnVisitor { visit, scope_depth: 0, field_names: Vec::new() });
}

/// Returns whether an expression has a column reference.
pub(crate) fn reads_columns(expr: &Expr) -> bool {
    let mut found = false;
    visit_columns(&mut expr.clone(), &mut |_| found = true);
    found
}

struct ColumnVisitor<'a> {
    visit: &'a mut dyn FnMut(&mut Expr),
    /// The number of enclosing subqueries and lambdas.
    scope_depth: usize,
    /// The addresses of the identifiers that name a field, such as `b` in `a[1].b`.
    field_names: Vec<*const Expr>,
}

impl VisitorMut for ColumnVisitor<'_> {
    type Break = std::convert::Infallible;

    fn pre_visit_query(&mut self, _: &mut Query) -> ControlFlow<Self::Break> {
        self.scope_depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<Self::Break> {
        self.scope_depth -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Self::Break> {
        match &*expr {
            Expr::Lambda(_) => self.scope_depth += 1,
            Expr::CompoundFieldAccess { access_chain, .. } => {
                for access in access_chain {
                    if let AccessExpr::Dot(name) = access {
                        self.field_names.push(std::ptr::from_ref(name));
                    }
                }
            }
            _ => {}
        }
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Self::Break> {
        let is_name = matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_));
        if matches!(expr, Expr::Lambda(_)) {
            self.scope_depth -= 1;
        } else if is_name && self.scope_depth == 0 && !self.field_names.contains(&std::ptr::from_ref(&*expr)) {
            (self.visit)(expr);
        }
        ControlFlow::Continue(())
    }
}

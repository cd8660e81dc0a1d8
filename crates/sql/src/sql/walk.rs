//! One walk through the grammar for all who look at SQL or change it. Compiled for each of them anew it would be half of this
//! room's code.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, ObjectName, Query, Select, Statement, TableFactor, ValueWithSpan, VisitMut, VisitorMut,
};

/// Shows a visitor a piece of SQL: each node before and after what is in it.
pub(crate) fn walk<V: VisitorMut>(sql: &mut impl VisitMut, visitor: &mut V) -> ControlFlow<V::Break> {
    let mut keeps = Keeps { visitor, broken: None };
    let _ = sql.visit(&mut Any(&mut keeps));
    match keeps.broken {
        Some(broken) => ControlFlow::Break(broken),
        None => ControlFlow::Continue(()),
    }
}

/// Shows every expression, inner ones first.
pub(crate) fn expressions<B>(sql: &mut impl VisitMut, look: impl FnMut(&mut Expr) -> ControlFlow<B>) -> ControlFlow<B> {
    struct Each<F>(F);

    impl<B, F: FnMut(&mut Expr) -> ControlFlow<B>> VisitorMut for Each<F> {
        type Break = B;

        fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<B> {
            (self.0)(expr)
        }
    }

    walk(sql, &mut Each(look))
}

/// Keeps what its visitor ended with.
struct Keeps<'a, V: VisitorMut> {
    visitor: &'a mut V,
    broken: Option<V::Break>,
}

/// Any visitor: the only one that the grammar knows.
struct Any<'a>(&'a mut dyn VisitorMut<Break = ()>);

macro_rules! hooks {
    ($($hook:ident: $node:ty,)*) => {
        impl<V: VisitorMut> VisitorMut for Keeps<'_, V> {
            type Break = ();

            $(fn $hook(&mut self, node: &mut $node) -> ControlFlow<()> {
                match self.visitor.$hook(node) {
                    ControlFlow::Continue(()) => ControlFlow::Continue(()),
                    ControlFlow::Break(broken) => {
                        self.broken = Some(broken);
                        ControlFlow::Break(())
                    }
                }
            })*
        }

        impl VisitorMut for Any<'_> {
            type Break = ();

            $(fn $hook(&mut self, node: &mut $node) -> ControlFlow<()> {
                self.0.$hook(node)
            })*
        }
    };
}

hooks! {
    pre_visit_query: Query,
    post_visit_query: Query,
    pre_visit_select: Select,
    post_visit_select: Select,
    pre_visit_relation: ObjectName,
    post_visit_relation: ObjectName,
    pre_visit_table_factor: TableFactor,
    post_visit_table_factor: TableFactor,
    pre_visit_expr: Expr,
    post_visit_expr: Expr,
    pre_visit_statement: Statement,
    post_visit_statement: Statement,
    pre_visit_value: ValueWithSpan,
    post_visit_value: ValueWithSpan,
}

//! Identifies the predicates of a query in both its text and its plan.
//!
//! Workers plan a query from its text, so a predicate that the plan shows to be unwanted must be removed from the text.
//! Each conjunct of a WHERE clause gets a number, which is carried into the plan as `(conjunct) OR 'marker 7' IS NULL`.
//! A TABLESAMPLE clause counts as a predicate, and is marked in the same way on its size.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ops::ControlFlow;

use datafusion::logical_expr::{BinaryExpr, Expr as PlanExpr, Operator};
use datafusion::sql::sqlparser::ast::{BinaryOperator, Expr, Select, TableFactor, TableSampleKind, Value, VisitorMut};
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_syntax::default_dialect::walk::walk;

use super::printing::rewrite_text;
use crate::relations::sample::PREDICATE_MARKER as MARKER;

/// Numbers the predicates of the statements that it is given, in order.
#[derive(Default)]
pub(super) struct PredicateCounter {
    /// The number of predicates so far.
    pub count: usize,
}

impl PredicateCounter {
    /// Returns the SQL with a marker on each predicate.
    pub fn mark(&mut self, sql: &SqlQuery) -> SqlQuery {
        self.rewrite(sql, |number, predicate| {
            let marker = Expr::IsNull(Box::new(Expr::value(Value::SingleQuotedString(format!("{MARKER}{number}")))));
            let left = Box::new(Expr::Nested(Box::new(predicate.clone())));
            Some(Expr::Nested(Box::new(Expr::BinaryOp { left, op: BinaryOperator::Or, right: Box::new(marker) })))
        })
    }

    /// Returns the SQL without the predicates that have the given numbers.
    pub fn remove(&mut self, sql: &SqlQuery, numbers: &BTreeSet<usize>) -> SqlQuery {
        self.rewrite(sql, |number, _| numbers.contains(&number).then(|| Expr::value(Value::Boolean(true))))
    }

    /// Calls `replace` with each predicate and its number, and substitutes the expression that it returns, if any.
    fn rewrite(&mut self, sql: &SqlQuery, replace: impl FnMut(usize, &Expr) -> Option<Expr>) -> SqlQuery {
        rewrite_text(sql, |statement| {
            let mut visitor = PredicateVisitor { count: &mut self.count, replace, depth: 0, is_changed: false };
            let ControlFlow::Continue(()) = walk(statement, &mut visitor);
            visitor.is_changed
        })
    }
}

struct PredicateVisitor<'a, F> {
    count: &'a mut usize,
    replace: F,
    /// The number of enclosing expressions. The filters of a subquery in an expression define a value, and always stay.
    depth: usize,
    is_changed: bool,
}

impl<F: FnMut(usize, &Expr) -> Option<Expr>> PredicateVisitor<'_, F> {
    fn visit_conjuncts(&mut self, condition: &mut Expr) {
        match condition {
            Expr::Nested(inner) => self.visit_conjuncts(inner),
            Expr::BinaryOp { left, op: BinaryOperator::And, right } => {
                self.visit_conjuncts(left);
                self.visit_conjuncts(right);
            }
            predicate => self.visit_predicate(predicate),
        }
    }

    fn visit_predicate(&mut self, predicate: &mut Expr) {
        if let Some(replacement) = (self.replace)(*self.count, predicate) {
            *predicate = replacement;
            self.is_changed = true;
        }
        *self.count += 1;
    }
}

impl<F: FnMut(usize, &Expr) -> Option<Expr>> VisitorMut for PredicateVisitor<'_, F> {
    type Break = Infallible;

    fn pre_visit_expr(&mut self, _: &mut Expr) -> ControlFlow<Infallible> {
        self.depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, _: &mut Expr) -> ControlFlow<Infallible> {
        self.depth -= 1;
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<Infallible> {
        if let (0, TableFactor::Table { sample, .. } | TableFactor::Derived { sample, .. }) = (self.depth, table)
            && let Some(TableSampleKind::BeforeTableAlias(clause) | TableSampleKind::AfterTableAlias(clause)) = sample.as_mut()
            && let Some(size) = &mut clause.quantity
        {
            self.visit_predicate(&mut size.value);
            size.parenthesized = true;
            if size.value == Expr::value(Value::Boolean(true)) {
                *sample = None;
            }
        }
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<Infallible> {
        if let (0, Some(condition)) = (self.depth, &mut select.selection) {
            self.visit_conjuncts(condition);
            if *condition == Expr::value(Value::Boolean(true)) {
                select.selection = None;
            }
        }
        ControlFlow::Continue(())
    }
}

/// Returns the number and the original expression of a marked predicate in a plan.
pub(super) fn unmark(conjunct: &PlanExpr) -> Option<(usize, &PlanExpr)> {
    let PlanExpr::BinaryExpr(BinaryExpr { left, op: Operator::Or, right }) = conjunct else { return None };
    let PlanExpr::IsNull(marker) = right.as_ref() else { return None };
    let number = marker.as_literal()?.try_as_str()??.strip_prefix(MARKER)?.parse().ok()?;
    Some((number, left))
}

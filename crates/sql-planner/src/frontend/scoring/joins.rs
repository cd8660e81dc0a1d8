//! Turns inner joins into outer joins when a model's training query is reused for scoring, so that a join with a table
//! of labels does not remove the rows that have no label yet.
//!
//! A join is identified by its number in visiting order, which [`JoinCounter`] assigns.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{JoinConstraint, JoinOperator, Select, TableFactor, TableWithJoins, VisitorMut};
use sheaf_sql_spec::SqlQuery;
use sheaf_sql_syntax::default_dialect::asof_syntax::is_asof;
use sheaf_sql_syntax::default_dialect::walk::walk;

use super::printing::rewrite_text;

/// An input of a join.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum JoinSide {
    Left,
    Right,
}

/// Numbers the inner joins of the statements that it is given, in order.
#[derive(Default)]
pub(super) struct JoinCounter {
    /// The number of inner joins so far.
    pub count: usize,
}

impl JoinCounter {
    /// Returns the SQL with selected inner joins turned into outer joins. `optional_sides` maps the number of each such
    /// join to the side that may lack a matching row.
    pub fn make_outer(&mut self, sql: &SqlQuery, optional_sides: &BTreeMap<usize, JoinSide>) -> SqlQuery {
        rewrite_text(sql, |statement| {
            let mut visitor = JoinVisitor { count: &mut self.count, optional_sides, is_changed: false };
            let ControlFlow::Continue(()) = walk(statement, &mut visitor);
            visitor.is_changed
        })
    }
}

struct JoinVisitor<'a> {
    count: &'a mut usize,
    optional_sides: &'a BTreeMap<usize, JoinSide>,
    is_changed: bool,
}

impl JoinVisitor<'_> {
    fn visit_joins(&mut self, from: &mut TableWithJoins) {
        for join in &mut from.joins {
            let (JoinOperator::Join(constraint) | JoinOperator::Inner(constraint)) = &join.join_operator else { continue };
            // Lateral joins are not changed, because their right side is computed from the left one.
            let is_independent = matches!(
                join.relation,
                TableFactor::Table { args: None, .. }
                    | TableFactor::Derived { lateral: false, .. }
                    | TableFactor::NestedJoin { .. }
            );
            if !is_independent || matches!(constraint, JoinConstraint::None) {
                continue;
            }
            // There is no ASOF RIGHT JOIN.
            if let Some(side) = self.optional_sides.get(&*self.count)
                && (*side == JoinSide::Right || !is_asof(&join.join_operator))
            {
                join.join_operator = match side {
                    JoinSide::Left => JoinOperator::Right(constraint.clone()),
                    JoinSide::Right => JoinOperator::Left(constraint.clone()),
                };
                self.is_changed = true;
            }
            *self.count += 1;
        }
    }
}

impl VisitorMut for JoinVisitor<'_> {
    type Break = Infallible;

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<Infallible> {
        select.from.iter_mut().for_each(|from| self.visit_joins(from));
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<Infallible> {
        if let TableFactor::NestedJoin { table_with_joins, .. } = table {
            self.visit_joins(table_with_joins);
        }
        ControlFlow::Continue(())
    }
}

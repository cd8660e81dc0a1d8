//! Join grouping: puts parentheses around the joins that Sheaf plans itself.
//!
//! DataFusion offers a relation planner one table at a time. A parenthesized join counts as one table, and keeps the
//! qualifiers of its columns.

use datafusion::sql::sqlparser::ast::{Join, JoinConstraint, JoinOperator, TableFactor, TableWithJoins};
use sheaf_sql_syntax::default_dialect::asof_syntax::is_asof;

use crate::column_references::reads_columns;

/// Groups the items of a FROM clause. Doing so twice changes nothing.
pub(crate) fn group_joins(from: &mut Vec<TableWithJoins>) {
    for mut item in std::mem::take(from) {
        // `a, b, unnest(a.x)` becomes `a CROSS JOIN b CROSS JOIN unnest(a.x)`.
        if !from.is_empty() && is_lateral_unnest(&item.relation) {
            let mut chain = from.remove(0);
            chain.joins.extend(from.drain(..).map(parenthesize).chain([item.relation]).map(cross_join));
            chain.joins.extend(item.joins);
            item = chain;
        }
        from.push(if has_custom_join(&item) { TableWithJoins { relation: parenthesize(item), joins: Vec::new() } } else { item });
    }
}

pub(crate) fn cross_join(relation: TableFactor) -> Join {
    Join { relation, global: false, join_operator: JoinOperator::CrossJoin(JoinConstraint::None) }
}

/// Returns a chain of joins as one table.
pub(crate) fn parenthesize(tables: TableWithJoins) -> TableFactor {
    match tables.joins.is_empty() {
        true => tables.relation,
        false => TableFactor::NestedJoin { table_with_joins: Box::new(tables), alias: None },
    }
}

pub(super) fn has_custom_join(tables: &TableWithJoins) -> bool {
    tables.joins.iter().any(is_custom_join)
}

pub(super) fn is_custom_join(join: &Join) -> bool {
    is_asof(&join.join_operator) || is_lateral_unnest(&join.relation)
}

fn is_lateral_unnest(table: &TableFactor) -> bool {
    matches!(table, TableFactor::UNNEST { array_exprs, .. } if array_exprs.iter().any(reads_columns))
}

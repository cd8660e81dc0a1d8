//! Aliases for subqueries in FROM that have none.
//!
//! DataFusion lets the columns of such a subquery keep their inner qualifiers, so those of `t JOIN (SELECT … FROM t)`
//! collide. Only a subquery with a collision gets an alias, because other queries may use the inner qualifiers.

use std::collections::BTreeMap;

use datafusion::sql::sqlparser::ast::{Ident, TableAlias, TableFactor, TableWithJoins};

use super::columns::{ColumnResolver, QualifiedColumn};
use super::joins::list_tables;

/// Gives an alias to each subquery whose columns could not be told from those of another table.
pub(super) fn resolve_collisions(from: &mut [TableWithJoins], resolver: &ColumnResolver<'_>) {
    let tables = list_tables(from);
    if tables.len() < 2 || !tables.iter().any(|table| matches!(**table, TableFactor::Derived { alias: None, .. })) {
        return;
    }
    // The planner reports a table whose columns cannot be resolved.
    let resolve = |relation: TableFactor| resolver.columns(&[TableWithJoins { relation, joins: Vec::new() }]).unwrap_or_default();
    let columns: Vec<Vec<QualifiedColumn>> = tables.iter().map(|table| resolve((**table).clone())).collect();
    let mut by_name: BTreeMap<&str, Vec<(usize, &QualifiedColumn)>> = BTreeMap::new();
    for (index, own_columns) in columns.iter().enumerate() {
        for column in own_columns {
            by_name.entry(column.name.as_str()).or_default().push((index, column));
        }
    }
    for (index, table) in tables.into_iter().enumerate() {
        let collides = |column: &QualifiedColumn| {
            let mut namesakes = by_name[column.name.as_str()].iter().filter(|(owner, _)| *owner != index);
            namesakes.any(|(_, other)| column.table.is_none() || column.table == other.table)
        };
        if let TableFactor::Derived { alias, .. } = table
            && columns[index].iter().any(collides)
        {
            let name = Ident::new(format!("unnamed_subquery_{index}"));
            alias.get_or_insert(TableAlias { explicit: true, name, columns: Vec::new(), at: None });
        }
    }
}

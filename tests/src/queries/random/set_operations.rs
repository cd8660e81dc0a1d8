//! Generates `UNION`, `INTERSECT` and `EXCEPT` over queries and constant rows.

use super::QueryGenerator;
use super::fragment::{FragmentKind, SqlFragment};
use super::sql_types::GeneratedType;

const SET_OPERATIONS: &[(u64, &str)] =
    &[(4, "{} UNION ALL {}"), (3, "{} UNION {}"), (1, "{} INTERSECT {}"), (2, "{} EXCEPT {}"), (1, "({} UNION {}) INTERSECT {}")];

impl QueryGenerator {
    /// Generates a set operation over two or three queries. Also returns an upper bound on its row count.
    pub(super) fn set_operation(&mut self, kinds: &[GeneratedType], list_id: u64) -> (SqlFragment, u64) {
        let template = self.choose_weighted(SET_OPERATIONS);
        let sides: Vec<(SqlFragment, u64)> =
            (0..template.matches("{}").count()).map(|_| self.set_operand(kinds, list_id)).collect();
        let rows = sides.iter().map(|(_, rows)| rows).sum();
        (SqlFragment::template(FragmentKind::Query, template, sides.into_iter().map(|(side, _)| side)), rows)
    }

    fn set_operand(&mut self, kinds: &[GeneratedType], list_id: u64) -> (SqlFragment, u64) {
        if self.rng.chance(200) { (self.constant_row(kinds, list_id), 1) } else { self.select(kinds, list_id) }
    }

    /// Generates a `SELECT` of one constant row.
    pub(super) fn constant_row(&mut self, kinds: &[GeneratedType], list_id: u64) -> SqlFragment {
        let values = kinds.iter().map(|kind| kind.constant(&mut self.rng)).collect();
        SqlFragment::template(FragmentKind::Query, "SELECT {}", [aliased_select_list(list_id, values)])
    }
}

/// Builds a select list with the aliases `c0`, `c1` and so on.
pub(super) fn aliased_select_list(list_id: u64, values: Vec<SqlFragment>) -> SqlFragment {
    let name = |(at, value)| {
        SqlFragment::template(
            FragmentKind::Clause,
            "{} AS {}",
            [value, SqlFragment::text(FragmentKind::Clause, format!("c{at}"))],
        )
    };
    SqlFragment::columns(list_id, values.into_iter().enumerate().map(name).collect())
}

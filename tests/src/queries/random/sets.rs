//! Generates `UNION`, `INTERSECT` and `EXCEPT` over queries and constant rows.

use super::Maker;
use super::kinds::Kind;
use super::piece::{Piece, Sort};

const SETS: &[(u64, &str)] =
    &[(4, "{} UNION ALL {}"), (3, "{} UNION {}"), (1, "{} INTERSECT {}"), (2, "{} EXCEPT {}"), (1, "({} UNION {}) INTERSECT {}")];

impl Maker {
    /// Generates a set operation over two or three queries. Also returns an upper bound on its row count.
    pub(super) fn set(&mut self, kinds: &[Kind], columns: u64) -> (Piece, u64) {
        let template = self.choose(SETS);
        let sides: Vec<(Piece, u64)> = (0..template.matches("{}").count()).map(|_| self.side(kinds, columns)).collect();
        let rows = sides.iter().map(|(_, rows)| rows).sum();
        (Piece::form(Sort::Query, template, sides.into_iter().map(|(side, _)| side)), rows)
    }

    fn side(&mut self, kinds: &[Kind], columns: u64) -> (Piece, u64) {
        if self.rng.chance(200) { (self.constants(kinds, columns), 1) } else { self.select(kinds, columns) }
    }

    /// Generates a `SELECT` of one constant row.
    pub(super) fn constants(&mut self, kinds: &[Kind], columns: u64) -> Piece {
        let values = kinds.iter().map(|kind| kind.constant(&mut self.rng)).collect();
        Piece::form(Sort::Query, "SELECT {}", [named(columns, values)])
    }
}

/// Builds a select list with the aliases `c0`, `c1` and so on.
pub(super) fn named(columns: u64, values: Vec<Piece>) -> Piece {
    let name = |(at, value)| Piece::form(Sort::Clause, "{} AS {}", [value, Piece::text(Sort::Clause, format!("c{at}"))]);
    Piece::columns(columns, values.into_iter().enumerate().map(name).collect())
}

//! A statement as a tree of pieces: text with places for smaller pieces. Whoever makes one needs no type for each clause,
//! and whoever looks for the smallest statement that still goes wrong can cut any of them, without knowing SQL.

use std::borrow::Cow;
use std::fmt::Write as _;

use super::kinds::Kind;

/// What a piece may be replaced by: another one of its sort.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sort {
    /// An expression.
    Value(Kind),
    /// A whole query.
    Query,
    /// What stands behind FROM: a table, a subquery, a join.
    Source,
    /// The ORDER BY that settles the place of every row.
    Order,
    /// A clause that has nothing like it.
    Clause,
}

/// Who reads the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// The cluster, and the plain query engine.
    DataFusion,
    /// The other judge.
    DuckDb,
}

/// A part of a statement.
#[derive(Debug, Clone, PartialEq)]
pub struct Piece {
    sort: Sort,
    /// Whether the statement can do without it.
    spare: bool,
    parts: Vec<Part>,
}

#[derive(Debug, Clone, PartialEq)]
enum Part {
    Text(Cow<'static, str>),
    /// What the two say differently.
    Either {
        datafusion: &'static str,
        duckdb: &'static str,
    },
    One(Piece),
    /// Pieces between which a text stands, one at least. Of lists with one number only the same places can be cut together:
    /// the columns of a UNION.
    Many {
        between: &'static str,
        items: Vec<Piece>,
        columns: Option<u64>,
    },
}

impl Piece {
    /// Text that is not cut any further.
    pub fn text(sort: Sort, text: impl Into<Cow<'static, str>>) -> Self {
        Self { sort, spare: false, parts: vec![Part::Text(text.into())] }
    }

    /// A template: each `{}` is the place of one piece.
    ///
    /// # Panics
    /// If there are more or fewer places than pieces.
    pub fn form(sort: Sort, template: &str, pieces: impl IntoIterator<Item = Piece>) -> Self {
        let mut pieces = pieces.into_iter();
        let mut parts = Vec::new();
        for (at, text) in template.split("{}").enumerate() {
            if at > 0 {
                parts.push(Part::One(pieces.next().unwrap_or_else(|| panic!("`{template}` has more places than pieces"))));
            }
            if !text.is_empty() {
                parts.push(Part::Text(text.to_owned().into()));
            }
        }
        assert!(pieces.next().is_none(), "`{template}` has fewer places than pieces");
        Self { sort, spare: false, parts }
    }

    /// A list of one piece or more.
    pub fn list(between: &'static str, items: Vec<Piece>) -> Self {
        Self { sort: Sort::Clause, spare: false, parts: vec![Part::Many { between, items, columns: None }] }
    }

    /// The columns of a SELECT; those of the same number are cut together.
    pub fn columns(number: u64, items: Vec<Piece>) -> Self {
        Self { sort: Sort::Clause, spare: false, parts: vec![Part::Many { between: ", ", items, columns: Some(number) }] }
    }

    /// What each of the two readers calls the same.
    pub fn either(datafusion: &'static str, duckdb: &'static str) -> Self {
        Self { sort: Sort::Clause, spare: false, parts: vec![Part::Either { datafusion, duckdb }] }
    }

    /// No text.
    pub fn nothing() -> Self {
        Self { sort: Sort::Clause, spare: false, parts: Vec::new() }
    }

    /// The same piece, which may also be left out.
    #[must_use]
    pub fn spare(self) -> Self {
        Self { spare: true, ..self }
    }

    /// The text.
    pub fn print(&self, dialect: Dialect) -> String {
        let mut text = String::new();
        self.write(dialect, &mut text);
        text
    }

    fn write(&self, dialect: Dialect, text: &mut String) {
        for part in &self.parts {
            match part {
                Part::Text(part) => text.push_str(part),
                Part::Either { datafusion, .. } if dialect == Dialect::DataFusion => text.push_str(datafusion),
                Part::Either { duckdb, .. } => text.push_str(duckdb),
                Part::One(piece) => piece.write(dialect, text),
                Part::Many { between, items, .. } => {
                    for (at, item) in items.iter().enumerate() {
                        let _ = text.write_str(if at > 0 { between } else { "" });
                        item.write(dialect, text);
                    }
                }
            }
        }
    }

    /// Whether an ORDER BY at the end settles the place of every row.
    pub fn is_ordered(&self) -> bool {
        self.parts.iter().any(|part| matches!(part, Part::One(piece) if piece.sort == Sort::Order))
    }

    /// Every statement that is this one with one cut, large cuts first. Many of them mean nothing.
    pub fn smaller(&self) -> Vec<Piece> {
        let mut found = self.cuts();
        let mut lists = Vec::new();
        self.lists(&mut lists);
        for (number, length) in lists {
            found.extend((0..length).map(|at| self.without_column(number, at)));
        }
        found.sort_by_key(|piece| piece.print(Dialect::DataFusion).len());
        found.dedup();
        found
    }

    fn cuts(&self) -> Vec<Piece> {
        let mut found = Vec::new();
        self.below(self.sort, &mut found);
        if let Sort::Value(kind) = self.sort
            && !matches!(self.parts.as_slice(), [Part::Text(_)])
        {
            found.push(kind.some());
        }
        for (at, part) in self.parts.iter().enumerate() {
            let with = |part: Option<Part>| {
                let mut parts = self.parts.clone();
                parts.splice(at..=at, part);
                Piece { parts, ..self.clone() }
            };
            match part {
                Part::Text(_) | Part::Either { .. } => {}
                Part::One(piece) => {
                    found.extend(piece.spare.then(|| with(None)));
                    found.extend(piece.cuts().into_iter().map(|piece| with(Some(Part::One(piece)))));
                }
                Part::Many { between, items, columns } => {
                    let many = |items| with(Some(Part::Many { between, items, columns: *columns }));
                    for place in 0..items.len() {
                        if items.len() > 1 && columns.is_none() {
                            let others = items.iter().enumerate().filter(|(other, _)| *other != place);
                            found.push(many(others.map(|(_, item)| item.clone()).collect()));
                        }
                        found.extend(items[place].cuts().into_iter().map(|piece| {
                            let mut items = items.clone();
                            items[place] = piece;
                            many(items)
                        }));
                    }
                }
            }
        }
        found
    }

    fn pieces(&self) -> impl Iterator<Item = &Piece> {
        self.parts.iter().flat_map(|part| match part {
            Part::Text(_) | Part::Either { .. } => [].iter(),
            Part::One(piece) => std::slice::from_ref(piece).iter(),
            Part::Many { items, .. } => items.iter(),
        })
    }

    /// The topmost pieces of a sort below this one.
    fn below(&self, sort: Sort, found: &mut Vec<Piece>) {
        for piece in self.pieces() {
            match piece.sort == sort && sort != Sort::Clause {
                true => found.push(Piece { spare: self.spare, ..piece.clone() }),
                false => piece.below(sort, found),
            }
        }
    }

    /// Numbers and lengths of the lists of columns that can lose one.
    fn lists(&self, found: &mut Vec<(u64, usize)>) {
        for part in &self.parts {
            if let Part::Many { items, columns: Some(number), .. } = part
                && items.len() > 1
                && !found.contains(&(*number, items.len()))
            {
                found.push((*number, items.len()));
            }
        }
        self.pieces().for_each(|piece| piece.lists(found));
    }

    fn without_column(&self, number: u64, at: usize) -> Piece {
        let each = |piece: &Piece| piece.without_column(number, at);
        let part = |part: &Part| match part {
            Part::Text(_) | Part::Either { .. } => part.clone(),
            Part::One(piece) => Part::One(each(piece)),
            Part::Many { between, items, columns } => {
                let goes = |place: usize| *columns == Some(number) && items.len() > 1 && place == at;
                let items = items.iter().enumerate().filter(|(place, _)| !goes(*place)).map(|(_, item)| each(item)).collect();
                Part::Many { between, items, columns: *columns }
            }
        };
        Piece { parts: self.parts.iter().map(part).collect(), ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &'static str) -> Piece {
        Piece::text(Sort::Value(Kind::Int), text)
    }

    fn query(columns: Vec<Piece>, filter: Piece) -> Piece {
        let filter = Piece::form(Sort::Clause, " WHERE {}", [filter]).spare();
        Piece::form(Sort::Query, "SELECT {} FROM t{}", [Piece::columns(1, columns), filter])
    }

    fn smaller(piece: &Piece) -> Vec<String> {
        piece.smaller().iter().map(|piece| piece.print(Dialect::DataFusion)).collect()
    }

    #[test]
    fn every_clause_column_and_operand_can_be_cut() {
        let sum = Piece::form(Sort::Value(Kind::Int), "({} + {})", [value("a"), value("b")]);
        let found = smaller(&query(vec![sum, value("c")], Piece::text(Sort::Value(Kind::Bool), "a < b")));
        let expected = [
            "SELECT c FROM t WHERE a < b",
            "SELECT (a + b), c FROM t",
            "SELECT 1, c FROM t WHERE a < b",
            "SELECT a, c FROM t WHERE a < b",
            "SELECT b, c FROM t WHERE a < b",
            "SELECT (a + b) FROM t WHERE a < b",
        ];
        assert!(expected.iter().all(|text| found.contains(&(*text).to_owned())), "{found:#?}");
        assert_eq!(found.len(), expected.len(), "{found:#?}");
    }

    #[test]
    fn columns_of_a_union_go_together() {
        let side = |a, b| query(vec![value(a), value(b)], Piece::text(Sort::Value(Kind::Bool), "x"));
        let found = smaller(&Piece::form(Sort::Query, "{} UNION {}", [side("a", "b"), side("c", "d")]));
        assert!(found.contains(&"SELECT b FROM t WHERE x UNION SELECT d FROM t WHERE x".to_owned()), "{found:#?}");
        assert!(found.contains(&"SELECT a, b FROM t WHERE x".to_owned()), "{found:#?}");
        assert!(!found.iter().any(|text| text.contains("SELECT b FROM t WHERE x UNION SELECT c, d")), "{found:#?}");
    }

    #[test]
    fn each_reader_gets_its_own_words() {
        let join = Piece::form(Sort::Source, "a {} b", [Piece::either("LEFT SEMI JOIN", "SEMI JOIN")]);
        assert_eq!(join.print(Dialect::DataFusion), "a LEFT SEMI JOIN b");
        assert_eq!(join.print(Dialect::DuckDb), "a SEMI JOIN b");
    }
}

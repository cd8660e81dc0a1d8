//! A SQL statement as a tree of text fragments.
//!
//! A fragment is text with slots for smaller fragments. The generator therefore needs no syntax tree type for each
//! clause, and the minimizer can shrink any fragment without understanding SQL.

use std::borrow::Cow;
use std::fmt::Write as _;

use super::kinds::Kind;

/// The syntactic category of a fragment. The minimizer may replace a fragment with a descendant of the same category.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sort {
    /// An expression.
    Value(Kind),
    /// A whole query.
    Query,
    /// A relation in a `FROM` clause: a table, a subquery or a join.
    Source,
    /// An `ORDER BY` clause that fully determines the row order.
    Order,
    /// Any other text. It is never replaced with a descendant.
    Clause,
}

/// The SQL dialect in which a statement is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dialect {
    /// The dialect of Sheaf and of stock DataFusion.
    DataFusion,
    /// The dialect of DuckDB.
    DuckDb,
}

/// A statement or a part of one.
#[derive(Debug, Clone, PartialEq)]
pub struct Piece {
    sort: Sort,
    /// Whether the minimizer may remove this fragment.
    spare: bool,
    parts: Vec<Part>,
}

#[derive(Debug, Clone, PartialEq)]
enum Part {
    Text(Cow<'static, str>),
    /// Text that differs between the dialects.
    Either {
        datafusion: &'static str,
        duckdb: &'static str,
    },
    One(Piece),
    /// One or more fragments joined by a separator. Lists with the same `columns` ID, such as the select lists of a
    /// `UNION`, always lose the same position together.
    Many {
        between: &'static str,
        items: Vec<Piece>,
        columns: Option<u64>,
    },
}

impl Piece {
    /// Creates a fragment that the minimizer does not split.
    pub fn text(sort: Sort, text: impl Into<Cow<'static, str>>) -> Self {
        Self { sort, spare: false, parts: vec![Part::Text(text.into())] }
    }

    /// Creates a fragment from a template in which each `{}` is replaced by one of `pieces`.
    ///
    /// # Panics
    /// If the numbers of placeholders and fragments differ.
    pub fn form(sort: Sort, template: &str, pieces: impl IntoIterator<Item = Piece>) -> Self {
        let mut pieces = pieces.into_iter();
        let mut parts = Vec::new();
        for (at, text) in template.split("{}").enumerate() {
            if at > 0 {
                parts.push(Part::One(pieces.next().unwrap_or_else(|| panic!("`{template}` has more placeholders than fragments"))));
            }
            if !text.is_empty() {
                parts.push(Part::Text(text.to_owned().into()));
            }
        }
        assert!(pieces.next().is_none(), "`{template}` has fewer placeholders than fragments");
        Self { sort, spare: false, parts }
    }

    /// Creates a list of one or more fragments.
    pub fn list(between: &'static str, items: Vec<Piece>) -> Self {
        Self { sort: Sort::Clause, spare: false, parts: vec![Part::Many { between, items, columns: None }] }
    }

    /// Creates a select list. Lists with the same `list_id` are minimized together.
    pub fn columns(number: u64, items: Vec<Piece>) -> Self {
        Self { sort: Sort::Clause, spare: false, parts: vec![Part::Many { between: ", ", items, columns: Some(number) }] }
    }

    /// Creates a fragment that is spelled differently in the two dialects.
    pub fn either(datafusion: &'static str, duckdb: &'static str) -> Self {
        Self { sort: Sort::Clause, spare: false, parts: vec![Part::Either { datafusion, duckdb }] }
    }

    /// Creates an empty fragment.
    pub fn nothing() -> Self {
        Self { sort: Sort::Clause, spare: false, parts: Vec::new() }
    }

    /// Marks the fragment as one that the minimizer may remove.
    #[must_use]
    pub fn spare(self) -> Self {
        Self { spare: true, ..self }
    }

    /// Returns the SQL text in the given dialect.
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

    /// Returns whether a top-level `ORDER BY` fully determines the row order.
    pub fn is_ordered(&self) -> bool {
        self.parts.iter().any(|part| matches!(part, Part::One(piece) if piece.sort == Sort::Order))
    }

    /// Returns every statement that results from one simplification, shortest first. Many of them are not valid SQL.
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

    /// Returns the variants of this fragment in which one fragment is removed, or replaced with a descendant or a
    /// constant.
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

    /// Collects the topmost descendants of the given kind.
    fn below(&self, sort: Sort, found: &mut Vec<Piece>) {
        for piece in self.pieces() {
            match piece.sort == sort && sort != Sort::Clause {
                true => found.push(Piece { spare: self.spare, ..piece.clone() }),
                false => piece.below(sort, found),
            }
        }
    }

    /// Collects the ID and length of each select list that has more than one column.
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

//! A SQL statement as a tree of text fragments.
//!
//! A fragment is text with slots for smaller fragments. The generator therefore needs no syntax tree type for each
//! clause, and the minimizer can shrink any fragment without understanding SQL.

use std::borrow::Cow;
use std::fmt::Write as _;

use super::sql_types::GeneratedType;

/// The syntactic category of a fragment. The minimizer may replace a fragment with a descendant of the same category.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FragmentKind {
    /// An expression.
    Value(GeneratedType),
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
pub enum TargetDialect {
    /// The dialect of Sheaf and of stock DataFusion.
    DataFusion,
    /// The dialect of DuckDB.
    DuckDb,
}

/// A statement or a part of one.
#[derive(Debug, Clone, PartialEq)]
pub struct SqlFragment {
    kind: FragmentKind,
    /// Whether the minimizer may remove this fragment.
    is_optional: bool,
    parts: Vec<FragmentPart>,
}

#[derive(Debug, Clone, PartialEq)]
enum FragmentPart {
    Text(Cow<'static, str>),
    /// Text that differs between the dialects.
    PerDialect {
        datafusion: &'static str,
        duckdb: &'static str,
    },
    Child(SqlFragment),
    /// One or more fragments joined by a separator. Lists with the same `columns` ID, such as the select lists of a
    /// `UNION`, always lose the same position together.
    List {
        separator: &'static str,
        items: Vec<SqlFragment>,
        columns: Option<u64>,
    },
}

impl GeneratedType {
    /// Returns the simplest constant of this type.
    pub fn simplest_constant(self) -> SqlFragment {
        let text = match self {
            GeneratedType::Int => "1",
            GeneratedType::Decimal => "CAST(1 AS DECIMAL(12, 3))",
            GeneratedType::Float => "CAST(1 AS DOUBLE)",
            GeneratedType::Text => "'a'",
            GeneratedType::Date => "DATE '2024-03-01'",
            GeneratedType::Time => "TIMESTAMP '2024-03-01 00:00:00'",
            GeneratedType::Bool => "TRUE",
        };
        SqlFragment::text(FragmentKind::Value(self), text)
    }
}

impl SqlFragment {
    /// Creates a fragment that the minimizer does not split.
    pub fn text(sort: FragmentKind, text: impl Into<Cow<'static, str>>) -> Self {
        Self { kind: sort, is_optional: false, parts: vec![FragmentPart::Text(text.into())] }
    }

    /// Creates a fragment from a template in which each `{}` is replaced by one of `pieces`.
    ///
    /// # Panics
    /// If the numbers of placeholders and fragments differ.
    pub fn template(sort: FragmentKind, template: &str, pieces: impl IntoIterator<Item = SqlFragment>) -> Self {
        let mut pieces = pieces.into_iter();
        let mut parts = Vec::new();
        for (at, text) in template.split("{}").enumerate() {
            if at > 0 {
                parts.push(FragmentPart::Child(
                    pieces.next().unwrap_or_else(|| panic!("`{template}` has more placeholders than fragments")),
                ));
            }
            if !text.is_empty() {
                parts.push(FragmentPart::Text(text.to_owned().into()));
            }
        }
        assert!(pieces.next().is_none(), "`{template}` has fewer placeholders than fragments");
        Self { kind: sort, is_optional: false, parts }
    }

    /// Creates a list of one or more fragments.
    pub fn list(separator: &'static str, items: Vec<SqlFragment>) -> Self {
        Self {
            kind: FragmentKind::Clause,
            is_optional: false,
            parts: vec![FragmentPart::List { separator, items, columns: None }],
        }
    }

    /// Creates a select list. Lists with the same `list_id` are minimized together.
    pub fn columns(list_id: u64, items: Vec<SqlFragment>) -> Self {
        Self {
            kind: FragmentKind::Clause,
            is_optional: false,
            parts: vec![FragmentPart::List { separator: ", ", items, columns: Some(list_id) }],
        }
    }

    /// Creates a fragment that is spelled differently in the two dialects.
    pub fn per_dialect(datafusion: &'static str, duckdb: &'static str) -> Self {
        Self { kind: FragmentKind::Clause, is_optional: false, parts: vec![FragmentPart::PerDialect { datafusion, duckdb }] }
    }

    /// Creates an empty fragment.
    pub fn empty() -> Self {
        Self { kind: FragmentKind::Clause, is_optional: false, parts: Vec::new() }
    }

    /// Marks the fragment as one that the minimizer may remove.
    #[must_use]
    pub fn optional(self) -> Self {
        Self { is_optional: true, ..self }
    }

    /// Returns the SQL text in the given dialect.
    pub fn to_sql(&self, dialect: TargetDialect) -> String {
        let mut text = String::new();
        self.write(dialect, &mut text);
        text
    }

    fn write(&self, dialect: TargetDialect, text: &mut String) {
        for part in &self.parts {
            match part {
                FragmentPart::Text(part) => text.push_str(part),
                FragmentPart::PerDialect { datafusion, .. } if dialect == TargetDialect::DataFusion => text.push_str(datafusion),
                FragmentPart::PerDialect { duckdb, .. } => text.push_str(duckdb),
                FragmentPart::Child(piece) => piece.write(dialect, text),
                FragmentPart::List { separator: between, items, .. } => {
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
        self.parts.iter().any(|part| matches!(part, FragmentPart::Child(piece) if piece.kind == FragmentKind::Order))
    }

    /// Returns every statement that results from one simplification, shortest first. Many of them are not valid SQL.
    pub fn shrink_candidates(&self) -> Vec<SqlFragment> {
        let mut candidates = self.simplifications();
        let mut lists = Vec::new();
        self.collect_select_lists(&mut lists);
        for (list_id, length) in lists {
            candidates.extend((0..length).map(|at| self.without_column(list_id, at)));
        }
        candidates.sort_by_key(|piece| piece.to_sql(TargetDialect::DataFusion).len());
        candidates.dedup();
        candidates
    }

    /// Returns the variants of this fragment in which one fragment is removed, or replaced with a descendant or a
    /// constant.
    fn simplifications(&self) -> Vec<SqlFragment> {
        let mut variants = Vec::new();
        self.collect_descendants(self.kind, &mut variants);
        if let FragmentKind::Value(kind) = self.kind
            && !matches!(self.parts.as_slice(), [FragmentPart::Text(_)])
        {
            variants.push(kind.simplest_constant());
        }
        for (at, part) in self.parts.iter().enumerate() {
            let replace_part = |part: Option<FragmentPart>| {
                let mut parts = self.parts.clone();
                parts.splice(at..=at, part);
                SqlFragment { parts, ..self.clone() }
            };
            match part {
                FragmentPart::Text(_) | FragmentPart::PerDialect { .. } => {}
                FragmentPart::Child(piece) => {
                    variants.extend(piece.is_optional.then(|| replace_part(None)));
                    variants
                        .extend(piece.simplifications().into_iter().map(|piece| replace_part(Some(FragmentPart::Child(piece)))));
                }
                FragmentPart::List { separator: between, items, columns } => {
                    let replace_list =
                        |items| replace_part(Some(FragmentPart::List { separator: between, items, columns: *columns }));
                    for position in 0..items.len() {
                        if items.len() > 1 && columns.is_none() {
                            let others = items.iter().enumerate().filter(|(other, _)| *other != position);
                            variants.push(replace_list(others.map(|(_, item)| item.clone()).collect()));
                        }
                        variants.extend(items[position].simplifications().into_iter().map(|piece| {
                            let mut items = items.clone();
                            items[position] = piece;
                            replace_list(items)
                        }));
                    }
                }
            }
        }
        variants
    }

    fn children(&self) -> impl Iterator<Item = &SqlFragment> {
        self.parts.iter().flat_map(|part| match part {
            FragmentPart::Text(_) | FragmentPart::PerDialect { .. } => [].iter(),
            FragmentPart::Child(piece) => std::slice::from_ref(piece).iter(),
            FragmentPart::List { items, .. } => items.iter(),
        })
    }

    /// Collects the topmost descendants of the given kind.
    fn collect_descendants(&self, sort: FragmentKind, found: &mut Vec<SqlFragment>) {
        for piece in self.children() {
            match piece.kind == sort && sort != FragmentKind::Clause {
                true => found.push(SqlFragment { is_optional: self.is_optional, ..piece.clone() }),
                false => piece.collect_descendants(sort, found),
            }
        }
    }

    /// Collects the ID and length of each select list that has more than one column.
    fn collect_select_lists(&self, found: &mut Vec<(u64, usize)>) {
        for part in &self.parts {
            if let FragmentPart::List { items, columns: Some(number), .. } = part
                && items.len() > 1
                && !found.contains(&(*number, items.len()))
            {
                found.push((*number, items.len()));
            }
        }
        self.children().for_each(|piece| piece.collect_select_lists(found));
    }

    fn without_column(&self, list_id: u64, index: usize) -> SqlFragment {
        let each = |piece: &SqlFragment| piece.without_column(list_id, index);
        let part = |part: &FragmentPart| match part {
            FragmentPart::Text(_) | FragmentPart::PerDialect { .. } => part.clone(),
            FragmentPart::Child(piece) => FragmentPart::Child(each(piece)),
            FragmentPart::List { separator: between, items, columns } => {
                let is_removed = |position: usize| *columns == Some(list_id) && items.len() > 1 && position == index;
                let items =
                    items.iter().enumerate().filter(|(position, _)| !is_removed(*position)).map(|(_, item)| each(item)).collect();
                FragmentPart::List { separator: between, items, columns: *columns }
            }
        };
        SqlFragment { parts: self.parts.iter().map(part).collect(), ..self.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(text: &'static str) -> SqlFragment {
        SqlFragment::text(FragmentKind::Value(GeneratedType::Int), text)
    }

    fn query(columns: Vec<SqlFragment>, filter: SqlFragment) -> SqlFragment {
        let filter = SqlFragment::template(FragmentKind::Clause, " WHERE {}", [filter]).optional();
        SqlFragment::template(FragmentKind::Query, "SELECT {} FROM t{}", [SqlFragment::columns(1, columns), filter])
    }

    fn smaller(piece: &SqlFragment) -> Vec<String> {
        piece.shrink_candidates().iter().map(|piece| piece.to_sql(TargetDialect::DataFusion)).collect()
    }

    #[test]
    fn every_clause_column_and_operand_can_be_removed() {
        let sum = SqlFragment::template(FragmentKind::Value(GeneratedType::Int), "({} + {})", [value("a"), value("b")]);
        let found = smaller(&query(vec![sum, value("c")], SqlFragment::text(FragmentKind::Value(GeneratedType::Bool), "a < b")));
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
    fn union_columns_are_removed_together() {
        let side = |a, b| query(vec![value(a), value(b)], SqlFragment::text(FragmentKind::Value(GeneratedType::Bool), "x"));
        let found = smaller(&SqlFragment::template(FragmentKind::Query, "{} UNION {}", [side("a", "b"), side("c", "d")]));
        assert!(found.contains(&"SELECT b FROM t WHERE x UNION SELECT d FROM t WHERE x".to_owned()), "{found:#?}");
        assert!(found.contains(&"SELECT a, b FROM t WHERE x".to_owned()), "{found:#?}");
        assert!(!found.iter().any(|text| text.contains("SELECT b FROM t WHERE x UNION SELECT c, d")), "{found:#?}");
    }

    #[test]
    fn fragments_are_printed_per_dialect() {
        let join =
            SqlFragment::template(FragmentKind::Source, "a {} b", [SqlFragment::per_dialect("LEFT SEMI JOIN", "SEMI JOIN")]);
        assert_eq!(join.to_sql(TargetDialect::DataFusion), "a LEFT SEMI JOIN b");
        assert_eq!(join.to_sql(TargetDialect::DuckDb), "a SEMI JOIN b");
    }
}

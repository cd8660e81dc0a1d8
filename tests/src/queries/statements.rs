//! The fixed test statements: the 22 TPC-H queries with the specification's validation parameters, one per file, and
//! the list in `more.sql`.
//!
//! In a list, each statement begins with `-- name: NAME`. The comment `-- ordered` declares that `ORDER BY` fully
//! determines the row order.

use std::path::PathBuf;

/// A named SQL statement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TestStatement {
    /// The name: `q01` to `q22`, or the name in the list.
    pub name: String,
    /// The SQL text, without a trailing semicolon.
    pub sql: String,
    /// Whether the row order is part of the result.
    pub ordered: bool,
}

impl TestStatement {
    fn new(name: &str, text: &str) -> Self {
        let ordered = text.lines().any(|line| line.trim() == "-- ordered");
        let sql: Vec<&str> = text.lines().filter(|line| !line.trim_start().starts_with("--")).collect();
        let sql = sql.join("\n").trim().trim_end_matches(';').to_owned();
        assert!(!sql.is_empty(), "statement {name} is empty");
        Self { name: name.to_owned(), sql, ordered }
    }
}

fn statements_directory() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/tpch")
}

fn read_file(name: &str) -> String {
    let path = statements_directory().join(name);
    std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("failed to read {}: {e}", path.display()))
}

/// Returns the 22 TPC-H queries.
pub fn tpch_queries() -> Vec<TestStatement> {
    let names = (1..=22).map(|number| format!("q{number:02}"));
    names.map(|name| TestStatement::new(&name, &read_file(&format!("{name}.sql")))).collect()
}

/// Returns the statements in `more.sql`.
pub fn additional_queries() -> Vec<TestStatement> {
    let statements = parse_list(&read_file("more.sql"));
    let names: std::collections::BTreeSet<&str> = statements.iter().map(|s| s.name.as_str()).collect();
    assert_eq!(names.len(), statements.len(), "duplicate statement name in more.sql");
    statements
}

/// Parses a list of named statements.
pub(super) fn parse_list(text: &str) -> Vec<TestStatement> {
    let mut parts = text.split("-- name: ");
    let head = parts.next().unwrap_or_default();
    assert!(head.lines().all(|line| line.is_empty() || line.starts_with("--")), "SQL before the first name: {head}");
    let named = parts.map(|part| part.split_once('\n').unwrap_or_else(|| panic!("no statement after the name {part}")));
    named.map(|(name, text)| TestStatement::new(name.trim(), text)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_is_split_at_name_comments() {
        let found = parse_list("-- a list\n\n-- name: one\n-- ordered\nSELECT 1;\n\n-- name: two\nSELECT\n  2\n");
        let expected = [("one", "SELECT 1", true), ("two", "SELECT\n  2", false)];
        let expected = expected.map(|(name, sql, ordered)| TestStatement { name: name.into(), sql: sql.into(), ordered });
        assert_eq!(found, expected);
    }

    #[test]
    fn all_statements_can_be_read() {
        assert_eq!(tpch_queries().len(), 22);
        assert!(additional_queries().len() > 60);
        // A statement without `ORDER BY` must not be marked as ordered.
        let unordered = |s: &&TestStatement| s.ordered && !s.sql.contains("ORDER BY");
        assert_eq!(tpch_queries().iter().chain(&additional_queries()).filter(unordered).count(), 0);
    }
}

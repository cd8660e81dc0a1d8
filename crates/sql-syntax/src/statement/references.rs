//! Table references: finds the names that a statement reads or changes, in either dialect.
//!
//! Names are needed before model calls, time travel and `MERGE` are rewritten to what the parsers accept, so this works on tokens.
//! Only a name at the position of a table counts, and not if a CTE of that name is in scope.

use std::collections::BTreeSet;
use std::ops::Range;

use sheaf_sql_spec::SqlQuery;
use sheaf_sql_spec::sql_tokens::{SqlTokens, TokenKind};
use sheaf_table_spec::SqlDialect;

/// The keywords after which a comma no longer separates tables.
const LATER_CLAUSES: [&str; 8] = ["select", "where", "by", "having", "qualify", "values", "update set", "lateral view"];

/// A name at the position of a table.
#[derive(Debug)]
pub struct TableReference {
    /// The parts without their quotes, joined by dots.
    pub name: String,
    /// Whether a quoted part after the first has a dot of its own.
    pub has_quoted_dot: bool,
    /// Whether it is a string, as in `FROM 'sales.csv'`.
    is_string: bool,
    bytes: Range<usize>,
    pub(super) tokens: Range<usize>,
}

/// The state within one pair of brackets.
#[derive(Default)]
struct BracketScope {
    /// The index of the token that ends the scope.
    end: usize,
    /// Whether FROM starts a clause. It does not in `extract(day FROM t)`.
    is_query: bool,
    is_in_from: bool,
    is_recursive: bool,
    /// The CTEs, each with the index of the token from which it is visible.
    ctes: Vec<(String, usize)>,
}

/// Returns whether a dialect takes two names for the same.
pub fn is_same_name(dialect: SqlDialect, left: &str, right: &str) -> bool {
    left == right || (dialect == SqlDialect::Spark && left.to_lowercase() == right.to_lowercase())
}

/// Returns the references of a statement in the order of its text.
pub fn find_references(sql: &SqlQuery) -> Vec<TableReference> {
    let tokens = SqlTokens::new(sql);
    let is_any = |index: usize, words: &[&str]| words.iter().any(|word| tokens.matches(index, word));
    let reads_path = |index: usize| tokens.matches(index, "from") && tokens.kind(index + 1) == Some(TokenKind::Text);
    let mut outer: Vec<BracketScope> = Vec::new();
    let mut scope = BracketScope { end: tokens.count(), is_query: true, ..BracketScope::default() };
    let mut references = Vec::new();
    let mut expects_table = false;
    for index in 0..tokens.count() {
        let previous = index.checked_sub(1).unwrap_or(tokens.count());
        let is_table = std::mem::take(&mut expects_table) && !is_any(index, &["select", "with", "values", "from", "table"]);
        if let Some(end) = tokens.closer(index) {
            // Parentheses around a join continue the list of tables.
            expects_table = is_table && !tokens.matches(previous, "using");
            let inner = BracketScope { end, is_in_from: expects_table, ..BracketScope::default() };
            outer.push(std::mem::replace(&mut scope, inner));
        } else if index == scope.end {
            scope = outer.pop().unwrap_or_default();
        } else if is_table && !is_any(index, &["pivot", "unpivot"]) {
            let mut ctes = outer.iter().chain([&scope]).flat_map(|scope| &scope.ctes);
            references.extend(read_reference(&tokens, index).filter(|reference| {
                !ctes.any(|(name, start)| *start <= index && is_same_name(tokens.dialect, name, &reference.name))
            }));
        } else if is_any(previous, &[".", "as"]) && !is_any(index, &["select", "with"]) && !reads_path(index) {
            // A field or an alias may be spelled like a keyword.
        } else if is_any(previous, &["with", "recursive", ","])
            && let Some(end) = find_cte_end(&tokens, index)
        {
            scope.ctes.push((tokens.value(index), if scope.is_recursive { index } else { end }));
        } else if tokens.matches(index, "from") {
            expects_table = (scope.is_query || tokens.matches(previous, "(")) && !tokens.matches(previous, "distinct");
            scope.is_in_from |= expects_table;
        } else if is_any(index, &LATER_CLAUSES)
            || (tokens.matches(index, "with") && (index == 0 || tokens.matches(previous, "(")))
        {
            scope.is_in_from = false;
            scope.is_query = true;
            scope.is_recursive |= tokens.matches(index, "with recursive");
        } else {
            expects_table = is_any(index, &["join", "table", "using", "into"])
                || (scope.is_in_from && tokens.matches(index, ","))
                || (is_any(index, &["pivot", "unpivot"]) && !tokens.matches(index + 1, "("))
                || (index == 0 && is_any(index, &["update", "optimize", "merge"]) && !tokens.matches(1, "into"))
                || (index == 1 && is_any(0, &["describe history", "desc history"]));
        }
    }
    references
}

/// Returns the distinct files, directories, globs and URLs that a script reads as tables, as in `FROM 'sales.csv'`.
pub fn find_paths(script: &SqlQuery) -> Vec<String> {
    let tokens = SqlTokens::new(script);
    let ends = (0..tokens.count()).filter(|index| tokens.matches(*index, ";")).chain([tokens.count()]);
    let ranges = ends.scan(0, |start: &mut usize, end| Some(std::mem::replace(start, end + 1)..end));
    let references = ranges.flat_map(|range| find_references(&SqlQuery::new(script.dialect(), tokens.text(range))));
    let paths: BTreeSet<String> = references.filter(|reference| reference.is_string).map(|reference| reference.name).collect();
    paths.into_iter().collect()
}

/// Returns the index of the last token of the CTE whose name is at `index`.
fn find_cte_end(tokens: &SqlTokens<'_>, index: usize) -> Option<usize> {
    tokens.name(index)?;
    let next = tokens.closer(index + 1).unwrap_or(index) + 1;
    let words = ["as (", "as materialized (", "as not materialized ("].iter().position(|words| tokens.matches(next, words))?;
    tokens.closer(next + words + 1)
}

/// Reads a string of the default dialect, or a dotted name unless it is that of a function.
fn read_reference(tokens: &SqlTokens<'_>, start: usize) -> Option<TableReference> {
    let is_string = tokens.dialect == SqlDialect::Sheaf && tokens.kind(start) == Some(TokenKind::Text);
    let mut parts = vec![if is_string { tokens.value(start) } else { tokens.name(start)? }];
    let mut end = start + 1;
    while tokens.matches(end, ".") {
        parts.push(tokens.name(end + 1)?);
        end += 2;
    }
    (!tokens.matches(end, "(")).then(|| TableReference {
        name: parts.join("."),
        has_quoted_dot: parts.iter().skip(1).any(|part| part.contains('.')),
        is_string,
        bytes: tokens.bytes(start..end),
        tokens: start..end,
    })
}

/// Replaces the qualifier of each name for which `qualifier` returns one. The last part remains the table's alias.
pub fn qualify_references(sql: &SqlQuery, qualifier: impl Fn(&str) -> Option<String>) -> SqlQuery {
    let mut text = sql.text().to_owned();
    for TableReference { name, bytes, .. } in find_references(sql).into_iter().rev() {
        if let Some(qualifier) = qualifier(&name) {
            let parts = qualifier.split('.').chain(name.rsplit('.').next());
            text.replace_range(bytes, &parts.map(|part| sql.dialect().quote(part)).collect::<Vec<_>>().join("."));
        }
    }
    sql.with_text(text)
}

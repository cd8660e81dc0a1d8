//! The stored form of a query: one string with its settings, as jobs, models, views, triggers and requests hold it.
//!
//! Data fingerprints cover these bytes, and older releases read them, so they must not change. Only
//! [`SqlQuery::decode`](crate::SqlQuery::decode) and [`SqlQuery::encode`](crate::SqlQuery::encode) convert a query.

use sheaf_table_spec::SqlDialect;

/// The start of a query in Spark's dialect.
pub(crate) const SPARK_MARKER: &str = "SET dialect = spark; ";

/// The start of the hint that sets ANSI mode and the time zone in Spark's dialect.
pub const SESSION_HINT: &str = "/*+ SESSION(";

/// The word after the marker of a query that has a `SESSION` hint. A release that would take the hint for a comment rejects
/// this word, and shows it in its error.
pub(crate) const SESSION_GUARD: &str = "SESSION_HINT_NEEDS_A_NEWER_RELEASE ";

/// The end of a query with exact decimals.
pub(crate) const EXACT_DECIMALS: &str = "\n/* sheaf: exact decimals */";

/// The start of the view of a `point_in_time` section. The rest of the line is the section as JSON.
const HISTORY_COMMENT: &str = "-- sheaf history: ";

/// Returns the dialect of a stored query, and its text without the marker.
///
/// One space after the semicolon belongs to the marker, so that positions in the query are those that the user wrote.
pub(crate) fn split_marker(stored: &str) -> (SqlDialect, &str) {
    let mut rest = stored;
    for word in ["set", "dialect", "=", "spark", ";"] {
        match rest.trim_start().split_at_checked(word.len()) {
            Some((head, tail)) if head.eq_ignore_ascii_case(word) => rest = tail,
            _ => return (SqlDialect::Sheaf, stored),
        }
    }
    rest = rest.strip_prefix(' ').unwrap_or(rest);
    (SqlDialect::Spark, rest.strip_prefix(SESSION_GUARD).unwrap_or(rest))
}

/// Returns the stored view of a `point_in_time` section.
pub(crate) fn join_history(section_json: &str, generic_sql: &str) -> String {
    format!("{HISTORY_COMMENT}{section_json}\n{generic_sql}")
}

/// Returns the arguments of [`join_history`], or `None` for any other query.
pub(crate) fn split_history(stored: &str) -> Option<(&str, &str)> {
    stored.strip_prefix(HISTORY_COMMENT)?.split_once('\n')
}

/// Returns a stored view without its `point_in_time` section, as early releases stored it.
pub fn without_history(stored: &str) -> &str {
    split_history(stored).map_or(stored, |(_, generic_sql)| generic_sql)
}

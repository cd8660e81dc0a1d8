//! Typed queries: SQL text with its dialect, and the encoding of both as one string.
//!
//! Jobs, datasets and requests store a query as a string. One in Spark's dialect starts with `SET dialect = spark;`, and the
//! view of a `point_in_time` section with a comment that holds its specification. The SQL front end takes the decoded value.

use sheaf_errors::JobError;
use sheaf_table_spec::sql_dialect::{SESSION_GUARD, SESSION_HINT, SqlDialect};

use crate::history::HistorySpec;

/// A query, script or expression in one of the dialects.
#[derive(Debug, Clone, PartialEq)]
pub struct SqlQuery {
    dialect: SqlDialect,
    text: String,
    point_in_time: Option<Box<Result<HistorySpec, JobError>>>,
    /// The start of the encoding. Its spelling is kept, because data fingerprints cover it.
    header: String,
}

impl SqlQuery {
    /// Creates a query in a dialect.
    pub fn new(dialect: SqlDialect, text: impl Into<String>) -> Self {
        Self { dialect, text: text.into(), point_in_time: None, header: dialect.marker().to_owned() }
    }

    /// Creates a query in the default dialect.
    pub fn plain(text: impl Into<String>) -> Self {
        Self::new(SqlDialect::Sheaf, text)
    }

    /// Reads a user's text, which is in `dialect` unless it starts with `SET dialect`.
    pub fn from_input(text: &str, dialect: SqlDialect) -> Self {
        let query = Self::decode(text);
        if query.dialect == SqlDialect::Spark || query.dialect == dialect { query } else { Self::new(dialect, text) }
    }

    /// Reads the stored form.
    pub fn decode(stored: &str) -> Self {
        let (point_in_time, (dialect, text)) = match HistorySpec::split_comment(stored) {
            Some((spec, text)) => (Some(Box::new(spec)), (SqlDialect::Sheaf, text)),
            None => (None, SqlDialect::split_marker(stored)),
        };
        Self { dialect, text: text.to_owned(), point_in_time, header: stored[..stored.len() - text.len()].to_owned() }
    }

    /// Returns the stored form.
    pub fn encode(&self) -> String {
        let has_hint = self.spark_text().is_some_and(|text| text.contains(SESSION_HINT));
        let guard = if has_hint && !self.header.ends_with(SESSION_GUARD) { SESSION_GUARD } else { "" };
        format!("{}{guard}{}", self.header, self.text)
    }

    /// Returns the dialect.
    pub fn dialect(&self) -> SqlDialect {
        self.dialect
    }

    /// Returns the text, in which positions are those that the user wrote.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns the text if it is in Spark's dialect.
    pub fn spark_text(&self) -> Option<&str> {
        (self.dialect == SqlDialect::Spark).then_some(self.text.as_str())
    }

    /// Returns the `point_in_time` section from which the text was generated, if any.
    ///
    /// # Errors
    /// The section was stored by a newer version, or was edited.
    pub fn point_in_time(&self) -> Result<Option<&HistorySpec>, JobError> {
        self.point_in_time.as_deref().map(|spec| spec.as_ref().map_err(JobError::clone)).transpose()
    }

    /// Returns the query with a rewritten text.
    #[must_use]
    pub fn with_text(&self, text: String) -> Self {
        Self { dialect: self.dialect, text, point_in_time: self.point_in_time.clone(), header: self.header.clone() }
    }

    /// Puts an expression between two pieces of SQL that are valid in its dialect.
    #[must_use]
    pub fn enclose(&self, before: &str, after: &str) -> Self {
        Self::new(self.dialect, format!("{before}{}{after}", self.text))
    }

    /// Returns whether all parts of a name occur anywhere in the text. Spark's dialect ignores case.
    pub fn mentions(&self, name: &str) -> bool {
        name.split('.').all(|part| match self.dialect {
            SqlDialect::Sheaf => self.text.contains(part),
            SqlDialect::Spark => self.text.to_lowercase().contains(&part.to_lowercase().replace('`', "``")),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_hint_is_stored_behind_one_guard() {
        let text = "SELECT /*+ SESSION(ansi = false) */ 1";
        let stored = SqlQuery::new(SqlDialect::Spark, text).encode();
        assert_eq!(stored, format!("SET dialect = spark; {SESSION_GUARD}{text}"));
        let query = SqlQuery::decode(&stored);
        assert_eq!((query.text(), query.encode()), (text, stored));
    }

    #[test]
    fn decoding_keeps_the_stored_spelling() {
        for (stored, dialect, is_readable) in [
            ("SELECT 1", SqlDialect::Sheaf, true),
            ("SET dialect = spark; SELECT 1", SqlDialect::Spark, true),
            ("set DIALECT=Spark;SELECT 1", SqlDialect::Spark, true),
            ("-- sheaf history: {\"newer\": 1}\nSELECT 1", SqlDialect::Sheaf, false),
        ] {
            let query = SqlQuery::decode(stored);
            assert_eq!((query.dialect(), query.text(), query.point_in_time().is_ok()), (dialect, "SELECT 1", is_readable));
            assert_eq!(query.encode(), stored);
        }
    }
}

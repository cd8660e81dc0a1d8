//! The dialect marker: SQL text is in Spark's dialect if it starts with `SET dialect = spark;`.
//!
//! Because the marker is part of the text, it is stored with models and datasets and reaches every process that plans them.

/// Returns the query that follows the marker, or `None` if `sql` is in the default dialect.
///
/// One space after the semicolon belongs to the marker, so that positions in the query are those that the user wrote.
pub fn strip_spark_prefix(sql: &str) -> Option<&str> {
    let mut rest = sql;
    for word in ["set", "dialect", "=", "spark", ";"] {
        let (head, tail) = rest.trim_start().split_at_checked(word.len())?;
        rest = head.eq_ignore_ascii_case(word).then_some(tail)?;
    }
    Some(rest.strip_prefix(' ').unwrap_or(rest))
}

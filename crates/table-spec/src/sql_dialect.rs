//! SQL dialects, and their quoting of identifiers and strings.

/// The start of the hint that sets ANSI mode and the time zone in Spark's dialect.
pub const SESSION_HINT: &str = "/*+ SESSION(";

/// The end of the marker of a query that has a `SESSION` hint. A release that would take the hint for a comment rejects this
/// word, and shows it in its error.
pub const SESSION_GUARD: &str = "SESSION_HINT_NEEDS_A_NEWER_RELEASE ";

/// The dialect of a query.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum SqlDialect {
    /// The default dialect.
    #[default]
    Sheaf,
    /// Spark SQL.
    Spark,
}

impl SqlDialect {
    /// The names in job files and on the command line.
    pub const NAMES: [&str; 2] = ["default", "spark"];

    /// Returns the dialect that has one of the [`Self::NAMES`].
    pub fn from_name(name: &str) -> Option<Self> {
        Self::NAMES.iter().position(|known| *known == name).map(|index| [Self::Sheaf, Self::Spark][index])
    }

    /// Returns the marker with which a stored query in this dialect starts.
    pub fn marker(self) -> &'static str {
        match self {
            Self::Sheaf => "",
            Self::Spark => "SET dialect = spark; ",
        }
    }

    /// Returns the dialect of a stored query, and its text without the marker.
    ///
    /// One space after the semicolon belongs to the marker, so that positions in the query are those that the user wrote.
    pub fn split_marker(sql: &str) -> (Self, &str) {
        let mut rest = sql;
        for word in ["set", "dialect", "=", "spark", ";"] {
            match rest.trim_start().split_at_checked(word.len()) {
                Some((head, tail)) if head.eq_ignore_ascii_case(word) => rest = tail,
                _ => return (Self::Sheaf, sql),
            }
        }
        rest = rest.strip_prefix(' ').unwrap_or(rest);
        (Self::Spark, rest.strip_prefix(SESSION_GUARD).unwrap_or(rest))
    }

    /// Quotes an identifier.
    pub fn quote(self, name: &str) -> String {
        match self {
            Self::Sheaf => quote_identifier(name),
            Self::Spark => format!("`{}`", name.replace('`', "``")),
        }
    }
}

/// Quotes an identifier for the default dialect.
pub fn quote_identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Quotes a string for the default dialect.
pub fn quote_literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

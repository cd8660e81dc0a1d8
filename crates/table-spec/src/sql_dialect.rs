//! SQL dialects. A query or expression in Spark's dialect starts with a marker, so its dialect is stored with its text.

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

    /// Returns the query with the marker of this dialect, unless it already has a marker.
    pub fn mark(self, sql: &str) -> String {
        match (self, Self::split(sql).0) {
            (Self::Spark, Self::Sheaf) => format!("SET dialect = spark; {sql}"),
            _ => sql.to_owned(),
        }
    }

    /// Returns the dialect of a query, and its text without the marker.
    ///
    /// One space after the semicolon belongs to the marker, so that positions in the query are those that the user wrote.
    pub fn split(sql: &str) -> (Self, &str) {
        let mut rest = sql;
        for word in ["set", "dialect", "=", "spark", ";"] {
            match rest.trim_start().split_at_checked(word.len()) {
                Some((head, tail)) if head.eq_ignore_ascii_case(word) => rest = tail,
                _ => return (Self::Sheaf, sql),
            }
        }
        (Self::Spark, rest.strip_prefix(' ').unwrap_or(rest))
    }

    /// Returns the text of a query without its marker, if the query is in this dialect.
    pub fn text_of(self, sql: &str) -> Option<&str> {
        let (dialect, text) = Self::split(sql);
        (dialect == self).then_some(text)
    }

    /// Puts an expression between two pieces of SQL that are valid in its dialect. The marker stays at the start.
    pub fn enclose(before: &str, expression: &str, after: &str) -> String {
        let (dialect, text) = Self::split(expression);
        dialect.mark(&format!("{before}{text}{after}"))
    }

    /// Returns whether all parts of a name occur anywhere in a query. Spark's dialect ignores case.
    pub fn mentions(sql: &str, name: &str) -> bool {
        name.split('.').all(|part| match Self::split(sql) {
            (Self::Sheaf, text) => text.contains(part),
            (Self::Spark, text) => text.to_lowercase().contains(&part.to_lowercase().replace('`', "``")),
        })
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

//! SQL dialects, and their quoting of identifiers and strings.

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

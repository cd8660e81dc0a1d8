//! Spark's session settings that change the meaning of SQL, ANSI mode and the time zone, as a query states them.
//!
//! They are written as a hint, `/*+ SESSION(ansi = false, time_zone = 'Europe/Paris') */`, which holds up to the end of the
//! enclosing parentheses.

use sheaf_table_spec::sql_dialect::SESSION_HINT;

/// The settings at one place in a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SparkSettings {
    /// Whether ANSI mode is off, as it is by default in Spark 3.
    pub is_legacy: bool,
    /// The name of the session time zone. The translator checks it.
    pub time_zone: String,
}

impl Default for SparkSettings {
    fn default() -> Self {
        Self { is_legacy: false, time_zone: "UTC".to_owned() }
    }
}

impl SparkSettings {
    /// Returns the settings after a comment that starts with [`SESSION_HINT`], or `None` if it is malformed.
    pub fn apply_hint(&self, comment: &str) -> Option<Self> {
        let list = comment.strip_prefix(SESSION_HINT)?.strip_suffix("*/")?.trim_end().strip_suffix(')')?;
        let mut settings = self.clone();
        for assignment in list.split(',') {
            let (key, value) = assignment.split_once('=')?;
            match (key.trim(), value.trim()) {
                ("ansi", value @ ("true" | "false")) => settings.is_legacy = value == "false",
                ("time_zone", name) => name.trim_matches('\'').clone_into(&mut settings.time_zone),
                _ => return None,
            }
        }
        Some(settings)
    }

    /// Returns the hint that gives these settings to a statement. The defaults need none.
    pub fn to_hint(&self) -> Option<String> {
        let hint = || format!("{SESSION_HINT}ansi = {}, time_zone = '{}') */ ", !self.is_legacy, self.time_zone);
        (*self != Self::default()).then(hint)
    }
}

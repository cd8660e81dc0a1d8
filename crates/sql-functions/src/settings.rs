//! Session settings that change the meaning of SQL: ANSI mode and the time zone.
//!
//! They are written as a hint, `/*+ SESSION(ansi = false, time_zone = 'Europe/Paris') */`, which holds up to the end of the
//! enclosing parentheses. Models and views store their text, and so keep their meaning wherever they run.

use sheaf_sql_syntax::sql_tokens::SESSION_HINT;

use crate::error::{SparkSqlError, SqlResult};
use crate::values::time_zones::SessionZone;

/// The settings of a Spark session that change the meaning of SQL.
#[derive(Debug, Clone, Default)]
pub struct SessionSettings {
    /// Whether ANSI mode is off, as it is by default in Spark 3.
    pub is_legacy: bool,
    /// The session time zone.
    pub zone: SessionZone,
}

impl SessionSettings {
    /// Returns whether ANSI mode is on and the time zone is UTC.
    pub fn is_default(&self) -> bool {
        !self.is_legacy && self.zone.is_utc()
    }

    /// Returns the settings with ANSI mode switched off or on.
    pub fn with_legacy(&self, is_legacy: bool) -> Self {
        Self { is_legacy, zone: self.zone.clone() }
    }

    /// Returns the settings after a comment that starts with [`SESSION_HINT`].
    pub fn apply_hint(&self, comment: &str) -> SqlResult<Self> {
        let invalid = || {
            SparkSqlError::new(
                format!("the hint `{comment:.100}` is not valid"),
                "write /*+ SESSION(ansi = false, time_zone = 'Europe/Paris') */, with a region or an offset such as '+01:00'",
            )
        };
        let list = comment.trim_start_matches(SESSION_HINT).trim_end_matches("*/").trim_end();

        let mut settings = self.clone();
        for assignment in list.strip_suffix(')').ok_or_else(invalid)?.split(',') {
            match assignment.split_once('=').map(|(key, value)| (key.trim(), value.trim())) {
                Some(("ansi", value @ ("true" | "false"))) => settings.is_legacy = value == "false",
                Some(("time_zone", name)) => settings.zone = SessionZone::parse(name.trim_matches('\'')).ok_or_else(invalid)?,
                _ => return Err(invalid()),
            }
        }
        Ok(settings)
    }

    /// Returns the hint that gives these settings to a statement. The defaults need none.
    pub fn to_hint(&self) -> Option<String> {
        (!self.is_default()).then(|| format!("{SESSION_HINT}ansi = {}, time_zone = '{}') */ ", !self.is_legacy, self.zone.name))
    }
}

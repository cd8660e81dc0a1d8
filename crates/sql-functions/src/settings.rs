//! Session settings that change the meaning of SQL: ANSI mode and the time zone.

use sheaf_errors::ErrorCode;
use sheaf_sql_spec::error::{SqlError, SqlResult};
use sheaf_sql_spec::spark_settings::SparkSettings;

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

    /// Looks up the time zone that a query names.
    pub fn resolve(stated: &SparkSettings) -> SqlResult<Self> {
        let Some(zone) = SessionZone::parse(&stated.time_zone) else {
            let message = format!("the time zone `{:.100}` of the SESSION hint is not valid", stated.time_zone);
            let error = SqlError::new(message, "write a region such as 'Europe/Paris', or an offset such as '+01:00'");
            return Err(error.with_code(ErrorCode::SyntaxError));
        };
        Ok(Self { is_legacy: stated.is_legacy, zone })
    }
}

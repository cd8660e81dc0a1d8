//! Parsers for the values of flags that several commands have.

use std::time::Duration;

use sheaf_cluster_runtime::telemetry::LogFormat;
use sheaf_table_spec::duration::parse_duration;

pub(super) fn parse_log_format(text: &str) -> Result<LogFormat, String> {
    text.parse()
}

/// Parses a duration that may also be `0s`.
pub(super) fn parse_duration_or_zero(text: &str) -> Result<Duration, String> {
    if text == "0s" { Ok(Duration::ZERO) } else { parse_duration(text) }
}

/// Parses a `NAME=VALUE` argument.
pub(super) fn parse_name_value(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or_else(|| format!("expected NAME=VALUE, got `{text}`"))?;
    if name.is_empty() {
        return Err(format!("`{text}` has no name before the equals sign"));
    }
    Ok((name.to_owned(), value.to_owned()))
}

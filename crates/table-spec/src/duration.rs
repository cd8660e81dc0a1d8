//! Durations, as written in job files and on the command line: `500ms`, `90s`, `15m` or `15min`, `1.5h`, `30d`, `2w`.

use std::time::Duration;

/// The longest duration on the command line. It is about a century, which every clock can represent.
const MAX_FLAG_SECONDS: f64 = 3.2e9;

const DAY_SECONDS: u64 = 86_400;

/// Splits a duration into its positive count and its unit, and returns these with the unit's length in seconds.
fn parse_parts(text: &str) -> Option<(f64, &str, f64)> {
    let (count, unit) = text.split_at(text.trim_end_matches(|c: char| c.is_ascii_alphabetic()).len());
    let unit_seconds = match unit {
        "ms" => 0.001,
        "" | "s" => 1.0,
        "m" | "min" => 60.0,
        "h" => 3_600.0,
        "d" => 86_400.0,
        "w" => 604_800.0,
        _ => return None,
    };
    let count: f64 = count.trim().parse().ok()?;
    (count > 0.0 && count <= f64::from(u32::MAX)).then_some((count, unit, unit_seconds))
}

/// Parses the value of a command-line flag. A number without a unit means seconds.
///
/// # Errors
/// The text is not a positive duration of at most a century.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let seconds = parse_parts(text).map(|(count, _, unit_seconds)| count * unit_seconds);
    seconds
        .filter(|seconds| *seconds <= MAX_FLAG_SECONDS)
        .map(Duration::from_secs_f64)
        .ok_or_else(|| format!("`{text}` is not a valid duration; write 90, 500ms, 30s, 15m, 2h, 7d or 2w"))
}

/// A duration in a job file. It requires a unit and must be an integer number of seconds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobDuration {
    /// The length in seconds.
    pub seconds: u64,
    /// The duration as a SQL interval, such as `30 days`.
    pub sql: String,
}

impl JobDuration {
    /// Parses a duration; returns `None` if it is invalid.
    pub fn parse(text: &str) -> Option<Self> {
        let (count, unit, unit_seconds) = parse_parts(text)?;
        let exact_seconds = count * unit_seconds;
        let seconds = exact_seconds.round() as u64;
        // The tolerance allows for rounding in products such as `0.1 * 3600`.
        if unit.is_empty() || seconds == 0 || (exact_seconds - exact_seconds.round()).abs() > 1e-6 {
            return None;
        }
        let (sql_unit_seconds, sql_unit) = match unit {
            "m" | "min" => (60, "minutes"),
            "h" => (3_600, "hours"),
            "d" | "w" => (DAY_SECONDS, "days"),
            _ => (1, "seconds"),
        };
        let sql = if seconds.is_multiple_of(sql_unit_seconds) {
            format!("{} {sql_unit}", seconds / sql_unit_seconds)
        } else {
            format!("{seconds} seconds")
        };
        Some(Self { seconds, sql })
    }

    /// Returns a note if the duration could be mistaken for a number of months, as `3m` could.
    pub fn month_note(text: &str) -> Option<String> {
        let (count, unit, _) = parse_parts(text)?;
        (unit == "m").then(|| {
            format!("`{text}` means minutes, not months; write `{count}min` to silence this note, or `{}d`", count * 30.0)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_files_and_flags_accept_the_same_units() {
        let cases = [("2000ms", 2), ("90s", 90), ("15m", 900), ("15min", 900), ("1.5h", 5_400), ("0.1h", 360), ("2w", 1_209_600)];
        for (text, seconds) in cases {
            assert_eq!(JobDuration::parse(text).map(|length| length.seconds), Some(seconds), "{text}");
            assert_eq!(parse_duration(text).map(|duration| duration.as_secs()), Ok(seconds), "{text}");
        }
        for text in ["", "h", "0", "0d", "-3d", "3mo", "3M", "3 days", "1e99d", "NaN", "infs", "1é"] {
            assert!(JobDuration::parse(text).is_none() && parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn only_flags_accept_bare_numbers_and_fractions_of_a_second() {
        for (text, millis) in [("90", 90_000), ("500ms", 500), ("1.5s", 1_500)] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(millis)));
            assert_eq!(JobDuration::parse(text), None);
        }
    }

    #[test]
    fn sql_intervals_keep_the_unit_for_integer_counts() {
        for (text, sql) in [("2w", "14 days"), ("30m", "30 minutes"), ("24h", "24 hours"), ("1.5d", "129600 seconds")] {
            assert_eq!(JobDuration::parse(text).map(|length| length.sql).as_deref(), Some(sql));
        }
    }
}

//! Time zones, by name or as a fixed offset.

use chrono::{DateTime, Offset, TimeZone};
use chrono_tz::Tz;

const SECONDS_PER_DAY: i32 = 86_400;

/// A time zone.
#[derive(Debug, Clone, Copy)]
pub enum TimeZoneSpec {
    /// A zone from the IANA database.
    Named(Tz),
    /// A fixed offset in seconds ahead of UTC.
    FixedOffset(i32),
}

impl TimeZoneSpec {
    /// Parses a zone name or an offset, such as `Europe/Berlin`, `UTC`, `+02:00` or `-0330`.
    pub fn parse(text: &str) -> Option<Self> {
        text.parse().ok().map(TimeZoneSpec::Named).or_else(|| parse_offset(text).map(TimeZoneSpec::FixedOffset))
    }

    /// Returns the UTC offset in seconds at the given Unix time.
    pub fn utc_offset(self, unix_seconds: i64) -> i32 {
        match self {
            TimeZoneSpec::FixedOffset(offset_seconds) => offset_seconds,
            TimeZoneSpec::Named(zone) => DateTime::from_timestamp(unix_seconds, 0)
                .map_or(0, |time| zone.offset_from_utc_datetime(&time.naive_utc()).fix().local_minus_utc()),
        }
    }
}

/// Parses `+HH:MM` or `+HHMM`, with either sign, into seconds ahead of UTC.
fn parse_offset(text: &str) -> Option<i32> {
    let (sign, rest) = match text.split_at_checked(1)? {
        ("+", rest) => (1, rest),
        ("-", rest) => (-1, rest),
        _ => return None,
    };
    let (hours, minutes) = rest.split_once(':').or_else(|| rest.split_at_checked(2))?;
    if [hours, minutes].iter().any(|digits| digits.len() != 2 || !digits.bytes().all(|byte| byte.is_ascii_digit())) {
        return None;
    }
    let (hours, minutes): (i32, i32) = (hours.parse().ok()?, minutes.parse().ok()?);
    let seconds = hours * 3600 + minutes * 60;
    (minutes < 60 && seconds < SECONDS_PER_DAY).then_some(sign * seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Expected values are from Python: `datetime.fromtimestamp(s, ZoneInfo(name)).utcoffset()`.
    #[test]
    fn utc_offsets_match_python() {
        for (zone, seconds, expected_offset) in [
            ("Europe/Berlin", 1_774_746_000 - 1, 3600),
            ("Europe/Berlin", 1_774_746_000, 7200),
            ("America/St_Johns", 1_767_225_600, -12_600),
            ("+05:30", 0, 19_800),
            ("-0330", 0, -12_600),
        ] {
            assert_eq!(TimeZoneSpec::parse(zone).map(|zone| zone.utc_offset(seconds)), Some(expected_offset), "{zone}");
        }
        for invalid in ["", "Mars", "+2", "+24:00", "+02:75", "02:00", "+é00", "+1:000"] {
            assert!(TimeZoneSpec::parse(invalid).is_none(), "{invalid}");
        }
    }
}

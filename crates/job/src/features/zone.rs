//! Time zones for extracting date parts from timestamps.

use chrono::{DateTime, Offset, TimeZone};
use chrono_tz::{TZ_VARIANTS, Tz};
use sheaf_learn::parameter::{Param, Range, Unsaid, row};
use sheaf_learn::suggest::nearest;

use super::plan::Planner;

pub(super) const ZONE: Param = row(
    "zone",
    Range::Text("a time zone, such as Europe/Berlin or +02:00"),
    Unsaid::Is("UTC"),
    "the time zone that timestamps are converted to, including daylight saving time; dates are not converted",
)
.same(&["timezone", "tz", "time_zone"]);

const DAY_S: i32 = 86_400;

/// A time zone.
#[derive(Debug, Clone, Copy)]
pub enum Zone {
    /// A zone from the IANA database.
    Named(Tz),
    /// A fixed offset in seconds ahead of UTC.
    Ahead(i32),
}

impl Zone {
    /// Parses a zone name or an offset, such as `Europe/Berlin`, `UTC`, `+02:00` or `-0330`.
    pub fn read(text: &str) -> Option<Self> {
        text.parse().ok().map(Zone::Named).or_else(|| ahead(text).map(Zone::Ahead))
    }

    /// Returns the UTC offset in seconds at the given Unix time.
    pub fn ahead(self, seconds: i64) -> i32 {
        match self {
            Zone::Ahead(ahead) => ahead,
            Zone::Named(zone) => DateTime::from_timestamp(seconds, 0)
                .map_or(0, |at| zone.offset_from_utc_datetime(&at.naive_utc()).fix().local_minus_utc()),
        }
    }
}

fn ahead(text: &str) -> Option<i32> {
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
    (minutes < 60 && seconds < DAY_S).then_some(sign * seconds)
}

/// Returns the configured zone, or `None` for UTC. Records an error if the zone is unknown.
pub(super) fn zone(written: Option<String>, planner: &mut Planner<'_>) -> Option<String> {
    let written = written.filter(|zone| zone != "UTC")?;
    if Zone::read(&written).is_none() {
        planner.error("zone", format!("unknown time zone `{written}`"), suggest_zone(&written));
    }
    Some(written)
}

/// Returns the hint for an unknown time zone.
pub(crate) fn suggest_zone(written: &str) -> String {
    let names = TZ_VARIANTS.iter().map(|zone| zone.name());
    // Users often write only the city: `Berlin`.
    let city = names.clone().find(|name| name.rsplit('/').next().is_some_and(|city| city.eq_ignore_ascii_case(written)));
    match city.or_else(|| nearest(written, names)) {
        Some(name) => format!("did you mean `{name}`?"),
        None => "use an IANA time zone name such as Europe/Berlin, or an offset such as +02:00".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Expected values are from Python: `datetime.fromtimestamp(s, ZoneInfo(name)).utcoffset()`.
    #[test]
    fn clocks_are_ahead_as_python_has_them() {
        for (zone, seconds, ahead) in [
            ("Europe/Berlin", 1_774_746_000 - 1, 3600),
            ("Europe/Berlin", 1_774_746_000, 7200),
            ("America/St_Johns", 1_767_225_600, -12_600),
            ("+05:30", 0, 19_800),
            ("-0330", 0, -12_600),
        ] {
            assert_eq!(Zone::read(zone).map(|zone| zone.ahead(seconds)), Some(ahead), "{zone}");
        }
        for odd in ["", "Mars", "+2", "+24:00", "+02:75", "02:00", "+é00", "+1:000"] {
            assert!(Zone::read(odd).is_none(), "{odd}");
        }
    }
}

//! Time zones as Spark names them: regions, offsets and Java's abbreviations.

use arrow::array::timezone::Tz;
use chrono::{DateTime, Datelike, NaiveDate, NaiveDateTime, Offset, TimeDelta, TimeZone};

use crate::values::datum::MICROS_PER_SECOND;

/// The Gregorian calendar, with its weekdays, repeats every 400 years.
const SECONDS_PER_ERA: i64 = 146_097 * 86_400;
/// The start of 2100. The zone database lists no later transitions.
const END_OF_DATABASE: i64 = 4_102_444_800;

/// The time zone abbreviations that Java defines.
const ZONE_ABBREVIATIONS: &str = "ACT=Australia/Darwin AET=Australia/Sydney AGT=America/Argentina/Buenos_Aires ART=Africa/Cairo \
    AST=America/Anchorage BET=America/Sao_Paulo BST=Asia/Dhaka CAT=Africa/Harare CNT=America/St_Johns CST=America/Chicago \
    CTT=Asia/Shanghai EAT=Africa/Addis_Ababa ECT=Europe/Paris IET=America/Indiana/Indianapolis IST=Asia/Kolkata JST=Asia/Tokyo \
    MIT=Pacific/Apia NET=Asia/Yerevan NST=Pacific/Auckland PLT=Asia/Karachi PNT=America/Phoenix PRT=America/Puerto_Rico \
    PST=America/Los_Angeles SST=Pacific/Guadalcanal VST=Asia/Ho_Chi_Minh EST=-05:00 MST=-07:00 HST=-10:00";

/// The time zone in which timestamps are read, printed and divided into days.
#[derive(Debug, Clone)]
pub struct SessionZone {
    pub name: String,
    pub rules: ZoneRules,
}

impl Default for SessionZone {
    fn default() -> Self {
        Self { name: "UTC".to_owned(), rules: ZoneRules::UTC }
    }
}

impl SessionZone {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        Some(Self { name: name.to_owned(), rules: ZoneRules::parse(name)? })
    }

    pub fn is_utc(&self) -> bool {
        self.name == "UTC"
    }
}

#[derive(Debug, Clone, Copy)]
pub enum ZoneRules {
    /// An offset from UTC in seconds.
    Fixed(i64),
    Region(Tz),
}

impl ZoneRules {
    pub(crate) const UTC: Self = Self::Fixed(0);

    pub(crate) fn parse(name: &str) -> Option<Self> {
        let offset = ["UTC", "GMT", "UT"].into_iter().find_map(|prefix| name.strip_prefix(prefix));
        if offset == Some("") || name == "Z" {
            return Some(Self::Fixed(0));
        }
        let expand = || ZONE_ABBREVIATIONS.split(' ').find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='));
        match offset.unwrap_or(name).split_at_checked(1)? {
            ("+", digits) => parse_offset(digits).map(Self::Fixed),
            ("-", digits) => parse_offset(digits).map(|seconds| Self::Fixed(-seconds)),
            _ if name.len() == 3 => expand().unwrap_or(name).parse().ok().map(Self::Region),
            _ => name.parse().ok().map(Self::Region),
        }
    }

    /// Returns whether the offset has changed since 1970, so that some days do not have 24 hours.
    pub fn has_transitions(self) -> bool {
        let first = self.offset_at_instant(0);
        (0..END_OF_DATABASE).step_by(30 * 86_400).any(|seconds| self.offset_at_instant(seconds) != first)
    }

    /// Returns the local time of an instant. Both are in microseconds.
    pub(crate) fn to_local(self, instant: i64) -> i64 {
        instant.saturating_add(self.offset_at_instant(instant.div_euclid(MICROS_PER_SECOND)) * MICROS_PER_SECOND)
    }

    /// Returns the instant of a local time. Both are in microseconds.
    pub(crate) fn to_instant(self, local: i64) -> i64 {
        local.saturating_sub(self.offset_at_local(local.div_euclid(MICROS_PER_SECOND)) * MICROS_PER_SECOND)
    }

    /// Moves the local time of an instant by `micros`. If the new time occurs twice, it keeps the offset of the instant.
    pub(crate) fn shift_local(self, instant: i64, micros: i128) -> Option<i64> {
        let local = i64::try_from(i128::from(self.to_local(instant)) + micros).ok()?;
        let shifted = i64::try_from(i128::from(instant) + micros).ok()?;
        Some(if self.to_local(shifted) == local { shifted } else { self.to_instant(local) })
    }

    /// Returns the offset from UTC in seconds at an instant.
    pub(crate) fn offset_at_instant(self, seconds: i64) -> i64 {
        match self {
            Self::Fixed(offset) => offset,
            Self::Region(zone) => zone.offset_from_utc_datetime(&move_into_database(seconds)).fix().local_minus_utc().into(),
        }
    }

    /// Returns the offset at a local time. A time that is skipped or repeated takes the offset from before the transition.
    pub(crate) fn offset_at_local(self, seconds: i64) -> i64 {
        if let Self::Region(zone) = self
            && let Some(offset) = zone.offset_from_local_datetime(&move_into_database(seconds)).earliest()
        {
            return offset.fix().local_minus_utc().into();
        }
        self.offset_at_instant(seconds - 86_400)
    }
}

/// Returns a time that the database covers, and at which every zone has the same offset as at `seconds`.
fn move_into_database(seconds: i64) -> NaiveDateTime {
    let to_time = |seconds: i64| DateTime::UNIX_EPOCH.naive_utc() + TimeDelta::seconds(seconds);
    if seconds < END_OF_DATABASE {
        return to_time(seconds.max(-SECONDS_PER_ERA));
    }
    // Daylight saving rules depend only on the date and the weekday, whose combinations all occur within 28 years.
    let time = to_time(seconds % SECONDS_PER_ERA);
    let mut dates = (2072..2100).rev().filter_map(|year| NaiveDate::from_ymd_opt(year, time.month(), time.day()));
    dates.find(|date| date.weekday() == time.weekday()).expect("each date falls on each weekday").and_time(time.time())
}

/// Parses `h[:m[:s]]`, `hhmm` or `hhmmss` as seconds.
fn parse_offset(text: &str) -> Option<i64> {
    if !text.bytes().all(|byte| byte.is_ascii_digit() || byte == b':') {
        return None;
    }
    let fields: Vec<&str> = match text.len() {
        4 | 6 if !text.contains(':') => (0..text.len()).step_by(2).map(|start| &text[start..start + 2]).collect(),
        _ => text.splitn(3, ':').collect(),
    };
    let mut seconds = 0;
    for (field, unit) in fields.into_iter().zip([3600_i64, 60, 1]) {
        seconds += unit * field.parse::<i64>().ok().filter(|number| *number < 60 && field.len() <= 2)?;
    }
    (seconds <= 18 * 3600).then_some(seconds)
}

//! The hybrid Julian calendar and the time zones of `java.util`, in which Hive and Spark 2 write dates and timestamps.

use arrow::array::timezone::Tz;
use chrono::{DateTime, Datelike, Offset, TimeZone};

pub(crate) const DAY_SECONDS: i64 = 86_400;
/// 1900-01-01 in Unix seconds. Before it, Java's time zones have their present standard offset.
pub(crate) const JAVA_ZONES_START: i64 = -2_208_988_800;
/// January and July 2037 in Unix seconds. One of them is in standard time.
const PRESENT_SEASONS: [i64; 2] = [2_114_380_800, 2_130_019_200];
/// The last year for which the time zone database lists daylight saving time.
const LAST_ZONE_YEAR: i32 = 2099;
/// 1582-10-15, the first day of the Gregorian calendar, in Unix days.
pub(crate) const GREGORIAN_START: i64 = -141_427;
/// March 1 of the year 0 in the Julian calendar, in Unix days.
const JULIAN_EPOCH: i64 = -719_470;

/// Parses the time zone of a file's writer. Returns `None` for UTC.
pub(crate) fn parse_java_zone(name: Option<&str>) -> Result<Option<Tz>, String> {
    let Some(name) = name.filter(|name| !["", "Z", "UTC", "GMT", "Etc/UTC"].contains(name)) else { return Ok(None) };
    // Java writes a fixed offset as `GMT+08:00`.
    let zone = name.parse::<Tz>().or_else(|_| name.trim_start_matches("GMT").parse());
    zone.map(Some).map_err(|_| format!("the timestamps are in the unknown time zone `{name}`; write the file in UTC"))
}

/// Like [`find_utc_offset`], but as `java.util.TimeZone` computes it.
pub(crate) fn find_java_offset(zone: Tz, instant: i64) -> Option<i64> {
    match instant < JAVA_ZONES_START {
        true => PRESENT_SEASONS.into_iter().filter_map(|season| find_utc_offset(zone, season)).min(),
        false => find_utc_offset(zone, instant),
    }
}

/// Returns the offset of a time zone from UTC at an instant, both in seconds.
pub(crate) fn find_utc_offset(zone: Tz, instant: i64) -> Option<i64> {
    let mut time = DateTime::from_timestamp(instant, 0)?.naive_utc();
    if time.year() > LAST_ZONE_YEAR {
        // The rules depend on the date and the weekday, whose combinations repeat every 28 years.
        let mut candidates = (LAST_ZONE_YEAR - 27..=LAST_ZONE_YEAR).filter_map(|year| time.with_year(year));
        time = candidates.find(|candidate| candidate.weekday() == time.weekday())?;
    }
    Some(zone.offset_from_utc_datetime(&time).fix().local_minus_utc().into())
}

/// Returns the number of days by which a Julian date comes after the Gregorian date of the same name, or 0 for a day
/// since the calendar reform.
pub(crate) fn julian_lag(days: i64) -> i64 {
    if days >= GREGORIAN_START {
        return 0;
    }
    // This year starts in March, so that the leap day is its last.
    let year = (4 * (days - JULIAN_EPOCH) + 3).div_euclid(1461);
    year.div_euclid(100) - year.div_euclid(400) - 2
}

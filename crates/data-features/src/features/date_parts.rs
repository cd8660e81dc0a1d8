//! Extraction of date parts (year, month, hour, ...) from dates and timestamps, in the proleptic Gregorian calendar.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, Int32Array};
use arrow::datatypes::{Date32Type, TimestampNanosecondType};
use sheaf_job_spec::features::op::DatePart;
use sheaf_table_spec::time_zone::TimeZoneSpec;

use crate::features::column_types::FeatureType;

const NS_PER_S: i64 = 1_000_000_000;
const NS_PER_DAY: i64 = 86_400 * NS_PER_S;

/// Splits a timestamp into days since 1970-01-01 and nanoseconds since midnight. Also correct before 1970.
pub(crate) fn split_ns(ns: i64) -> (i64, i64) {
    (ns.div_euclid(NS_PER_DAY), ns.rem_euclid(NS_PER_DAY))
}

/// Converts days since 1970-01-01 to `(year, month, day)`, using `civil_from_days` from Howard Hinnant's
/// "chrono-compatible low-level date algorithms".
pub(crate) fn civil_from_days(days: i64) -> (i64, i64, i64) {
    // Count from 0000-03-01, which is 719,468 days before the Unix epoch. An era is 400 years, or 146,097 days.
    let shifted = days + 719_468;
    let era = shifted.div_euclid(146_097);
    let day_of_era = shifted.rem_euclid(146_097);
    let year_of_era = (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let march_month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * march_month + 2) / 5 + 1;
    let month = if march_month < 10 { march_month + 3 } else { march_month - 9 };
    (year_of_era + era * 400 + i64::from(month <= 2), month, day)
}

/// Returns the weekday, from Monday (0) to Sunday (6). 1970-01-01 was a Thursday.
fn day_of_week(days: i64) -> i64 {
    (days + 3).rem_euclid(7)
}

/// Returns the day of the year, from 1 to 366.
fn day_of_year(days: i64) -> i64 {
    let (year, month, day) = civil_from_days(days);
    let leap = (year % 4 == 0 && year % 100 != 0) || year % 400 == 0;
    const DAYS_BEFORE_MONTH: [i64; 12] = [0, 31, 59, 90, 120, 151, 181, 212, 243, 273, 304, 334];
    DAYS_BEFORE_MONTH[(month - 1) as usize] + day + i64::from(leap && month > 2)
}

/// Returns the ISO 8601 week number. Weeks begin on Monday, and week 1 contains the year's first Thursday.
fn iso_week(days: i64) -> i64 {
    // A week belongs to the year that contains its Thursday.
    (day_of_year(days + 3 - day_of_week(days)) - 1) / 7 + 1
}

/// Returns one part of the time given as days since 1970-01-01 and nanoseconds since midnight.
fn date_part(part: DatePart, days: i64, nanos_of_day: i64) -> i32 {
    let value = match part {
        DatePart::Year => civil_from_days(days).0,
        DatePart::Month => civil_from_days(days).1,
        DatePart::Day => civil_from_days(days).2,
        DatePart::Hour => nanos_of_day / 3_600_000_000_000,
        DatePart::Minute => nanos_of_day / 60_000_000_000 % 60,
        DatePart::DayOfWeek => day_of_week(days),
        DatePart::DayOfYear => day_of_year(days),
        DatePart::IsWeekend => i64::from(day_of_week(days) >= 5),
        DatePart::Week => iso_week(days),
        DatePart::Quarter => (civil_from_days(days).1 + 2) / 3,
    };
    // The largest possible value is a year, at most 5,881,580 for 32-bit days, so the cast is lossless.
    value as i32
}

/// Extracts `part` from every row. Timestamps are converted to local time in `zone` first. Nulls stay null.
pub(crate) fn extract(array: &ArrayRef, ty: FeatureType, part: DatePart, zone: Option<TimeZoneSpec>) -> ArrayRef {
    let out: Int32Array = if ty == FeatureType::Date {
        array.as_primitive::<Date32Type>().iter().map(|v| v.map(|d| date_part(part, i64::from(d), 0))).collect()
    } else {
        let timestamps = array.as_primitive::<TimestampNanosecondType>().iter();
        timestamps
            .map(|v| v.map(|ns| local_day_and_time(ns, zone)).map(|(days, nanos_of_day)| date_part(part, days, nanos_of_day)))
            .collect()
    };
    Arc::new(out)
}

/// Returns the days since 1970-01-01 and the nanoseconds since midnight in the local time of `zone`.
fn local_day_and_time(ns: i64, zone: Option<TimeZoneSpec>) -> (i64, i64) {
    let (days, nanos_of_day) = split_ns(ns);
    let utc_offset = zone.map_or(0, |zone| i64::from(zone.utc_offset(ns.div_euclid(NS_PER_S))));
    let nanos_of_day = nanos_of_day + utc_offset * NS_PER_S;
    (days + nanos_of_day.div_euclid(NS_PER_DAY), nanos_of_day.rem_euclid(NS_PER_DAY))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn civil_dates_agree_with_chrono() {
        use chrono::{Datelike, NaiveDate};
        let epoch = NaiveDate::default();
        for days in (-800_000..800_000).step_by(37) {
            let date = epoch + chrono::Duration::days(days);
            let expected = (i64::from(date.year()), i64::from(date.month()), i64::from(date.day()));
            assert_eq!(civil_from_days(days), expected);
            assert_eq!(day_of_year(days), i64::from(date.ordinal()));
            assert_eq!(day_of_week(days), i64::from(date.weekday().num_days_from_monday()));
            assert_eq!(iso_week(days), i64::from(date.iso_week().week()));
        }
    }
}

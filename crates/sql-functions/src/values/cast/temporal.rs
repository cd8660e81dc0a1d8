//! Date and timestamp strings as Spark's casts read and write them.

use std::ops::RangeInclusive;

use chrono::{Datelike, NaiveDate, TimeDelta};

use super::{split_sign, trim};
use crate::values::datum::MICROS_PER_SECOND;
use crate::values::time_zones::ZoneRules;

/// The Gregorian calendar repeats every 400 years. Reducing dates to one such era avoids chrono's narrower range.
const DAYS_PER_ERA: i64 = 146_097;

pub(crate) fn to_epoch_days(year: i64, month: i64, day: i64) -> Option<i64> {
    let date = NaiveDate::from_ymd_opt(year.rem_euclid(400) as i32, month as u32, day as u32)?;
    Some((date - NaiveDate::default()).num_days() + year.div_euclid(400) * DAYS_PER_ERA)
}

pub(crate) fn to_year_month_day(days: i64) -> (i64, i64, i64) {
    let date = NaiveDate::default() + TimeDelta::days(days.rem_euclid(DAYS_PER_ERA));
    (i64::from(date.year()) + days.div_euclid(DAYS_PER_ERA) * 400, date.month().into(), date.day().into())
}

/// Adds months to a date, and clamps the day to the end of the month.
pub(crate) fn add_months(days: i64, months: i64) -> Option<i64> {
    let (year, month, day) = to_year_month_day(days);
    let month = year * 12 + month - 1 + i64::from(i32::try_from(months).ok()?);
    (1..=day).rev().find_map(|day| to_epoch_days(month.div_euclid(12), month.rem_euclid(12) + 1, day))
}

/// Formats a number of days since 1970.
pub(crate) fn format_date(days: i64) -> String {
    match to_year_month_day(days) {
        (year @ 0..=9999, month, day) => format!("{year:04}-{month:02}-{day:02}"),
        (year, month, day) => format!("{year:+05}-{month:02}-{day:02}"),
    }
}

/// Parses `yyyy[-m[-d[ anything]]]` as days since 1970.
pub fn parse_date(text: &str) -> Option<i32> {
    split_date(trim(text), 7)?.0.try_into().ok()
}

/// Parses `yyyy[-m[-d[ h[:m[:s[.fraction][zone]]]]]]` as microseconds since 1970.
///
/// The text is in `default_zone` unless it has its own. `None` gives the local time.
pub(crate) fn parse_timestamp_in(text: &str, default_zone: Option<ZoneRules>) -> Option<i64> {
    let (days, time) = split_date(trim(text), 6)?;
    let (seconds, micros, zone) = time.map_or(Some((0, 0, "")), split_time)?;
    let local = days * 86_400 + seconds;
    let zone = find_zone(zone.trim(), default_zone.unwrap_or(ZoneRules::UTC))?;
    let offset = if default_zone.is_some() { zone.offset_at_local(local) } else { 0 };
    (local - offset).checked_mul(MICROS_PER_SECOND)?.checked_add(micros)
}

/// Returns whether a string is a time without a date.
pub(super) fn is_time_of_day(text: &str) -> bool {
    let time = text.strip_prefix('T').or(text.contains(':').then_some(text));
    time.and_then(split_time).is_some_and(|(.., zone)| find_zone(zone.trim(), ZoneRules::UTC).is_some())
}

fn split_digits(text: &str) -> (&str, &str) {
    text.split_at(text.bytes().take_while(u8::is_ascii_digit).count())
}

/// Reads up to three numbers between separators. Only if all three are present may other text follow, which is returned.
#[inline]
fn split_fields(text: &str, first_width: RangeInclusive<usize>, separator: u8, default: i64) -> Option<([i64; 3], &str)> {
    let mut rest = text.as_bytes();
    let mut fields = [default; 3];
    for (index, width) in [first_width, 1..=2, 1..=2].into_iter().enumerate() {
        if index > 0 {
            rest = rest.strip_prefix(&[separator])?;
        }
        let length = rest.len();
        let mut value = 0_i64;
        while let [digit @ b'0'..=b'9', tail @ ..] = rest {
            value = value.wrapping_mul(10).wrapping_add(i64::from(digit - b'0'));
            rest = tail;
        }
        fields[index] = width.contains(&(length - rest.len())).then_some(value)?;
        if rest.is_empty() {
            break;
        }
    }
    Some((fields, &text[text.len() - rest.len()..]))
}

/// Returns the date at the start of a string, and the text after the space or `T` that follows it.
fn split_date(text: &str, max_year_digits: usize) -> Option<(i64, Option<&str>)> {
    let (negative, text) = split_sign(text);
    let ([year, month, day], rest) = split_fields(text, 4..=max_year_digits, b'-', 1)?;
    let time = if rest.is_empty() { None } else { Some(rest.strip_prefix([' ', 'T'])?) };
    Some((to_epoch_days(if negative { -year } else { year }, month, day)?, time))
}

/// Returns the seconds since midnight, the microseconds and the zone of a time.
fn split_time(text: &str) -> Option<(i64, i64, &str)> {
    let ([hour, minute, second], rest) = split_fields(text, 1..=2, b':', 0)?;
    let (fraction, zone) = rest.strip_prefix('.').map_or(("", rest), split_digits);
    let micros = fraction.bytes().chain([b'0'; 6]).take(6).fold(0, |sum, digit| sum * 10 + i64::from(digit - b'0'));
    (hour < 24 && minute < 60 && second < 60).then_some((hour * 3600 + minute * 60 + second, micros, zone))
}

fn find_zone(name: &str, default_zone: ZoneRules) -> Option<ZoneRules> {
    if name.is_empty() { Some(default_zone) } else { ZoneRules::parse(name) }
}

//! Date arithmetic, truncation, and the construction of dates and intervals.

use arrow::datatypes::{DataType, IntervalMonthDayNano, IntervalUnit, TimeUnit};
use datafusion::common::Result;

use super::date_fields::{MICROS_PER_HOUR, MICROS_PER_MINUTE, date};
use super::entry::Parameter::{Any, Bool, Date, Int, Integral, Long, Seconds, Text, Time};
use super::entry::{BIGINT, DATE, DOUBLE, INT, ScalarEntry, TIMESTAMP, strict};
use super::row::{Row, RowResult, value};
use crate::values::calendar::{CalendarDate, DAY_NAMES};
use crate::values::cast::{add_months, to_epoch_days};
use crate::values::datum::{Datum, MICROS_PER_DAY, MICROS_PER_SECOND};
use crate::values::time_zones::ZoneRules;

const MICROS_PER_WEEK: i64 = 7 * MICROS_PER_DAY;

pub(super) static FUNCTIONS: &[ScalarEntry] = &[
    strict("date_add(date, days)", &[Date, Integral], DATE, |r| r.checked(r.wide(0) + r.wide(1))).aliased(&["dateadd"]),
    strict("date_sub(date, days)", &[Date, Integral], DATE, |r| r.checked(r.wide(0) - r.wide(1))),
    strict("datediff(end, start)", &[Date, Date], INT, |r| r.checked(r.wide(0) - r.wide(1))).aliased(&["date_diff"]),
    strict("add_months(date, months)", &[Date, Int], DATE, |r| r.checked(shift_months(r, r.int(0), r.int(1))?)),
    strict("last_day(date)", &[Date], DATE, |r| r.checked((date(r).month_start(1) - 1).into())),
    strict("next_day(date, weekday)", &[Date, Text], DATE, next_day)
        .described("The first later date that falls on a weekday, such as 'Mon'."),
    strict("months_between(end, start[, round])", &[Time, Time, Bool], DOUBLE, months_between),
    strict("timestampadd(unit, n, t)", &[Text, Long, Time], |call| Ok(call.types[2].clone()), add_units),
    strict("timestampdiff(unit, start, end)", &[Text, Time, Time], BIGINT, count_whole_units),
    strict("trunc(date, unit)", &[Date, Text], DATE, |r| {
        find_unit(r.text(1), &ABBREVIATIONS)
            .and_then(|unit| truncate_date(date(r), unit))
            .map_or(Ok(Datum::Null), |days| r.checked(days))
    }),
    strict("date_trunc(unit, t)", &[Text, Time], TIMESTAMP, truncate_timestamp),
    strict("unix_date(date)", &[Date], INT, |r| value(r.int(0))).described("The number of days since 1970-01-01."),
    strict("date_from_unix_date(days)", &[Int], DATE, |r| value(r.int(0)))
        .described("The date a number of days after 1970-01-01."),
    strict("make_date(year, month, day)", &[Int; 3], DATE, |r| {
        let days = to_epoch_days(r.int(0), r.int(1), r.int(2));
        days.map_or_else(|| r.fail_or_null("there is no such date"), |days| r.checked(days.into()))
    }),
    strict(
        "make_ym_interval([years[, months]])",
        &[Int; 2],
        |_| Ok(DataType::Interval(IntervalUnit::YearMonth)),
        |r| r.checked(r.wide(0) * 12 + r.wide(1)),
    ),
    strict(
        "make_dt_interval([days[, hours[, minutes[, seconds]]]])",
        &[Int, Int, Int, Seconds],
        |_| Ok(DataType::Duration(TimeUnit::Microsecond)),
        |r| r.checked(days_to_micros(r.wide(0)) + read_time(r, 1)),
    ),
    strict(
        "make_interval([years[, months[, weeks[, days[, hours[, minutes[, seconds]]]]]]])",
        &[Int, Int, Int, Int, Int, Int, Seconds],
        |_| Ok(DataType::Interval(IntervalUnit::MonthDayNano)),
        make_interval,
    ),
];

/// The functions that are called only with session settings.
pub(super) static SESSION_OPERATORS: &[ScalarEntry] = &[
    strict("add_interval(t, interval)", &[Time, Any], TIMESTAMP, |r| add_interval(r, 1)),
    strict("subtract_interval(t, interval)", &[Time, Any], TIMESTAMP, |r| add_interval(r, -1)),
];

#[derive(Clone, Copy)]
enum UnitLength {
    Months(i64),
    Micros(i64),
}

const UNITS: [(&str, UnitLength); 10] = [
    ("YEAR", UnitLength::Months(12)),
    ("QUARTER", UnitLength::Months(3)),
    ("MONTH", UnitLength::Months(1)),
    ("WEEK", UnitLength::Micros(MICROS_PER_WEEK)),
    ("DAY", UnitLength::Micros(MICROS_PER_DAY)),
    ("HOUR", UnitLength::Micros(MICROS_PER_HOUR)),
    ("MINUTE", UnitLength::Micros(MICROS_PER_MINUTE)),
    ("SECOND", UnitLength::Micros(MICROS_PER_SECOND)),
    ("MILLISECOND", UnitLength::Micros(1000)),
    ("MICROSECOND", UnitLength::Micros(1)),
];

/// The other names of units that truncation accepts.
const ABBREVIATIONS: [(&str, &str); 5] = [("YYYY", "YEAR"), ("YY", "YEAR"), ("MON", "MONTH"), ("MM", "MONTH"), ("DD", "DAY")];

fn find_unit(name: &str, aliases: &[(&str, &str)]) -> Option<UnitLength> {
    let name = aliases.iter().find(|(alias, _)| alias.eq_ignore_ascii_case(name)).map_or(name, |(_, unit)| *unit);
    UNITS.iter().find(|(known, _)| known.eq_ignore_ascii_case(name)).map(|(_, length)| *length)
}

fn read_unit(r: &Row<'_>) -> Result<UnitLength> {
    match find_unit(r.text(0), &[("DAYOFYEAR", "DAY")]) {
        Some(unit) => Ok(unit),
        None => r.fail(format!("the unit must be one of {}", UNITS.map(|(name, _)| name).join(", "))),
    }
}

pub(super) fn days_to_micros(days: i128) -> i128 {
    days * i128::from(MICROS_PER_DAY)
}

/// Returns the microseconds of three successive arguments, which are hours, minutes and seconds.
pub(super) fn read_time(r: &Row<'_>, first: usize) -> i128 {
    (r.wide(first) * 60 + r.wide(first + 1)) * i128::from(MICROS_PER_MINUTE) + r.wide(first + 2)
}

fn shift_months(r: &Row<'_>, days: i64, months: i64) -> Result<i128> {
    r.require(add_months(days, months).map(i128::from), "the result is out of range")
}

fn next_day<'a>(r: &Row<'a>) -> RowResult<'a> {
    let is_named = |day: &str| [&day[..2], &day[..3], day].iter().any(|name| name.eq_ignore_ascii_case(r.text(1)));
    let Some(weekday) = DAY_NAMES.into_iter().position(is_named) else {
        return r.fail_or_null("write the weekday as 'Mo', 'Mon' or 'Monday'");
    };
    r.checked((r.int(0) + 1 + (weekday as i64 - date(r).weekday() - 1).rem_euclid(7)).into())
}

fn months_between<'a>(r: &Row<'a>) -> RowResult<'a> {
    let (end, start) = (CalendarDate::at(r.local_time(0)), CalendarDate::at(r.local_time(1)));
    let whole = (end.month_index() - start.month_index()) as f64;
    if end.day == start.day || [end, start].iter().all(|date| date.epoch_days + 1 == date.month_start(1)) {
        return value(whole);
    }
    let second_of_day = |index: usize| {
        let local = r.local_time(index);
        let midnight = r.zone(index).to_instant(local.saturating_sub(local.rem_euclid(MICROS_PER_DAY)));
        (r.int(index) - midnight) / MICROS_PER_SECOND
    };
    let seconds = (end.day - start.day) * 86_400 + second_of_day(0) - second_of_day(1);
    let months: f64 = whole + seconds as f64 / (31.0 * 86_400.0);
    value(if r.int_or(2, 1) == 1 { (months * 1e8 + 0.5).floor() / 1e8 } else { months })
}

/// Adds months and days on the local calendar, and then elapsed microseconds.
fn shift_time(time: i64, zone: ZoneRules, [months, days, micros]: [i128; 3]) -> Option<i64> {
    let date = zone.to_local(time).div_euclid(MICROS_PER_DAY);
    let month_days = if months == 0 { 0 } else { add_months(date, months.try_into().ok()?)? - date };
    let time = zone.shift_local(time, days_to_micros(month_days.into()))?;
    let time = zone.shift_local(time, days_to_micros(days))?;
    (i128::from(time) + micros).try_into().ok()
}

/// Returns the months, days and microseconds of a day-time interval.
fn split_days(micros: i128) -> [i128; 3] {
    [0, micros / days_to_micros(1), micros % days_to_micros(1)]
}

fn add_interval<'a>(r: &Row<'a>, sign: i128) -> RowResult<'a> {
    let parts: [i128; 3] = match (&r.values[1], r.data_type(1)) {
        (Datum::Interval(x), _) => [x.months.into(), x.days.into(), (x.nanoseconds / 1000).into()],
        (_, DataType::Interval(IntervalUnit::YearMonth)) => [r.wide(1), 0, 0],
        _ => split_days(r.wide(1)),
    };
    let shifted = shift_time(r.int(0), r.zone(0), parts.map(|part| part * sign));
    shifted.map_or_else(|| r.fail_arithmetic_or_null("the result overflows the type timestamp"), value)
}

fn add_units<'a>(r: &Row<'a>) -> RowResult<'a> {
    let parts = match read_unit(r)? {
        UnitLength::Micros(length) if length < MICROS_PER_DAY => [0, 0, r.wide(1) * i128::from(length)],
        UnitLength::Micros(length) => split_days(r.wide(1) * i128::from(length)),
        UnitLength::Months(length) => [r.wide(1) * i128::from(length), 0, 0],
    };
    shift_time(r.int(2), r.zone(2), parts).map_or_else(|| r.fail_arithmetic("the result overflows the type timestamp"), value)
}

fn count_whole_units<'a>(r: &Row<'a>) -> RowResult<'a> {
    let elapsed = i128::from(r.local_time(2)) - i128::from(r.local_time(1));
    match read_unit(r)? {
        UnitLength::Micros(length) => r.checked(elapsed / i128::from(length)),
        UnitLength::Months(length) => {
            // Only whole days count, and a month is complete when its day of the month is reached again.
            let start = CalendarDate::at(r.local_time(1));
            let end = CalendarDate::new(start.epoch_days + (elapsed / days_to_micros(1)) as i64);
            value(((end.month_index() - start.month_index()) * 32 + end.day - start.day) / 32 / length)
        }
    }
}

/// Returns the first day of the unit that contains a date, unless the unit is shorter than a week.
fn truncate_date(date: CalendarDate, unit: UnitLength) -> Option<i128> {
    match unit {
        UnitLength::Months(length) => Some(date.month_start((1 - date.month) % length).into()),
        UnitLength::Micros(MICROS_PER_WEEK) => Some((date.epoch_days - date.weekday()).into()),
        UnitLength::Micros(_) => None,
    }
}

fn truncate_timestamp<'a>(r: &Row<'a>) -> RowResult<'a> {
    let local = r.local_time(1);
    let start = match find_unit(r.text(0), &ABBREVIATIONS) {
        None => return Ok(Datum::Null),
        Some(UnitLength::Micros(length)) if length < MICROS_PER_WEEK => {
            r.zone(1).shift_local(r.int(1), -i128::from(local.rem_euclid(length)))
        }
        Some(unit) => {
            let midnight = truncate_date(CalendarDate::at(local), unit).and_then(|days| i64::try_from(days_to_micros(days)).ok());
            midnight.map(|midnight| r.zone(1).to_instant(midnight))
        }
    };
    start.map_or_else(|| r.fail_arithmetic("the result overflows the type timestamp"), value)
}

fn make_interval<'a>(r: &Row<'a>) -> RowResult<'a> {
    match (i32::try_from(r.int(0) * 12 + r.int(1)), i32::try_from(r.int(2) * 7 + r.int(3)), i64::try_from(read_time(r, 4) * 1000))
    {
        (Ok(months), Ok(days), Ok(nanoseconds)) => Ok(Datum::Interval(IntervalMonthDayNano::new(months, days, nanoseconds))),
        _ => r.fail_or_null("the interval is out of range"),
    }
}

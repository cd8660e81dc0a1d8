//! Extraction of fields from dates, timestamps and intervals.

use arrow::datatypes::{DataType, IntervalUnit};
use datafusion::common::{Result, plan_err};

use super::entry::Parameter::{Any, Date, Text, Time};
use super::entry::{INT, STRING, ScalarEntry, strict};
use super::row::{Row, RowResult, value};
use crate::polymorphic::CallTypes;
use crate::values::calendar::{CalendarDate, DAY_NAMES, MONTH_NAMES};
use crate::values::datum::{MICROS_PER_DAY, MICROS_PER_SECOND};

pub(super) const MICROS_PER_MINUTE: i64 = 60 * MICROS_PER_SECOND;
pub(super) const MICROS_PER_HOUR: i64 = 60 * MICROS_PER_MINUTE;

pub(super) static FUNCTIONS: &[ScalarEntry] = &[
    strict("year(date)", &[Date], INT, |r| value(date(r).year)),
    strict("quarter(date)", &[Date], INT, |r| value(date(r).quarter())),
    strict("month(date)", &[Date], INT, |r| value(date(r).month)),
    strict("day(date)", &[Date], INT, |r| value(date(r).day)).aliased(&["dayofmonth"]),
    strict("dayofyear(date)", &[Date], INT, |r| value(date(r).day_of_year())),
    strict("weekofyear(date)", &[Date], INT, |r| value(date(r).iso_week().1)),
    strict("dayofweek(date)", &[Date], INT, |r| value(date(r).day_of_week()))
        .described("The day of the week, from 1 for Sunday to 7 for Saturday."),
    strict("weekday(date)", &[Date], INT, |r| value(date(r).weekday()))
        .described("The day of the week, from 0 for Monday to 6 for Sunday."),
    strict("dayname(date)", &[Date], STRING, |r| value(&DAY_NAMES[date(r).weekday() as usize][..3])),
    strict("monthname(date)", &[Date], STRING, |r| value(&MONTH_NAMES[date(r).month as usize - 1][..3])),
    strict("hour(t)", &[Time], INT, |r| value(r.local_time(0).rem_euclid(MICROS_PER_DAY) / MICROS_PER_HOUR)),
    strict("minute(t)", &[Time], INT, |r| value(r.local_time(0).rem_euclid(MICROS_PER_HOUR) / MICROS_PER_MINUTE)),
    strict("second(t)", &[Time], INT, |r| value(r.local_time(0).rem_euclid(MICROS_PER_MINUTE) / MICROS_PER_SECOND))
        .described("The whole seconds of a timestamp, from 0 to 59."),
    strict("date_part(field, source)", &[Text, Any], resolve_date_part, date_part).aliased(&["datepart"]),
];

#[derive(Clone, Copy)]
enum DateField {
    Year,
    Month,
    Day,
    Hour,
    Minute,
    Second,
    /// A field that intervals lack.
    Calendar(fn(CalendarDate) -> i64),
}

const FIELDS: &[(&[&str], DateField)] = &[
    (&["YEAR", "Y", "YEARS", "YR", "YRS"], DateField::Year),
    (&["MONTH", "MON", "MONS", "MONTHS"], DateField::Month),
    (&["DAY", "D", "DAYS"], DateField::Day),
    (&["HOUR", "H", "HOURS", "HR", "HRS"], DateField::Hour),
    (&["MINUTE", "M", "MIN", "MINS", "MINUTES"], DateField::Minute),
    (&["SECOND", "S", "SEC", "SECONDS", "SECS"], DateField::Second),
    (&["QUARTER", "QTR"], DateField::Calendar(CalendarDate::quarter)),
    (&["WEEK", "W", "WEEKS"], DateField::Calendar(|date| date.iso_week().1)),
    (&["YEAROFWEEK"], DateField::Calendar(|date| date.iso_week().0)),
    (&["DAYOFWEEK", "DOW"], DateField::Calendar(CalendarDate::day_of_week)),
    (&["DAYOFWEEK_ISO", "DOW_ISO"], DateField::Calendar(|date| date.weekday() + 1)),
    (&["DOY"], DateField::Calendar(CalendarDate::day_of_year)),
];

/// Returns the first argument, which is a date.
pub(super) fn date(r: &Row<'_>) -> CalendarDate {
    CalendarDate::new(r.int(0))
}

fn find_field(name: &str) -> Result<DateField> {
    match FIELDS.iter().find(|(names, _)| names.iter().any(|known| known.eq_ignore_ascii_case(name))) {
        Some((_, field)) => Ok(*field),
        None => {
            let known: Vec<&str> = FIELDS.iter().map(|(names, _)| names[0]).collect();
            plan_err!("cannot extract the field '{name}'; use one of {}", known.join(", "))
        }
    }
}

fn resolve_date_part(call: &mut CallTypes<'_>) -> Result<DataType> {
    let field = find_field(call.string_literal(0)?)?;
    let is_interval = matches!(call.types[1], DataType::Interval(_) | DataType::Duration(_));
    match (&call.types[1], field) {
        _ if !is_interval => Time.coerce(call, 1)?,
        (DataType::Interval(IntervalUnit::YearMonth), DateField::Year | DateField::Month)
        | (DataType::Interval(IntervalUnit::DayTime), DateField::Day)
        | (DataType::Duration(_), DateField::Day | DateField::Hour | DateField::Minute | DateField::Second) => {}
        _ => return call.reject(1, "a date, a timestamp, or a year-month or day-time interval that has this field"),
    }
    Ok(match field {
        DateField::Second => DataType::Decimal128(8, 6),
        DateField::Month | DateField::Hour | DateField::Minute if is_interval => DataType::Int8,
        _ => DataType::Int32,
    })
}

fn date_part<'a>(r: &Row<'a>) -> RowResult<'a> {
    let (source, is_interval) = (r.local_time(1), !matches!(r.data_type(1), DataType::Timestamp(..)));
    // All fields of a negative interval are negative.
    let time = if is_interval { source % MICROS_PER_DAY } else { source.rem_euclid(MICROS_PER_DAY) };
    let part = match find_field(r.text(0))? {
        DateField::Year if is_interval => source / 12,
        DateField::Month if is_interval => source % 12,
        DateField::Day if is_interval => source / MICROS_PER_DAY,
        DateField::Year => CalendarDate::at(source).year,
        DateField::Month => CalendarDate::at(source).month,
        DateField::Day => CalendarDate::at(source).day,
        DateField::Hour => time / MICROS_PER_HOUR,
        DateField::Minute => time / MICROS_PER_MINUTE % 60,
        DateField::Second => time % MICROS_PER_MINUTE,
        DateField::Calendar(extract) => extract(CalendarDate::at(source)),
    };
    r.checked(part.into())
}

//! Date arithmetic functions from other SQL dialects, such as `date_diff`, `add_months` and Spark's `months_between`.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Date32Array, Float64Array, Int64Array};
use arrow::datatypes::{DataType, Date32Type, Int64Type, TimeUnit, TimestampMicrosecondType};
use chrono::{Datelike, Months, NaiveDate, NaiveDateTime};
use datafusion::common::{Result, exec_err, plan_err};
use sheaf_data_formats::columns::batches::cast_strict;

use crate::polymorphic::{CallTypes, FunctionEntry, ScalarKernel, scalar};

const MICROS_PER_SECOND: i64 = 1_000_000;
const MICROS_PER_DAY: i64 = 86_400 * MICROS_PER_SECOND;
/// The number of days per month that Spark uses for fractional months.
const MONTH_DAYS: f64 = 31.0;

/// All date functions.
#[rustfmt::skip]
pub(super) const DATE_FUNCTIONS: &[FunctionEntry<ScalarKernel>] = &[
    scalar("add_months(date, n)",
        2..=2, |call| resolve_shift(call, "months"), |args, _| shift("add_months", args, add_months),
        "The date n months later, clamped to the last day of that month."),
    scalar("date_add(date, n)", 2..=2, |call| resolve_shift(call, "days"), |args, _| shift("date_add", args, add_days),
        "The date n days later; n may also be an INTERVAL."),
    scalar("date_diff('day', from, to)", 3..=3, resolve_date_diff, date_diff,
        "The number of unit boundaries between two timestamps; units are year, quarter, month, week, day, hour, minute \
         and second."),
    scalar("date_sub(date, n)", 2..=2, |call| resolve_shift(call, "days"), |args, _| shift("date_sub", args, subtract_days),
        "The date n days earlier; n may also be an INTERVAL."),
    scalar("last_day(date)", 1..=1, |call| resolve_shift(call, "days"), |args, _| shift("last_day", args, last_day),
        "The last day of the month."),
    scalar("months_between(to, from)", 2..=2, |call| check_times(call, 0..2).map(|()| DataType::Float64), count_months,
        "The number of months between two timestamps; the fractional part assumes 31-day months."),
];

fn check_times(call: &CallTypes<'_>, arguments: Range<usize>) -> Result<()> {
    let is_time = |ty: &DataType| matches!(ty, DataType::Date32 | DataType::Timestamp(..) | DataType::Null) || ty.is_string();
    match call.types[arguments].iter().find(|ty| !is_time(ty)) {
        Some(other) => plan_err!("{} expects dates or timestamps, got {other}", call.name()),
        None => Ok(()),
    }
}

fn resolve_date_diff(call: &mut CallTypes<'_>) -> Result<DataType> {
    check_times(call, 1..3)?;
    if !call.types[0].is_string() {
        return plan_err!("date_diff expects a unit as its first argument, as in date_diff('day', from, to)");
    }
    Ok(DataType::Int64)
}

fn resolve_shift(call: &CallTypes<'_>, unit: &str) -> Result<DataType> {
    check_times(call, 0..1)?;
    if !call.types[1..].iter().all(|ty| ty.is_integer() || ty.is_null()) {
        return plan_err!("{} expects an integer number of {unit}", call.name());
    }
    Ok(DataType::Date32)
}

fn date_diff(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let (units, from, to) = (cast_strict(&args[0], &DataType::Utf8)?, to_epoch_micros(&args[1])?, to_epoch_micros(&args[2])?);
    let units = units.as_string::<i32>();
    let count_boundaries = |row: usize| -> Result<Option<i64>> {
        match (units.is_valid(row), from[row], to[row]) {
            (true, Some(from), Some(to)) => Ok(Some(period_index(units.value(row), to)? - period_index(units.value(row), from)?)),
            _ => Ok(None),
        }
    };
    Ok(Arc::new((0..units.len()).map(count_boundaries).collect::<Result<Int64Array>>()?))
}

fn count_months(args: &[ArrayRef], _: &DataType) -> Result<ArrayRef> {
    let pairs = to_epoch_micros(&args[0])?.into_iter().zip(to_epoch_micros(&args[1])?);
    Ok(Arc::new(pairs.map(|(to, from)| months_between(to_datetime(to?)?, to_datetime(from?)?)).collect::<Float64Array>()))
}

/// Applies `shift_date`, which returns `None` for a result out of range, to each date and its optional count.
fn shift(name: &str, args: &[ArrayRef], shift_date: fn(NaiveDate, i64) -> Option<NaiveDate>) -> Result<ArrayRef> {
    let timestamps = to_epoch_micros(&args[0])?;
    let counts: Vec<Option<i64>> = match args.get(1) {
        Some(counts) => cast_strict(counts, &DataType::Int64)?.as_primitive::<Int64Type>().iter().collect(),
        None => vec![Some(0); timestamps.len()],
    };
    let shift_row = |(time, count): (Option<i64>, Option<i64>)| -> Result<Option<i32>> {
        let (Some(day), Some(count)) = (time.and_then(to_datetime).map(|datetime| datetime.date()), count) else {
            return Ok(None);
        };
        match shift_date(day, count) {
            Some(day) => Ok(Some(Date32Type::from_naive_date(day))),
            None => exec_err!("{name}({day}, {count}) is outside the supported date range"),
        }
    };
    Ok(Arc::new(timestamps.into_iter().zip(counts).map(shift_row).collect::<Result<Date32Array>>()?))
}

fn add_days(day: NaiveDate, count: i64) -> Option<NaiveDate> {
    day.checked_add_signed(chrono::Duration::try_days(count)?)
}

fn subtract_days(day: NaiveDate, count: i64) -> Option<NaiveDate> {
    add_days(day, count.checked_neg()?)
}

fn add_months(day: NaiveDate, count: i64) -> Option<NaiveDate> {
    let months = Months::new(u32::try_from(count.unsigned_abs()).ok()?);
    if count < 0 { day.checked_sub_months(months) } else { day.checked_add_months(months) }
}

fn last_day(day: NaiveDate, _: i64) -> Option<NaiveDate> {
    day.with_day(1)?.checked_add_months(Months::new(1))?.pred_opt()
}

/// Converts dates, timestamps or strings to microseconds since the Unix epoch.
fn to_epoch_micros(values: &ArrayRef) -> Result<Vec<Option<i64>>> {
    let zone = if let DataType::Timestamp(_, zone) = values.data_type() { zone.clone() } else { None };
    let times = cast_strict(values, &DataType::Timestamp(TimeUnit::Microsecond, zone))?;
    Ok(times.as_primitive::<TimestampMicrosecondType>().iter().collect())
}

fn to_datetime(micros: i64) -> Option<NaiveDateTime> {
    Some(chrono::DateTime::from_timestamp_micros(micros)?.naive_utc())
}

/// Returns the index of the `unit` period that contains the timestamp. Fixed-length units are counted from the Unix
/// epoch, and weeks start on Monday.
fn period_index(unit: &str, micros: i64) -> Result<i64> {
    let lower = unit.trim().to_ascii_lowercase();
    // Accept plural units, such as `days`.
    let name = lower.strip_suffix('s').filter(|name| name.len() > 2).unwrap_or(&lower);
    let fixed_length = |length: i64| Ok(micros.div_euclid(length));
    let months = || match to_datetime(micros) {
        Some(datetime) => Ok(i64::from(datetime.year()) * 12 + i64::from(datetime.month0())),
        None => exec_err!("timestamp is outside the supported date range"),
    };
    match name {
        "microsecond" => Ok(micros),
        "millisecond" => fixed_length(1_000),
        "second" => fixed_length(MICROS_PER_SECOND),
        "minute" => fixed_length(60 * MICROS_PER_SECOND),
        "hour" => fixed_length(3_600 * MICROS_PER_SECOND),
        "day" => fixed_length(MICROS_PER_DAY),
        // The first of January 1970 was a Thursday.
        "week" => Ok((micros + 3 * MICROS_PER_DAY).div_euclid(7 * MICROS_PER_DAY)),
        "month" => months(),
        "quarter" => Ok(months()?.div_euclid(3)),
        "year" => Ok(months()?.div_euclid(12)),
        _ => exec_err!(
            "unknown time unit `{unit}`; expected year, quarter, month, week, day, hour, minute, second, millisecond or \
             microsecond"
        ),
    }
}

/// Returns the number of months between two timestamps, as Spark does.
///
/// The result is an integer if both are on the same day of the month or both are on the last day. Otherwise the
/// fractional part assumes a 31-day month and is rounded to eight digits.
fn months_between(to: NaiveDateTime, from: NaiveDateTime) -> Option<f64> {
    let month_index = |datetime: NaiveDateTime| f64::from(datetime.year() * 12 + datetime.month0() as i32);
    let is_last_day = |datetime: NaiveDateTime| datetime.date().succ_opt().is_none_or(|next| next.day() == 1);
    let months = month_index(to) - month_index(from);
    if to.day() == from.day() || (is_last_day(to) && is_last_day(from)) {
        return Some(months);
    }
    let days = |datetime: NaiveDateTime| {
        f64::from(datetime.day()) + f64::from(chrono::Timelike::num_seconds_from_midnight(&datetime)) / 86_400.0
    };
    let exact = months + (days(to) - days(from)) / MONTH_DAYS;
    Some((exact * 1e8).round() / 1e8)
}

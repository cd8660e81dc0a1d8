//! Date arithmetic functions from other SQL dialects, such as `date_diff`, `add_months` and Spark's `months_between`.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, Date32Array, Float64Array, Int64Array};
use arrow::datatypes::{DataType, Date32Type, Int64Type, TimeUnit, TimestampMicrosecondType};
use chrono::{Datelike, Months, NaiveDate, NaiveDateTime};
use datafusion::common::{Result, ScalarValue, exec_err, plan_err};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility};
use sheaf_formats::batches::cast_strict;

const MICROS_PER_SECOND: i64 = 1_000_000;
const MICROS_PER_DAY: i64 = 86_400 * MICROS_PER_SECOND;
/// The number of days per month that Spark uses for fractional months.
const MONTH_DAYS: f64 = 31.0;

/// All date functions.
pub(super) const DATE_FUNCTIONS: [DateFunc; 6] =
    [DateFunc::Diff, DateFunc::MonthsBetween, DateFunc::AddMonths, DateFunc::AddDays, DateFunc::SubDays, DateFunc::LastDay];

/// A date arithmetic function.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum DateFunc {
    /// `date_diff(unit, from, to)`: the number of unit boundaries crossed between `from` and `to`.
    Diff,
    /// `months_between(to, from)`, including a fractional part.
    MonthsBetween,
    /// `add_months(date, n)`.
    AddMonths,
    /// `date_add(date, n)`, in days.
    AddDays,
    /// `date_sub(date, n)`, in days.
    SubDays,
    /// `last_day(date)`: the last day of the date's month.
    LastDay,
}

impl DateFunc {
    /// Returns the number of arguments and the return type.
    fn arity_and_return_type(self) -> (usize, DataType) {
        match self {
            DateFunc::Diff => (3, DataType::Int64),
            DateFunc::MonthsBetween => (2, DataType::Float64),
            DateFunc::AddMonths | DateFunc::AddDays | DateFunc::SubDays => (2, DataType::Date32),
            DateFunc::LastDay => (1, DataType::Date32),
        }
    }
}

impl ScalarUDFImpl for DateFunc {
    fn name(&self) -> &str {
        match self {
            DateFunc::Diff => "date_diff",
            DateFunc::MonthsBetween => "months_between",
            DateFunc::AddMonths => "add_months",
            DateFunc::AddDays => "date_add",
            DateFunc::SubDays => "date_sub",
            DateFunc::LastDay => "last_day",
        }
    }

    fn signature(&self) -> &Signature {
        static SIGNATURES: LazyLock<[Signature; 3]> =
            LazyLock::new(|| [1, 2, 3].map(|n| Signature::any(n, Volatility::Immutable)));
        &SIGNATURES[self.arity_and_return_type().0 - 1]
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        let is_time = |ty: &DataType| matches!(ty, DataType::Date32 | DataType::Timestamp(..) | DataType::Null) || ty.is_string();
        let (time_args, other_args) = match self {
            DateFunc::Diff => (&args[1..], &args[..1]),
            DateFunc::MonthsBetween | DateFunc::LastDay => (args, &args[..0]),
            _ => (&args[..1], &args[1..]),
        };
        if let Some(other) = time_args.iter().find(|ty| !is_time(ty)) {
            return plan_err!("{} expects dates or timestamps, got {other}", self.name());
        }
        match other_args {
            [ty] if *self == DateFunc::Diff && !ty.is_string() => {
                plan_err!("date_diff expects a unit as its first argument, as in date_diff('day', from, to)")
            }
            [ty] if *self != DateFunc::Diff && !(ty.is_integer() || ty.is_null()) => {
                plan_err!(
                    "{} expects an integer number of {}",
                    self.name(),
                    if *self == DateFunc::AddMonths { "months" } else { "days" }
                )
            }
            _ => Ok(self.arity_and_return_type().1),
        }
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let all_scalars = args.args.iter().all(|arg| matches!(arg, ColumnarValue::Scalar(_)));
        let rows = if all_scalars { 1 } else { args.number_rows };
        let arrays = args.args.iter().map(|arg| arg.to_array(rows)).collect::<Result<Vec<_>>>()?;
        let result = self.compute(&arrays)?;
        if all_scalars {
            Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&result, 0)?))
        } else {
            Ok(ColumnarValue::Array(result))
        }
    }
}

impl DateFunc {
    /// Evaluates the function on arrays of equal length.
    fn compute(self, args: &[ArrayRef]) -> Result<ArrayRef> {
        if self == DateFunc::Diff {
            let (units, from, to) =
                (cast_strict(&args[0], &DataType::Utf8)?, to_epoch_micros(&args[1])?, to_epoch_micros(&args[2])?);
            let units = units.as_string::<i32>();
            let count_boundaries = |row: usize| -> Result<Option<i64>> {
                match (units.is_valid(row), from[row], to[row]) {
                    (true, Some(from), Some(to)) => {
                        Ok(Some(period_index(units.value(row), to)? - period_index(units.value(row), from)?))
                    }
                    _ => Ok(None),
                }
            };
            return Ok(Arc::new((0..units.len()).map(count_boundaries).collect::<Result<Int64Array>>()?));
        }
        let timestamps = to_epoch_micros(&args[0])?;
        if self == DateFunc::MonthsBetween {
            let pairs = timestamps.into_iter().zip(to_epoch_micros(&args[1])?);
            return Ok(Arc::new(
                pairs.map(|(to, from)| months_between(to_datetime(to?)?, to_datetime(from?)?)).collect::<Float64Array>(),
            ));
        }
        // The remaining functions shift a date. `last_day` has no count argument and ignores the zeros.
        let counts: Vec<Option<i64>> = match args.get(1) {
            Some(counts) => cast_strict(counts, &DataType::Int64)?.as_primitive::<Int64Type>().iter().collect(),
            None => vec![Some(0); timestamps.len()],
        };
        let shift_row = |(time, count_boundaries): (Option<i64>, Option<i64>)| -> Result<Option<i32>> {
            let (Some(day), Some(count_boundaries)) =
                (time.and_then(to_datetime).map(|datetime| datetime.date()), count_boundaries)
            else {
                return Ok(None);
            };
            match self.shift_date(day, count_boundaries) {
                Some(day) => Ok(Some(Date32Type::from_naive_date(day))),
                None => exec_err!("{}({day}, {count_boundaries}) is outside the supported date range", self.name()),
            }
        };
        Ok(Arc::new(timestamps.into_iter().zip(counts).map(shift_row).collect::<Result<Date32Array>>()?))
    }

    /// Applies `date_add`, `date_sub`, `add_months` or `last_day` to one date. Returns `None` if the result is out of
    /// range.
    fn shift_date(self, day: NaiveDate, count: i64) -> Option<NaiveDate> {
        match self {
            DateFunc::AddDays => day.checked_add_signed(chrono::Duration::try_days(count)?),
            DateFunc::SubDays => day.checked_sub_signed(chrono::Duration::try_days(count)?),
            DateFunc::AddMonths => {
                let months = Months::new(u32::try_from(count.unsigned_abs()).ok()?);
                if count < 0 { day.checked_sub_months(months) } else { day.checked_add_months(months) }
            }
            // `last_day`: the day before the first of the next month.
            _ => day.with_day(1)?.checked_add_months(Months::new(1))?.pred_opt(),
        }
    }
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

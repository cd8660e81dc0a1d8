//! Spark's casts: a value that cannot be converted is an error, or null for `try_cast` and with ANSI mode off.

mod legacy;
mod numbers;
mod printing;
mod temporal;

use std::borrow::Cow;

use arrow::array::{Array, ArrayRef, new_null_array};
use arrow::datatypes::{DataType, IntervalUnit};
use datafusion::common::{Result, exec_err, plan_err};
use sheaf_errors::ErrorCode;

use crate::values::datum::{Datum, MICROS_PER_DAY, MICROS_PER_SECOND, build_array};
use crate::values::time_zones::ZoneRules;
use crate::values::types::{canonical_type, is_instant, to_canonical, type_name};
pub use legacy::{is_legacy_cast, wrap_integer};
pub(crate) use numbers::{fit_integer, parse_number, to_ascii_digits};
pub use printing::{format_double, format_float};
pub(crate) use printing::{format_java_value, format_value};
pub use temporal::parse_date;
pub(crate) use temporal::{add_months, format_date, parse_timestamp_in, to_epoch_days, to_year_month_day};

/// The type as which a count of microseconds is a number of seconds.
const SECONDS: DataType = DataType::Decimal128(38, 6);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CastMode {
    Ansi,
    Try,
    Legacy,
}

/// The settings on which the result of a cast depends.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CastRules {
    pub(crate) mode: CastMode,
    pub(crate) zone: ZoneRules,
}

impl CastRules {
    fn in_utc(null_on_failure: bool) -> Self {
        Self { mode: if null_on_failure { CastMode::Try } else { CastMode::Ansi }, zone: ZoneRules::UTC }
    }

    /// Returns the zone that relates the values of a type to local times.
    fn zone_of(self, data_type: &DataType) -> ZoneRules {
        if is_instant(data_type) { self.zone } else { ZoneRules::UTC }
    }
}

/// Casts an array to the canonical form of `to`, and fails on the first value that cannot be converted.
pub fn cast_array(array: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    convert_array(array, to, CastRules::in_utc(/* null_on_failure */ false))
}

/// Casts an array to the canonical form of `to`, with null for each value that cannot be converted.
pub fn try_cast_array(array: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    convert_array(array, to, CastRules::in_utc(/* null_on_failure */ true))
}

/// Returns whether a cast between two types is supported.
pub fn can_cast(from: &DataType, to: &DataType) -> bool {
    use DataType as T;
    let is_number = |t: &T| t.is_numeric() && !matches!(t, T::Decimal256(..));
    match (&canonical_type(from), &canonical_type(to)) {
        (from, to) if from == to => true,
        (T::Null, _)
        | (_, T::Utf8)
        | (T::Utf8, T::Binary | T::Boolean)
        | (T::Utf8 | T::Date32 | T::Timestamp(..), T::Date32 | T::Timestamp(..))
        | (T::Duration(_), T::Interval(IntervalUnit::DayTime))
        | (T::Interval(IntervalUnit::DayTime), T::Duration(_)) => true,
        (T::List(from), T::List(to)) | (T::Map(from, _), T::Map(to, _)) => can_cast(from.data_type(), to.data_type()),
        (T::Struct(from), T::Struct(to)) => {
            from.len() == to.len() && from.iter().zip(to).all(|(from, to)| can_cast(from.data_type(), to.data_type()))
        }
        (T::Utf8 | T::Boolean | T::Timestamp(_, Some(_)), other) | (other, T::Boolean | T::Timestamp(_, Some(_))) => {
            is_number(other)
        }
        (T::Duration(_), other) | (other, T::Duration(_)) => is_number(other) && !other.is_floating(),
        (T::Interval(unit), other) | (other, T::Interval(unit)) => *unit != IntervalUnit::MonthDayNano && other.is_integer(),
        (from, to) => is_number(from) && is_number(to),
    }
}

/// Rejects a cast that is not supported.
pub(crate) fn check_cast(from: &DataType, to: &DataType) -> Result<()> {
    if can_cast(from, to) { Ok(()) } else { plan_err!("cannot cast {} to {}", type_name(from), type_name(to)) }
}

pub(crate) fn convert_array(array: &ArrayRef, to: &DataType, rules: CastRules) -> Result<ArrayRef> {
    let (array, to) = (to_canonical(array)?, canonical_type(to));
    let from = array.data_type();
    if *from == to {
        return Ok(array);
    }
    if from.is_null() {
        return Ok(new_null_array(&to, array.len()));
    }
    if !(rules.mode == CastMode::Legacy && is_legacy_cast(from, &to)) {
        check_cast(from, &to)?;
    }
    // Arrow's vectorized kernels agree with Spark on the numeric casts that cannot fail.
    let widens_integer = from.is_integer() && to.is_integer() && from.primitive_width() < to.primitive_width();
    if widens_integer || (from.is_integer() && to.is_floating()) || (from.is_floating() && to == DataType::Float64) {
        return Ok(arrow::compute::cast(&array, &to)?);
    }
    let values = (0..array.len()).map(|row| convert_with(Datum::read(array.as_ref(), row)?, from, &to, rules));
    build_array(values.collect::<Result<_>>()?, &to)
}

pub(crate) fn convert<'a>(value: Datum<'a>, from: &DataType, to: &DataType, null_on_failure: bool) -> Result<Datum<'a>> {
    convert_with(value, from, to, CastRules::in_utc(null_on_failure))
}

fn convert_with<'a>(value: Datum<'a>, from: &DataType, to: &DataType, rules: CastRules) -> Result<Datum<'a>> {
    use DataType as T;
    Ok(match (value, from, to) {
        (Datum::Null, ..) => Datum::Null,
        (value, ..) if from == to => value,
        (value, _, T::Utf8) => Datum::String(printing::format_with(&value, from, rules)?.into()),
        (Datum::Nested(items), T::List(from) | T::Map(from, _), T::List(to) | T::Map(to, _)) => {
            let items = items.into_iter().map(|item| convert_with(item, from.data_type(), to.data_type(), rules));
            Datum::Nested(items.collect::<Result<_>>()?)
        }
        (Datum::Nested(fields), T::Struct(from), T::Struct(to)) => {
            // A map's key is the only field that cannot become null.
            let fields = fields.into_iter().zip(from.iter().zip(to)).map(|(field, (from, to))| {
                let mode = if to.is_nullable() { rules.mode } else { CastMode::Ansi };
                convert_with(field, from.data_type(), to.data_type(), CastRules { mode, ..rules })
            });
            Datum::Nested(fields.collect::<Result<_>>()?)
        }
        (value, ..) => match (convert_atomic(&value, from, to, rules), &value) {
            (Some(converted), _) => converted,
            (None, Datum::String(text)) if matches!(to, T::Timestamp(_, Some(_))) && temporal::is_time_of_day(trim(text)) => {
                return exec_err!(
                    "cannot cast '{text}' to timestamp, because Spark would add today's date; put a date before it"
                );
            }
            (None, _) if rules.mode != CastMode::Ansi => Datum::Null,
            (None, _) => {
                let shown: String = format_value(&value, from)?.chars().take(100).collect();
                let message = format!(
                    "cannot cast the {} '{shown}' to {}; use try_cast to get null for such values",
                    type_name(from),
                    type_name(to)
                );
                let code = match to {
                    T::Date32 | T::Timestamp(..) => ErrorCode::InvalidDatetime,
                    _ if !matches!(value, Datum::String(_)) => ErrorCode::ArithmeticError,
                    _ if to.is_numeric() => ErrorCode::InvalidNumber,
                    _ => return exec_err!("{message}"),
                };
                return Err(code.to_error(message));
            }
        },
    })
}

/// Converts a value that is neither null nor nested. Returns `None` if it is malformed or out of range.
fn convert_atomic(value: &Datum<'_>, from: &DataType, to: &DataType, rules: CastRules) -> Option<Datum<'static>> {
    use DataType as T;
    if rules.mode == CastMode::Legacy
        && let Some(converted) = legacy::convert(value, from, to)
    {
        return Some(converted);
    }
    let integer = match (value, from, to) {
        (Datum::String(text), ..) => return parse_string(text, to, rules.zone),
        (Datum::Boolean(x), ..) => return numbers::convert(&Datum::Integer(i64::from(*x)), &T::Int64, to),
        (Datum::Integer(days), T::Date32, _) => rules.zone_of(to).to_instant(days.checked_mul(MICROS_PER_DAY)?),
        (Datum::Integer(micros), T::Timestamp(..), T::Date32) => rules.zone_of(from).to_local(*micros).div_euclid(MICROS_PER_DAY),
        (Datum::Integer(micros), ..) if from.is_temporal() && to.is_temporal() => {
            rules.zone_of(to).to_instant(rules.zone_of(from).to_local(*micros))
        }
        (Datum::Integer(micros), T::Timestamp(..), _) if to.is_integer() => micros.div_euclid(MICROS_PER_SECOND),
        (Datum::Integer(micros), T::Timestamp(..), _) => {
            return numbers::convert(&Datum::Float(*micros as f64 / 1e6), &T::Float64, to);
        }
        (Datum::Integer(micros), T::Duration(_), _) => return numbers::convert(&Datum::Decimal((*micros).into()), &SECONDS, to),
        (Datum::Integer(micros), T::Interval(IntervalUnit::DayTime), _) => micros / MICROS_PER_DAY,
        (Datum::Integer(seconds), _, T::Timestamp(..)) => seconds.saturating_mul(MICROS_PER_SECOND),
        (Datum::Float(seconds), _, T::Timestamp(..)) => return numbers::convert(&Datum::Float(seconds * 1e6), from, &T::Int64),
        (Datum::Decimal(unscaled), T::Decimal128(_, scale), T::Timestamp(..)) => {
            numbers::rescale(*unscaled, 6 - i32::from(*scale), /* round */ false)?.try_into().ok()?
        }
        (_, _, T::Duration(_)) => match numbers::convert(value, from, &SECONDS)? {
            Datum::Decimal(micros) => micros.try_into().ok()?,
            _ => return None,
        },
        (Datum::Integer(days), _, T::Interval(IntervalUnit::DayTime)) => days.checked_mul(MICROS_PER_DAY)?,
        _ => return numbers::convert(value, from, to),
    };
    fit_integer(integer, to)
}

fn parse_string(text: &str, to: &DataType, zone: ZoneRules) -> Option<Datum<'static>> {
    match to {
        DataType::Binary => Some(Datum::Binary(Cow::Owned(text.as_bytes().to_vec()))),
        DataType::Boolean => match trim(text).to_ascii_lowercase().as_str() {
            "t" | "true" | "y" | "yes" | "1" => Some(Datum::Boolean(true)),
            "f" | "false" | "n" | "no" | "0" => Some(Datum::Boolean(false)),
            _ => None,
        },
        DataType::Date32 => parse_date(text).map(|days| Datum::Integer(days.into())),
        DataType::Timestamp(..) => parse_timestamp_in(text, is_instant(to).then_some(zone)).map(Datum::Integer),
        _ if to.is_integer() => parse_number(trim(text), to),
        _ => parse_number(text.trim_matches(|c: char| c <= ' '), to),
    }
}

/// Removes the spaces and control characters around a value.
fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c == ' ' || c.is_ascii_control())
}

/// Splits off a leading sign, and returns whether it is a minus.
fn split_sign(text: &str) -> (bool, &str) {
    (text.starts_with('-'), text.strip_prefix(['+', '-']).unwrap_or(text))
}

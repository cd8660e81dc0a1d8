//! Casts to strings, in the formats of Spark and Java.

use std::fmt::{Debug, LowerExp};

use arrow::datatypes::{DataType, Decimal128Type, DecimalType, IntervalMonthDayNano, IntervalUnit};
use datafusion::common::{Result, exec_err, internal_err};

use super::{CastMode, CastRules, format_date};
use crate::values::datum::{Datum, MICROS_PER_DAY};
use crate::values::types::map_types;

/// Formats a double like Java's `Double.toString`.
pub fn format_double(x: f64) -> String {
    format_shortest(x, x)
}

/// Formats a float like Java's `Float.toString`.
pub fn format_float(x: f32) -> String {
    format_shortest(x, x.into())
}

fn format_shortest(x: impl Debug + LowerExp, value: f64) -> String {
    if value.is_infinite() {
        return if value > 0.0 { "Infinity" } else { "-Infinity" }.to_owned();
    }
    if value.is_nan() || value == 0.0 || (1e-3..1e7).contains(&value.abs()) {
        return format!("{x:?}");
    }
    let shortest = format!("{x:e}");
    let with_point = if shortest.contains('.') { shortest } else { format!("{x:.1e}") };
    with_point.replace('e', "E")
}

/// Returns `CAST(value AS STRING)`.
pub(crate) fn format_value(value: &Datum<'_>, data_type: &DataType) -> Result<String> {
    format_with(value, data_type, CastRules::in_utc(/* null_on_failure */ false))
}

pub(super) fn format_with(value: &Datum<'_>, data_type: &DataType, rules: CastRules) -> Result<String> {
    use DataType as T;
    let sign = |x: i64| if x < 0 { "-" } else { "" };
    Ok(match (value, data_type) {
        (Datum::Null, _) => "null".to_owned(),
        (Datum::Boolean(x), _) => x.to_string(),
        (Datum::String(text), _) => text.to_string(),
        (Datum::Binary(bytes), _) => match std::str::from_utf8(bytes) {
            Ok(text) => text.to_owned(),
            Err(error) => return exec_err!("cannot cast a binary value to string: {error}; use hex or base64"),
        },
        (Datum::Float(x), T::Float32) => format_float(*x as f32),
        (Datum::Float(x), _) => format_double(*x),
        (Datum::Decimal(_), _) if rules.mode == CastMode::Legacy => format_java_value(value, data_type)?,
        (Datum::Decimal(x), T::Decimal128(precision, scale)) => Decimal128Type::format_decimal(*x, *precision, *scale),
        (Datum::Integer(days), T::Date32) => format_date(*days),
        (Datum::Integer(micros), T::Timestamp(..)) => {
            let micros = rules.zone_of(data_type).to_local(*micros);
            format!("{} {}", format_date(micros.div_euclid(MICROS_PER_DAY)), format_time(micros.rem_euclid(MICROS_PER_DAY)))
        }
        (Datum::Integer(months), T::Interval(IntervalUnit::YearMonth)) => {
            format!("INTERVAL '{}{}-{}' YEAR TO MONTH", sign(*months), months.abs() / 12, months.abs() % 12)
        }
        (Datum::Integer(micros), T::Interval(_)) => format!("INTERVAL '{}' DAY", micros / MICROS_PER_DAY),
        (Datum::Integer(micros), T::Duration(_)) => {
            let (days, time) = ((micros / MICROS_PER_DAY).abs(), format_time((micros % MICROS_PER_DAY).abs()));
            format!("INTERVAL '{}{days} {time}' DAY TO SECOND", sign(*micros))
        }
        (Datum::Integer(x), _) => x.to_string(),
        (Datum::Interval(interval), _) => format_interval(*interval),
        (Datum::Nested(items), T::List(item)) => format!("[{}]", join(items, &|_, x| format_with(x, item.data_type(), rules))?),
        (Datum::Nested(values), T::Struct(fields)) => {
            format!("{{{}}}", join(values, &|i, x| format_with(x, fields[i].data_type(), rules))?)
        }
        _ => {
            let Some((key_type, value_type)) = map_types(data_type) else {
                return internal_err!("{value:?} is not a {data_type}");
            };
            let entries = join(value.children(), &|_, entry| {
                let entry = entry.children();
                Ok(format!("{} -> {}", format_with(&entry[0], key_type, rules)?, format_with(&entry[1], value_type, rules)?))
            })?;
            format!("{{{entries}}}")
        }
    })
}

/// Like [`format_value`], but prints a decimal below one millionth in scientific notation, as Java's `toString` does.
pub(crate) fn format_java_value(value: &Datum<'_>, data_type: &DataType) -> Result<String> {
    let (Datum::Decimal(unscaled), DataType::Decimal128(_, scale)) = (value, data_type) else {
        return format_value(value, data_type);
    };
    let digits = unscaled.unsigned_abs().to_string();
    let (first, rest) = digits.split_at(1);
    let exponent = rest.len() as i32 - i32::from(*scale);
    let (sign, point) = (if *unscaled < 0 { "-" } else { "" }, if rest.is_empty() { "" } else { "." });
    if exponent < -6 { Ok(format!("{sign}{first}{point}{rest}E{exponent}")) } else { format_value(value, data_type) }
}

fn join(values: &[Datum<'_>], format: &dyn Fn(usize, &Datum<'_>) -> Result<String>) -> Result<String> {
    Ok(values.iter().enumerate().map(|(index, value)| format(index, value)).collect::<Result<Vec<_>>>()?.join(", "))
}

fn format_time(micros: i64) -> String {
    let seconds = micros / 1_000_000;
    let text = format!("{:02}:{:02}:{:02}.{:06}", seconds / 3600, seconds / 60 % 60, seconds % 60, micros % 1_000_000);
    trim_fraction(&text).to_owned()
}

fn trim_fraction(text: &str) -> &str {
    text.trim_end_matches('0').trim_end_matches('.')
}

fn format_interval(interval: IntervalMonthDayNano) -> String {
    let (months, micros) = (i64::from(interval.months), interval.nanoseconds / 1000);
    let (minutes, micros) = (micros / 60_000_000, micros % 60_000_000);
    let counts = [months / 12, months % 12, interval.days.into(), minutes / 60, minutes % 60];
    let units = counts.into_iter().zip(["years", "months", "days", "hours", "minutes"]);
    let mut parts: Vec<String> = units.filter(|(count, _)| *count != 0).map(|(count, unit)| format!("{count} {unit}")).collect();
    if micros != 0 || parts.is_empty() {
        parts.push(format!("{} seconds", trim_fraction(&Decimal128Type::format_decimal(micros.into(), 8, 6))));
    }
    parts.join(" ")
}

//! Casts with ANSI mode off, where they differ from `try_cast`: integers wrap around, and more pairs of types are allowed.

use arrow::datatypes::DataType;

use super::numbers::{fit_integer, rescale};
use super::{split_sign, trim};
use crate::values::datum::Datum;

/// Returns whether a cast between canonical types exists only with ANSI mode off.
pub fn is_legacy_cast(from: &DataType, to: &DataType) -> bool {
    use DataType as T;
    match (from, to) {
        (T::Date32 | T::Timestamp(_, Some(_)), T::Boolean) | (T::Boolean, T::Timestamp(_, Some(_))) => true,
        (T::Date32, _) => to.is_numeric(),
        (_, T::Binary) => from.is_integer(),
        _ => false,
    }
}

/// Keeps the low bits that fit the integer type `to`.
pub fn wrap_integer(value: i128, to: &DataType) -> Datum<'static> {
    Datum::Integer(match to {
        DataType::Int8 => (value as i8).into(),
        DataType::Int16 => (value as i16).into(),
        DataType::Int32 => (value as i32).into(),
        _ => value as i64,
    })
}

/// Returns `None` where the rules of `try_cast` apply.
pub(super) fn convert(value: &Datum<'_>, from: &DataType, to: &DataType) -> Option<Datum<'static>> {
    use DataType as T;
    Some(match (value, from, to) {
        (_, T::Date32, _) if !to.is_temporal() => Datum::Null,
        (Datum::Boolean(x), _, T::Timestamp(..)) => Datum::Integer(i64::from(*x)),
        (Datum::Float(seconds), _, T::Timestamp(..)) if seconds.is_finite() => Datum::Integer((seconds * 1e6) as i64),
        (Datum::Integer(x), _, T::Binary) => Datum::Binary(x.to_be_bytes()[8 - from.primitive_width()?..].to_vec().into()),
        _ if !to.is_integer() => return None,
        (Datum::String(text), ..) => return parse_with_fraction(trim(text), to),
        (Datum::Integer(x), ..) if from.is_integer() => wrap_integer((*x).into(), to),
        (Datum::Decimal(x), T::Decimal128(_, scale), _) => wrap_integer(rescale(*x, -i32::from(*scale), /* round */ false)?, to),
        // Java saturates a float to 64 or 32 bits, and only then narrows it.
        (Datum::Float(x), _, T::Int64) => Datum::Integer(*x as i64),
        (Datum::Float(x), ..) => wrap_integer((*x as i32).into(), to),
        _ => return None,
    })
}

/// Parses a number with a decimal point, and drops its fraction.
fn parse_with_fraction(text: &str, to: &DataType) -> Option<Datum<'static>> {
    let (whole, _) = text.split_once('.').filter(|(_, fraction)| fraction.bytes().all(|byte| byte.is_ascii_digit()))?;
    fit_integer(if split_sign(whole).1.is_empty() { 0 } else { whole.parse().ok()? }, to)
}

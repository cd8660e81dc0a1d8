//! Numeric casts: between integers, floats and decimals, and from strings.

use std::borrow::Cow;
use std::sync::LazyLock;

use arrow::datatypes::DataType;
use regex::Regex;

use super::split_sign;
use crate::values::datum::Datum;

/// Returns an integer as a value of the type `to`, if it fits the width of that type.
pub(crate) fn fit_integer(value: i64, to: &DataType) -> Option<Datum<'static>> {
    let unused_bits = 64_usize.checked_sub(8 * to.primitive_width()?)?;
    ((value << unused_bits) >> unused_bits == value).then_some(Datum::Integer(value))
}

fn fit_decimal(unscaled: i128, precision: u8) -> Option<Datum<'static>> {
    (unscaled.unsigned_abs() < 10_u128.pow(precision.into())).then_some(Datum::Decimal(unscaled))
}

/// Multiplies by a power of ten, and either rounds halves away from zero or truncates.
pub(super) fn rescale(value: i128, exponent: i32, round: bool) -> Option<i128> {
    let factor = 10_i128.checked_pow(exponent.unsigned_abs())?;
    if exponent >= 0 {
        return value.checked_mul(factor);
    }
    let rounds_away = round && (value % factor).abs() >= factor / 2;
    Some(value / factor + if rounds_away { value.signum() } else { 0 })
}

/// Converts a number to another numeric type or to a Boolean.
pub(super) fn convert(value: &Datum<'_>, from: &DataType, to: &DataType) -> Option<Datum<'static>> {
    let (unscaled, scale) = match (value, from) {
        (Datum::Float(x), _) => return convert_float(*x, to),
        (Datum::Integer(x), _) => (i128::from(*x), 0),
        (Datum::Decimal(x), DataType::Decimal128(_, scale)) => (*x, i32::from(*scale)),
        _ => return None,
    };
    match to {
        DataType::Boolean => Some(Datum::Boolean(unscaled != 0)),
        // Both operands are exact, so the quotient is correctly rounded.
        DataType::Float64 if unscaled.unsigned_abs() < 1 << 53 && (0..=22).contains(&scale) => {
            Some(Datum::Float(unscaled as f64 / 10_i128.pow(scale.unsigned_abs()) as f64))
        }
        DataType::Float32 | DataType::Float64 => parse_number(&format!("{unscaled}e{}", -scale), to),
        DataType::Decimal128(precision, target) => fit_decimal(rescale(unscaled, i32::from(*target) - scale, true)?, *precision),
        _ => fit_integer(rescale(unscaled, -scale, false)?.try_into().ok()?, to),
    }
}

fn convert_float(x: f64, to: &DataType) -> Option<Datum<'static>> {
    match to {
        DataType::Boolean => Some(Datum::Boolean(x != 0.0)),
        DataType::Float32 | DataType::Float64 => Some(Datum::Float(x)),
        DataType::Decimal128(..) if !x.is_finite() => Some(Datum::Null),
        // Spark rounds the printed digits, not the binary value.
        DataType::Decimal128(..) => parse_number(&format!("{x:e}"), to),
        _ if x.abs() <= i64::MAX as f64 => fit_integer(x as i64, to),
        _ => None,
    }
}

/// Parses a number of the type `to` with Java's syntax.
pub(crate) fn parse_number(text: &str, to: &DataType) -> Option<Datum<'static>> {
    match to {
        DataType::Float32 | DataType::Float64 => parse_float(text, *to == DataType::Float32).map(Datum::Float),
        DataType::Decimal128(precision, scale) => fit_decimal(parse_decimal(&to_ascii_digits(text), *scale)?, *precision),
        _ => fit_integer(text.parse().ok()?, to),
    }
}

/// Replaces the decimal digits of other scripts, which most of Java's parsers accept.
pub(crate) fn to_ascii_digits(text: &str) -> Cow<'_, str> {
    static DIGIT: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"[\p{Nd}&&\x{80}-\x{ffff}]").expect("the pattern is valid"));
    if text.is_ascii() {
        return Cow::Borrowed(text);
    }
    // Unicode lists each script's digits from zero to nine.
    let convert = |c: char| match ('\0'..=c).rev().take_while(|c| DIGIT.is_match(c.encode_utf8(&mut [0; 4]))).count() {
        0 => c,
        count => char::from(b'0' + ((count - 1) % 10) as u8),
    };
    Cow::Owned(text.chars().map(convert).collect())
}

fn parse_float(text: &str, single_precision: bool) -> Option<f64> {
    let (negative, magnitude) = split_sign(text);
    if magnitude.eq_ignore_ascii_case("nan") {
        return (magnitude == text || magnitude == "NaN").then_some(f64::NAN);
    }
    let without_suffix = text.strip_suffix(['d', 'D', 'f', 'F']);
    let text = without_suffix.filter(|rest| rest.ends_with(|c: char| c.is_ascii_digit() || c == '.')).unwrap_or(text);
    match split_sign(text).1.split_at_checked(2) {
        Some(("0x" | "0X", digits)) => parse_hexadecimal_float(digits).map(|x| if negative { -x } else { x }),
        _ if single_precision => text.parse::<f32>().ok().map(f64::from),
        _ => text.parse().ok(),
    }
}

/// Parses what follows `0x` in a float such as `0x1.8p3`.
fn parse_hexadecimal_float(text: &str) -> Option<f64> {
    let (mantissa, exponent) = text.split_once(['p', 'P']).filter(|(mantissa, _)| !mantissa.contains('+'))?;
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let mantissa = u128::from_str_radix(&format!("{whole}{fraction}"), 16).ok()? as f64;
    let exponent = (i64::from(exponent.parse::<i32>().ok()?) - 4 * fraction.len() as i64).clamp(-2000, 2000);
    let power_of_two = |exponent: i64| f64::from_bits(((exponent + 1023) as u64) << 52);
    Some(mantissa * power_of_two(exponent / 2) * power_of_two(exponent - exponent / 2))
}

/// Returns the unscaled value of a decimal string, rounded to `scale` fractional digits.
fn parse_decimal(text: &str, scale: i8) -> Option<i128> {
    let (negative, text) = split_sign(text);
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }
    // The number of digits that are still to be kept. The first one after them decides the rounding.
    let mut remaining = whole.len() as i64 + i64::from(exponent.parse::<i32>().ok()?) + i64::from(scale);
    let mut unscaled = 0_i128;
    for digit in whole.chars().chain(fraction.chars()) {
        let digit = i128::from(digit.to_digit(10)?);
        match remaining {
            1.. => unscaled = unscaled.checked_mul(10)?.checked_add(digit)?,
            0 if digit >= 5 => unscaled = unscaled.checked_add(1)?,
            _ => {}
        }
        remaining -= 1;
    }
    if remaining > 0 && unscaled != 0 {
        unscaled = rescale(unscaled, remaining.try_into().ok()?, false)?;
    }
    Some(if negative { -unscaled } else { unscaled })
}

//! Decimal rounding. Spark rounds the printed digits of a float, so `round(2.675D, 2)` is 2.68.

use arrow::datatypes::DataType;
use datafusion::common::{Result, ScalarValue, plan_err};

use super::entry::Parameter::{Any, Int, Number};
use super::entry::{ScalarEntry, strict};
use super::row::{Row, RowResult, value};
use crate::polymorphic::CallTypes;
use crate::values::cast::parse_number;
use crate::values::datum::Datum;

pub(super) static FUNCTIONS: &[ScalarEntry] = &[
    strict("round(x[, digits])", &[Number, Int], resolve_round, |r| round(r, RoundingMode::HalfUp)),
    strict("bround(x[, digits])", &[Number, Int], resolve_round, |r| round(r, RoundingMode::HalfEven))
        .described("Rounds to a number of decimal digits, with halves going to the even neighbor."),
    strict("ceil(x[, digits])", &[Any, Int], resolve_directed, |r| round(r, RoundingMode::Ceiling)).aliased(&["ceiling"]),
    strict("floor(x[, digits])", &[Any, Int], resolve_directed, |r| round(r, RoundingMode::Floor)),
];

#[derive(Clone, Copy, PartialEq)]
pub(super) enum RoundingMode {
    HalfUp,
    HalfEven,
    Ceiling,
    Floor,
}

/// The number `unscaled / 10^scale`.
#[derive(Clone, Copy)]
pub(super) struct ScaledNumber {
    pub(super) unscaled: i128,
    pub(super) scale: i64,
}

impl ScaledNumber {
    /// Reads a finite numeric argument. A float becomes the shortest decimal that identifies it.
    pub(super) fn read(r: &Row<'_>, index: usize) -> Self {
        match (&r.values[index], r.data_type(index)) {
            (Datum::Decimal(x), DataType::Decimal128(_, scale)) => Self { unscaled: *x, scale: (*scale).into() },
            (Datum::Float(x), _) => {
                let printed = format!("{x:e}");
                let (mantissa, exponent) = printed.split_once('e').expect("a finite float has an exponent");
                let fraction_digits = mantissa.split_once('.').map_or(0, |(_, fraction)| fraction.len() as i64);
                let parse = |digits: &str| digits.parse::<i64>().expect("a float has at most 17 digits");
                Self { unscaled: parse(&mantissa.replace('.', "")).into(), scale: fraction_digits - parse(exponent) }
            }
            _ => Self { unscaled: r.wide(index), scale: 0 },
        }
    }

    /// Rounds to at most `scale` fractional digits.
    pub(super) fn round(self, scale: i64, mode: RoundingMode) -> Self {
        if scale >= self.scale {
            return self;
        }
        let factor = 10_u128.saturating_pow((self.scale - scale).min(39) as u32);
        let (quotient, remainder) = (self.unscaled.unsigned_abs() / factor, self.unscaled.unsigned_abs() % factor);
        let away_from_zero = match mode {
            RoundingMode::HalfUp => remainder >= factor / 2,
            RoundingMode::HalfEven => remainder + (quotient & 1) > factor / 2,
            RoundingMode::Ceiling => remainder > 0 && self.unscaled > 0,
            RoundingMode::Floor => remainder > 0 && self.unscaled < 0,
        };
        Self { unscaled: (quotient as i128 + i128::from(away_from_zero)) * self.unscaled.signum(), scale }
    }

    /// Prints the magnitude with exactly `digits` fractional digits.
    pub(super) fn format_magnitude(self, digits: usize, mode: RoundingMode) -> String {
        let rounded = self.round(digits as i64, mode);
        let text = format!("{}{}", rounded.unscaled.unsigned_abs(), "0".repeat((digits as i64 - rounded.scale) as usize));
        let mut text = format!("{text:0>width$}", width = digits + 1);
        if digits > 0 {
            text.insert(text.len() - digits, '.');
        }
        text
    }
}

/// Returns the digits before and after the point of the decimal type to which Spark casts a type implicitly.
pub(super) fn decimal_digits(data_type: &DataType) -> Option<(i64, i64)> {
    Some(match data_type {
        DataType::Int8 => (3, 0),
        DataType::Int16 => (5, 0),
        DataType::Int32 => (10, 0),
        DataType::Int64 => (20, 0),
        DataType::Float32 => (7, 7),
        DataType::Float64 => (15, 15),
        DataType::Utf8 | DataType::Null => (20, 18),
        DataType::Decimal128(precision, scale) => (i64::from(*precision) - i64::from(*scale), i64::from(*scale)),
        _ => return None,
    })
}

pub(super) fn decimal_type(whole_digits: i64, scale: i64) -> DataType {
    DataType::Decimal128((whole_digits + scale).min(38) as u8, scale as i8)
}

fn resolve_round(call: &mut CallTypes<'_>) -> Result<DataType> {
    let DataType::Decimal128(precision, scale) = call.types[0] else { return Ok(call.types[0].clone()) };
    let digits = match call.constants.get(1).copied().flatten().map(|digits| digits.cast_to(&DataType::Int32)).transpose()? {
        Some(ScalarValue::Int32(digits)) => i64::from(digits.unwrap_or(0)),
        _ if call.types.len() == 1 => 0,
        _ => return plan_err!("the number of digits to round to must be an integer literal, because it sets the result's type"),
    };
    // Rounding up can add a digit.
    let whole_digits = (i64::from(precision) - i64::from(scale)).max(-digits) + 1;
    Ok(decimal_type(whole_digits, digits.min(scale.into()).max(0)))
}

fn resolve_directed(call: &mut CallTypes<'_>) -> Result<DataType> {
    if call.types.len() == 2 {
        let Some((whole_digits, scale)) = decimal_digits(&call.types[0]) else { return call.reject(0, "a number") };
        call.types[0] = decimal_type(whole_digits, scale);
        return resolve_round(call);
    }
    Number.coerce(call, 0)?;
    match call.types[0] {
        DataType::Decimal128(_, 0) => Ok(call.types[0].clone()),
        DataType::Decimal128(..) => resolve_round(call),
        _ => Ok(DataType::Int64),
    }
}

fn round<'a>(r: &Row<'a>, mode: RoundingMode) -> RowResult<'a> {
    match r.values[0] {
        Datum::Float(x) if r.result_type.is_integer() => {
            let rounded = if mode == RoundingMode::Floor { x.floor() } else { x.ceil() };
            if r.settings.is_legacy { value(rounded as i64) } else { r.checked(rounded as i128) }
        }
        Datum::Float(x) if !x.is_finite() => value(x),
        _ => {
            let ScaledNumber { unscaled, scale } = ScaledNumber::read(r, 0).round(r.int(1), mode);
            if r.result_type.is_floating() {
                return r.require(parse_number(&format!("{unscaled}e{}", -scale), r.result_type), "the result is out of range");
            }
            r.checked(unscaled.saturating_mul(10_i128.saturating_pow((-scale).clamp(0, 39) as u32)))
        }
    }
}

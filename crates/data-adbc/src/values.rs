//! Exact conversion of a driver's values to the types of an extract.

use std::sync::Arc;

use arrow::array::{Array as _, ArrayRef, AsArray as _, Decimal128Array, ListArray};
use arrow::datatypes::{DataType, Date32Type, TimeUnit, TimestampMicrosecondType};

use crate::error::ExtractError;

/// The largest distance of a date from 1970, about 260,000 years. PostgreSQL's `infinity` overflows to a value beyond it.
const MAX_DAYS: u32 = 95_000_000;
const MAX_MICROSECONDS: u64 = MAX_DAYS as u64 * 86_400_000_000;

/// Converts the values of a column, and fails if one of them would change.
pub fn convert(name: &str, values: &ArrayRef, target: &DataType) -> Result<ArrayRef, ExtractError> {
    let is_in_range = match (values.data_type(), target) {
        (DataType::Utf8, DataType::Decimal128(precision, scale)) => return convert_decimals(name, values, *precision, *scale),
        (DataType::Time32(TimeUnit::Second), _) => return Ok(arrow::compute::cast(values, target)?),
        (DataType::List(_), DataType::List(item)) => {
            let (_, offsets, items, nulls) = values.as_list::<i32>().clone().into_parts();
            let items = convert(name, &items, item.data_type())?;
            return Ok(Arc::new(ListArray::try_new(Arc::clone(item), offsets, items, nulls)?));
        }
        (DataType::Date32, _) => values.as_primitive::<Date32Type>().iter().flatten().all(|days| days.unsigned_abs() <= MAX_DAYS),
        (DataType::Timestamp(TimeUnit::Microsecond, _), _) => {
            values.as_primitive::<TimestampMicrosecondType>().iter().flatten().all(|time| time.unsigned_abs() <= MAX_MICROSECONDS)
        }
        _ => true,
    };
    if !is_in_range {
        return Err(ExtractError::column(name, "a date or timestamp that is `infinity` or out of range"));
    }
    // Arrays that come through the C interface are not validated, and SQLite stores any bytes as text.
    values.to_data().validate_full().map_err(|error| ExtractError::Invalid(format!("column `{name}` is invalid: {error}")))?;
    Ok(Arc::clone(values))
}

fn convert_decimals(name: &str, values: &ArrayRef, precision: u8, scale: i8) -> Result<ArrayRef, ExtractError> {
    let limit = 10_i128.pow(u32::from(precision));
    let parse = |text: &str| {
        parse_decimal(text, scale as usize).filter(|value| value.abs() < limit).ok_or_else(|| ExtractError::Column {
            name: name.to_owned(),
            problem: format!("the `numeric` value {text:.60}, which DECIMAL({precision}, {scale}) cannot hold exactly"),
            cast: "double precision",
        })
    };
    let decimals = values.as_string::<i32>().iter().map(|text| text.map(parse).transpose());
    Ok(Arc::new(decimals.collect::<Result<Decimal128Array, _>>()?.with_precision_and_scale(precision, scale)?))
}

/// Parses a number without an exponent. In contrast to Arrow's parser, it drops no digits.
fn parse_decimal(text: &str, scale: usize) -> Option<i128> {
    let (sign, digits) = text.strip_prefix('-').map_or((1, text), |digits| (-1, digits));
    let (integer, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let fraction = fraction.trim_end_matches('0');
    let padding = scale.checked_sub(fraction.len())?;

    let append = |value: i128, digit: char| value.checked_mul(10)?.checked_add(i128::from(digit.to_digit(10)?));
    integer.chars().chain(fraction.chars()).try_fold(0, append)?.checked_mul(sign * 10_i128.pow(padding as u32))
}

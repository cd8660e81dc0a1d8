//! Bit manipulation and conversion between number bases.

use arrow::datatypes::DataType;
use datafusion::common::Result;

use super::entry::Parameter::{Any, Int, Integral, Long, Text};
use super::entry::{STRING, ScalarEntry, strict};
use super::row::{Row, RowResult, value};
use crate::polymorphic::CallTypes;
use crate::values::datum::Datum;

pub(super) static FUNCTIONS: &[ScalarEntry] = &[
    strict("shiftleft(x, bits)", &[Any, Int], resolve_shift, |r| shift(r, i32::wrapping_shl, i64::wrapping_shl)),
    strict("shiftright(x, bits)", &[Any, Int], resolve_shift, |r| shift(r, i32::wrapping_shr, i64::wrapping_shr)),
    strict("shiftrightunsigned(x, bits)", &[Any, Int], resolve_shift, |r| {
        shift(r, |x, bits| (x as u32).wrapping_shr(bits) as i32, |x, bits| (x as u64).wrapping_shr(bits) as i64)
    }),
    // Spark widens every integer to 64 bits first.
    strict("bit_count(x)", &[Any], resolve_bit_count, |r| value(i64::from(r.int(0).count_ones()))),
    strict("bit_get(x, position)", &[Integral, Int], |_| Ok(DataType::Int8), bit_get).aliased(&["getbit"]),
    strict("bin(x)", &[Long], STRING, |r| value(format!("{:b}", r.int(0)))),
    strict("conv(digits, from_base, to_base)", &[Text, Int, Int], STRING, convert_base)
        .described("Converts a 64-bit number between bases from 2 to 36; a negative target base gives a signed result."),
];

fn resolve_shift(call: &mut CallTypes<'_>) -> Result<DataType> {
    if call.types[0] != DataType::Int64 {
        Int.coerce(call, 0)?;
    }
    Ok(call.types[0].clone())
}

fn shift<'a>(r: &Row<'a>, narrow: fn(i32, u32) -> i32, wide: fn(i64, u32) -> i64) -> RowResult<'a> {
    let bits = r.int(1) as u32;
    value(if *r.result_type == DataType::Int64 { wide(r.int(0), bits) } else { i64::from(narrow(r.int(0) as i32, bits)) })
}

fn resolve_bit_count(call: &mut CallTypes<'_>) -> Result<DataType> {
    if call.types[0] != DataType::Boolean {
        Integral.coerce(call, 0)?;
    }
    Ok(DataType::Int32)
}

fn bit_get<'a>(r: &Row<'a>) -> RowResult<'a> {
    let bits = 8 * r.data_type(0).primitive_width().unwrap_or(8) as i64;
    if !(0..bits).contains(&r.int(1)) {
        return r.fail(format!("the position must be between 0 and {}", bits - 1));
    }
    value((r.int(0) >> r.int(1)) & 1)
}

fn convert_base<'a>(r: &Row<'a>) -> RowResult<'a> {
    let (text, from, to) = (r.text(0).trim_matches(' '), r.int(1), r.int(2).unsigned_abs());
    if text.is_empty() || !(2..=36).contains(&from) || !(2..=36).contains(&to) {
        return Ok(Datum::Null);
    }
    // The number ends at the first character that is not a digit.
    let mut digits = text.strip_prefix('-').unwrap_or(text).chars().map_while(|c| c.to_digit(from as u32));
    let parsed = digits.try_fold(0_u64, |sum, digit| sum.checked_mul(from as u64)?.checked_add(digit.into()));
    let number = r.require(parsed.or(r.settings.is_legacy.then_some(u64::MAX)), "the number does not fit 64 bits")? as i64;
    let (mut magnitude, negative) = match (r.int(2) < 0, text.starts_with('-')) {
        (true, negative) => (number.unsigned_abs(), negative || number < 0),
        (false, true) => (if number < 0 { u64::MAX } else { -number as u64 }, false),
        (false, false) => (number as u64, false),
    };
    let mut reversed: Vec<char> = Vec::new();
    while magnitude > 0 || reversed.is_empty() {
        reversed.extend(char::from_digit((magnitude % to) as u32, 36));
        magnitude /= to;
    }
    reversed.extend(negative.then_some('-'));
    value(reversed.iter().rev().map(char::to_ascii_uppercase).collect::<String>())
}

//! Mathematical functions of both dialects. They use Sheaf's own kernels, so their results do not depend on the platform.
//!
//! An entry with an IEEE kernel also replaces DataFusion's function of its name in the default dialect.

use arrow::array::{Array, ArrayRef};
use arrow::compute::{binary, interleave, unary};
use arrow::datatypes::{DataType, i256};
use datafusion::common::Result;
use sheaf_numeric::math;

use super::entry::Parameter::{Any, Double, Int, Long, Number};
use super::entry::{BIGINT, BOOLEAN, DOUBLE, ScalarEntry, columnar, float, null_aware, strict};
use super::rounding::{decimal_digits, decimal_type};
use super::row::{Row, RowResult, value};
use crate::polymorphic::CallTypes;
use crate::values::datum::Datum;
use crate::values::lists::is_null_at;
use crate::values::sort_keys::{check_comparable, encode_sort_keys};

/// Defines a function of one double that both dialects compute with the same kernel.
macro_rules! shared {
    ($usage:literal, $kernel:path) => {
        float($usage, |x| Some($kernel(x))).ieee_unary(|x| unary(x, $kernel))
    };
}

pub(super) static FUNCTIONS: &[ScalarEntry] =
    &[
        shared!("acos(x)", math::acos),
        shared!("acosh(x)", math::acosh),
        shared!("asin(x)", math::asin),
        shared!("asinh(x)", math::asinh),
        shared!("atan(x)", math::atan),
        shared!("atanh(x)", math::atanh),
        shared!("cbrt(x)", math::cbrt),
        shared!("cos(x)", math::cos),
        shared!("cosh(x)", math::cosh),
        shared!("cot(x)", math::cot),
        float("csc(x)", |x| Some(1.0 / math::sin(x))),
        float("degrees(x)", |x| Some(x.to_degrees())),
        shared!("exp(x)", math::exp),
        shared!("expm1(x)", math::expm1),
        float("ln(x)", |x| above(0.0, x).map(math::ln)).ieee_unary(|x| unary(x, math::ln)),
        float("log10(x)", |x| above(0.0, x).map(math::log10)).ieee_unary(|x| unary(x, math::log10)),
        float("log1p(x)", |x| above(-1.0, x).map(math::log1p)).ieee_unary(|x| unary(x, math::log1p)),
        float("log2(x)", |x| above(0.0, x).map(|x| math::ln(x) / std::f64::consts::LN_2)).ieee_unary(|x| unary(x, math::log2)),
        float("radians(x)", |x| Some(x.to_radians())),
        float("rint(x)", |x| Some(x.round_ties_even())),
        float("sec(x)", |x| Some(1.0 / math::cos(x))),
        float("signum(x)", |x| Some(if x == 0.0 { x } else { x.signum() })).aliased(&["sign"]),
        shared!("sin(x)", math::sin),
        shared!("sinh(x)", math::sinh),
        float("sqrt(x)", |x| Some(x.sqrt())),
        shared!("tan(x)", math::tan),
        shared!("tanh(x)", math::tanh),
        strict("e()", &[], DOUBLE, |_| value(std::f64::consts::E)),
        strict("pi()", &[], DOUBLE, |_| value(std::f64::consts::PI)),
        strict("abs(x)", &[Any], resolve_abs, abs),
        // Adding zero turns -0.0 into 0.0.
        strict("atan2(y, x)", &[Double, Double], DOUBLE, |r| value(math::atan2(r.float(0) + 0.0, r.float(1) + 0.0)))
            .ieee_binary(|y, x| binary(y, x, math::atan2)),
        strict("factorial(n)", &[Int], BIGINT, |r| value((0..=20).contains(&r.int(0)).then(|| (1..=r.int(0)).product::<i64>()))),
        strict("hypot(x, y)", &[Double, Double], DOUBLE, |r| value(hypot(r.float(0), r.float(1))))
            .described("sqrt(x² + y²), without overflow in the squares."),
        // Without a base, Spark uses e and the default dialect 10.
        strict("log([base, ]x)", &[Double, Double], DOUBLE, logarithm)
            .ieee_unary(|x| unary(x, math::log10))
            .ieee_binary(|base, x| binary(base, x, math::log)),
        strict("pmod(a, b)", &[Any, Any], resolve_pmod, pmod)
            .described("The remainder of a / b, which is not negative if b is positive."),
        strict("power(x, y)", &[Double, Double], DOUBLE, |r| value(power(r.float(0), r.float(1))))
            .aliased(&["pow"])
            .ieee_binary(|x, y| binary(x, y, math::pow)),
        strict("width_bucket(x, start, end, buckets)", &[Double, Double, Double, Long], BIGINT, width_bucket)
            .described("The number of the equal-width bucket that holds x; 0 before the start, and buckets + 1 from the end on."),
        null_aware("isnan(x)", &[Double], BOOLEAN, |r| value(r.float(0).is_nan())),
        null_aware("nanvl(x, replacement)", &[Number, Any], resolve_nanvl, |r| {
            Ok(r.values[usize::from(r.float(0).is_nan())].clone())
        }),
        columnar("greatest(a, b, ...)", &[Any, Any], resolve_extreme, |arrays, _| {
            select_extreme(arrays, std::cmp::Ordering::Greater)
        }),
        columnar("least(a, b, ...)", &[Any, Any], resolve_extreme, |arrays, _| select_extreme(arrays, std::cmp::Ordering::Less)),
    ];

/// Restricts the argument of a logarithm to its domain. NaN passes.
fn above(bound: f64, x: f64) -> Option<f64> {
    if x <= bound { None } else { Some(x) }
}

fn logarithm<'a>(r: &Row<'a>) -> RowResult<'a> {
    let ln = |index: usize| above(0.0, r.float(index)).map(math::ln);
    value(if r.has(1) { ln(1).zip(ln(0)).map(|(x, base)| x / base) } else { ln(0) })
}

fn power(x: f64, y: f64) -> f64 {
    // Java departs from IEEE 754 here.
    if x.abs() == 1.0 && !y.is_finite() { f64::NAN } else { math::pow(x, y) }
}

fn hypot(x: f64, y: f64) -> f64 {
    // Scaling by a power of two is exact.
    const LARGE: f64 = f64::from_bits((1023 + 600) << 52);
    let scale = match x.abs().max(y.abs()) {
        largest if largest.is_infinite() => return largest,
        largest if largest > 1e150 => LARGE,
        largest if largest < 1e-150 => 1.0 / LARGE,
        _ => 1.0,
    };
    let (x, y) = (x / scale, y / scale);
    (x * x + y * y).sqrt() * scale
}

fn resolve_abs(call: &mut CallTypes<'_>) -> Result<DataType> {
    use arrow::datatypes::IntervalUnit::{DayTime, YearMonth};
    if !matches!(call.types[0], DataType::Duration(_) | DataType::Interval(DayTime | YearMonth)) {
        Number.coerce(call, 0)?;
    }
    Ok(call.types[0].clone())
}

fn abs<'a>(r: &Row<'a>) -> RowResult<'a> {
    match r.values[0] {
        Datum::Float(x) => value(x.abs()),
        Datum::Decimal(x) => r.checked(x.abs()),
        _ => r.checked(r.wide(0).abs()),
    }
}

fn resolve_nanvl(call: &mut CallTypes<'_>) -> Result<DataType> {
    let is_single = matches!(call.types[..], [DataType::Float32, DataType::Float32 | DataType::Null]);
    Number.coerce(call, 1)?;
    call.types.fill(if is_single { DataType::Float32 } else { DataType::Float64 });
    Ok(call.types[0].clone())
}

fn resolve_pmod(call: &mut CallTypes<'_>) -> Result<DataType> {
    let common = call.widen(1, &call.types[0])?;
    if call.types.contains(&DataType::Null) {
        call.types.fill(common.clone());
    }
    if let (DataType::Decimal128(..), Some(a), Some(b)) =
        (&common, decimal_digits(&call.types[0]), decimal_digits(&call.types[1]))
    {
        call.types = vec![decimal_type(a.0, a.1), decimal_type(b.0, b.1)];
        return Ok(decimal_type(a.0.min(b.0), a.1.max(b.1)));
    }
    call.types.fill(common);
    Number.coerce(call, 0)?;
    Number.coerce(call, 1)?;
    Ok(call.types[0].clone())
}

fn pmod<'a>(r: &Row<'a>) -> RowResult<'a> {
    match (&r.values[0], &r.values[1]) {
        (_, Datum::Integer(0) | Datum::Decimal(0) | Datum::Float(0.0)) => {
            r.fail_arithmetic_or_null("division by zero; write nullif(b, 0) for the divisor")
        }
        (&Datum::Float(a), &Datum::Float(b)) => {
            let remainder = a % b;
            let sum = if *r.result_type == DataType::Float32 { f64::from((remainder + b) as f32) } else { remainder + b };
            value(if remainder < 0.0 { sum % b } else { remainder })
        }
        (&Datum::Decimal(a), &Datum::Decimal(b)) => {
            let scale = |data_type: &DataType| decimal_digits(data_type).map_or(0, |digits| digits.1);
            let align = |x: i128, index: usize| {
                i256::from_i128(x) * i256::from_i128(10).wrapping_pow((scale(r.result_type) - scale(r.data_type(index))) as u32)
            };
            let (remainder, b) = (align(a, 0) % align(b, 1), align(b, 1));
            let result = if remainder.is_negative() { (remainder + b) % b } else { remainder };
            r.checked(result.to_i128().unwrap_or(i128::MAX))
        }
        _ => {
            let (remainder, b) = (r.int(0).wrapping_rem(r.int(1)), r.int(1));
            // Spark lets this sum overflow, even in ANSI mode.
            let sum =
                if *r.result_type == DataType::Int64 { remainder.wrapping_add(b) } else { i64::from((remainder + b) as i32) };
            value(if remainder < 0 { sum.wrapping_rem(b) } else { remainder })
        }
    }
}

fn width_bucket<'a>(r: &Row<'a>) -> RowResult<'a> {
    let (x, start, end, buckets) = (r.float(0), r.float(1), r.float(2), r.int(3));
    if !(1..i64::MAX).contains(&buckets) || x.is_nan() || start == end || !start.is_finite() || !end.is_finite() {
        return Ok(Datum::Null);
    }
    let (x, start, end) = if start < end { (x, start, end) } else { (-x, -start, -end) };
    let preceding: i64 = match x {
        _ if x < start => -1,
        _ if x >= end => buckets,
        _ => (buckets as f64 * (x - start) / (end - start)) as i64,
    };
    r.checked(i128::from(preceding) + 1)
}

fn resolve_extreme(call: &mut CallTypes<'_>) -> Result<DataType> {
    let common = call.unify(0, 1)?;
    check_comparable(&common)?;
    Ok(common)
}

/// Selects in each row the first of the greatest or least values that are not null.
fn select_extreme(arrays: &[ArrayRef], wanted: std::cmp::Ordering) -> Result<ArrayRef> {
    let keys = arrays.iter().map(encode_sort_keys).collect::<Result<Vec<_>>>()?;
    let select = |row: usize| {
        let candidates = (0..arrays.len()).filter(|index| !is_null_at(&arrays[*index], row));
        let best =
            candidates.reduce(|best, next| if keys[next].row(row).cmp(&keys[best].row(row)) == wanted { next } else { best });
        (best.unwrap_or(0), row)
    };
    let sources: Vec<&dyn Array> = arrays.iter().map(|array| array.as_ref()).collect();
    Ok(interleave(&sources, &(0..arrays[0].len()).map(select).collect::<Vec<_>>())?)
}

//! Spark's arithmetic on numbers, dates, timestamps and intervals.
//!
//! Overflow and division by zero are errors, or null in the `try_` functions. Everything but floats is computed exactly on
//! integers: a decimal by its unscaled value, a year-month interval in months, and other times in microseconds.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Decimal128Array, Float64Array};
use arrow::buffer::NullBuffer;
use arrow::compute::cast;
use arrow::datatypes::{
    DataType, Decimal128Type, Float64Type, Int64Type, IntervalDayTime, IntervalDayTimeType, IntervalMonthDayNanoType,
    IntervalUnit, IntervalYearMonthType, i256,
};
use chrono::{DateTime, Months};
use datafusion::common::utils::take_function_args;
use datafusion::common::{Result, plan_datafusion_err};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use sheaf_errors::ErrorCode;

use crate::values::datum::MICROS_PER_DAY;
use crate::values::intervals::{DAYS, DURATION, MONTHS, is_interval};
use crate::values::types::{canonical_type, timestamp_type, to_canonical, type_name};

const DAY: i128 = MICROS_PER_DAY as i128;

/// An arithmetic operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ArithmeticOperation {
    /// `+`
    Add,
    /// `-`
    Subtract,
    /// `*`
    Multiply,
    /// `/`
    Divide,
    /// `%`
    Mod,
    /// Integral division.
    Div,
    /// The division of a decimal sum by a count, which has four more digits after the point than the sum.
    Mean,
}

impl ArithmeticOperation {
    /// Returns the name of the function that computes the operation.
    pub fn function_name(self, is_try: bool) -> String {
        format!("spark_op_{}{self:?}", if is_try { "try_" } else { "" }).to_lowercase()
    }

    fn divides(self) -> bool {
        !matches!(self, Self::Add | Self::Subtract | Self::Multiply)
    }

    /// Returns the type of the result, or `None` if the operation is not defined for these canonical types.
    pub fn result_type(self, left: &DataType, right: &DataType) -> Option<DataType> {
        use DataType as T;
        let is_day_time = |data_type: &DataType| *data_type == DAYS || *data_type == DURATION;
        let are_alike_intervals = (is_day_time(left) && is_day_time(right)) || (*left == MONTHS && *right == MONTHS);
        Some(match (self, left, right) {
            (Self::Div, T::Decimal128(..), T::Decimal128(..)) | (Self::Div, T::Int64, T::Int64) => T::Int64,
            (Self::Div, _, _) => are_alike_intervals.then_some(T::Int64)?,
            (_, T::Decimal128(p1, s1), T::Decimal128(p2, s2)) => {
                self.decimal_type([i32::from(*p1), i32::from(*s1), i32::from(*p2), i32::from(*s2)])?
            }
            _ if left.is_numeric() && left == right => left.clone(),
            (Self::Subtract, T::Date32, T::Date32) => DAYS,
            (Self::Subtract, T::Date32 | T::Timestamp(..), T::Date32 | T::Timestamp(..)) => DURATION,
            (Self::Add | Self::Subtract, T::Date32, T::Duration(_)) => timestamp_type(),
            (Self::Add | Self::Subtract, T::Date32 | T::Timestamp(..), _) if is_interval(right) => left.clone(),
            (Self::Add | Self::Subtract, _, _) if are_alike_intervals => {
                if left == right {
                    left.clone()
                } else {
                    DURATION
                }
            }
            (Self::Multiply | Self::Divide, _, _) if right.is_numeric() && is_day_time(left) => DURATION,
            (Self::Multiply | Self::Divide, _, _) if right.is_numeric() && *left == MONTHS => MONTHS,
            _ => return None,
        })
    }

    /// Returns the result type for the precision and scale of two decimals.
    fn decimal_type(self, [p1, s1, p2, s2]: [i32; 4]) -> Option<DataType> {
        let (whole_digits, scale) = match self {
            Self::Add | Self::Subtract => ((p1 - s1).max(p2 - s2) + 1, s1.max(s2)),
            Self::Multiply => (p1 - s1 + p2 - s2 + 1, s1 + s2),
            Self::Divide | Self::Div => (p1 - s1 + s2, (s1 + p2 + 1).max(6)),
            Self::Mod => ((p1 - s1).min(p2 - s2), s1.max(s2)),
            Self::Mean => ((34 - s1).max(0), s1 + 4),
        };
        // Beyond 38 digits, the fraction is shortened, but not below six digits.
        let kept_scale = scale.min((38 - whole_digits).max(6));
        Some(DataType::Decimal128(u8::try_from((whole_digits + scale).min(38)).ok()?, i8::try_from(kept_scale).ok()?))
    }
}

pub(super) fn functions() -> Vec<ScalarUDF> {
    use ArithmeticOperation::{Add, Div, Divide, Mean, Mod, Multiply, Subtract};
    let function = |operation: ArithmeticOperation, is_try: bool| {
        let signature = Signature::any(2, Volatility::Immutable);
        ScalarUDF::from(ArithmeticFunc { name: operation.function_name(is_try), operation, is_try, signature })
    };
    let strict = [Add, Subtract, Multiply, Divide, Mod, Div, Mean].map(|operation| function(operation, false));
    strict.into_iter().chain([Add, Subtract, Multiply, Divide, Mod, Div].map(|operation| function(operation, true))).collect()
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct ArithmeticFunc {
    name: String,
    operation: ArithmeticOperation,
    is_try: bool,
    signature: Signature,
}

impl ScalarUDFImpl for ArithmeticFunc {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        let [left, right] = take_function_args(&self.name, args)?;
        let result = self.operation.result_type(&canonical_type(left), &canonical_type(right));
        result
            .ok_or_else(|| plan_datafusion_err!("{} is not defined for {} and {}", self.name, type_name(left), type_name(right)))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let [left, right] = take_function_args(&self.name, &args.args)?;
        let (left, right) = (to_canonical(&left.to_array(args.number_rows)?)?, to_canonical(&right.to_array(args.number_rows)?)?);
        let target = args.return_field.data_type();
        let result =
            if target.is_floating() { self.compute_floats(&left, &right) } else { self.compute_exactly(&left, &right, target) };
        Ok(ColumnarValue::Array(result?))
    }
}

impl ArithmeticFunc {
    /// Returns the null mask of the result. A row without a result is an error, except in a `try_` function.
    fn check_rows(&self, inputs: [&ArrayRef; 2], has_result: Vec<bool>, target: &DataType) -> Result<Option<NullBuffer>> {
        let input_nulls = NullBuffer::union(inputs[0].nulls(), inputs[1].nulls());
        let is_failure = |row: &usize| !has_result[*row] && input_nulls.as_ref().is_none_or(|nulls| nulls.is_valid(*row));
        let Some(row) = (0..has_result.len()).find(is_failure) else { return Ok(input_nulls) };
        if self.is_try {
            return Ok(NullBuffer::union(input_nulls.as_ref(), Some(&NullBuffer::from(has_result))));
        }
        let divisor = inputs[1].slice(row, 1);
        if self.operation.divides() {
            let is_zero = if divisor.data_type().is_floating() {
                read_floats(&divisor)?.value(0) == 0.0
            } else {
                read_exact(&divisor)?[0] == 0
            };
            if is_zero {
                return Err(ErrorCode::ArithmeticError.to_error("division by zero; try_divide and try_mod return null instead"));
            }
        }
        Err(ErrorCode::ArithmeticError.to_error(format!(
            "arithmetic overflow: a result does not fit the type {}; cast the operands to a wider type",
            type_name(target)
        )))
    }

    /// Computes in double precision. Rounding that result to a FLOAT gives the correctly rounded FLOAT result.
    fn compute_floats(&self, left: &ArrayRef, right: &ArrayRef) -> Result<ArrayRef> {
        let (a, b) = (read_floats(left)?, read_floats(right)?);
        let has_result = b.values().iter().map(|y| !self.operation.divides() || *y != 0.0).collect();
        let nulls = self.check_rows([left, right], has_result, left.data_type())?;
        let values = a.values().iter().zip(b.values().iter()).map(|(x, y)| apply_to_floats(self.operation, *x, *y));
        Ok(cast(&Float64Array::new(values.collect(), nulls), left.data_type())?)
    }

    fn compute_exactly(&self, left: &ArrayRef, right: &ArrayRef, target: &DataType) -> Result<ArrayRef> {
        let (operation, a) = (self.operation, read_exact(left)?.into_iter());
        let sign = if operation == ArithmeticOperation::Subtract { -1 } else { 1 };
        let results: Vec<Option<i128>> = match right.data_type() {
            DataType::Float32 | DataType::Float64 => {
                let scale = |(x, y): (i128, &f64)| {
                    Some(apply_to_floats(operation, x as f64, *y).round()).filter(|z| z.is_finite()).map(|z| z as i128)
                };
                a.zip(read_floats(right)?.values().iter()).map(scale).collect()
            }
            DataType::Interval(IntervalUnit::MonthDayNano) => {
                let pairs = a.zip(right.as_primitive::<IntervalMonthDayNanoType>().values().iter());
                pairs
                    .map(|(x, y)| {
                        Some(
                            add_months(x, sign * i128::from(y.months))?
                                + sign * (i128::from(y.days) * DAY + i128::from(y.nanoseconds / 1000)),
                        )
                    })
                    .collect()
            }
            DataType::Interval(IntervalUnit::YearMonth) if *left.data_type() != MONTHS => {
                a.zip(read_exact(right)?).map(|(x, months)| add_months(x, sign * months)).collect()
            }
            _ => {
                let kernel = ScaledKernel::new(operation, [left.data_type(), right.data_type(), target].map(scale_of));
                a.zip(read_exact(right)?).map(|(x, y)| kernel.as_ref()?.apply(x, y)).collect()
            }
        };
        let (min, max) = value_range(target);
        let is_date = *target == DataType::Date32;
        let fits = |value: i128| (min..=max).contains(&value) && (!is_date || value % DAY == 0);
        let nulls = self.check_rows([left, right], results.iter().map(|result| result.is_some_and(fits)).collect(), target)?;
        write_exact(Decimal128Array::new(results.into_iter().map(Option::unwrap_or_default).collect(), nulls), target)
    }
}

pub(super) fn apply_to_floats(operation: ArithmeticOperation, x: f64, y: f64) -> f64 {
    let result = match operation {
        ArithmeticOperation::Add => x + y,
        ArithmeticOperation::Subtract => x - y,
        ArithmeticOperation::Multiply => x * y,
        ArithmeticOperation::Mod => x % y,
        ArithmeticOperation::Divide | ArithmeticOperation::Div | ArithmeticOperation::Mean => x / y,
    };
    // The sign of a computed NaN depends on the processor.
    if result.is_nan() { f64::NAN } else { result }
}

/// An operation on unscaled values.
struct ScaledKernel {
    operation: ArithmeticOperation,
    /// The powers of ten that multiply the two operands, and the one that divides the result.
    factors: [i256; 3],
}

impl ScaledKernel {
    /// Takes the scales of the operands and of the result.
    fn new(operation: ArithmeticOperation, [left, right, result]: [i32; 3]) -> Option<Self> {
        let common = left.max(right);
        let exponents = match operation {
            ArithmeticOperation::Multiply => [0, 0, left + right - result],
            ArithmeticOperation::Add | ArithmeticOperation::Subtract | ArithmeticOperation::Mod => {
                [common - left, common - right, common - result]
            }
            ArithmeticOperation::Divide | ArithmeticOperation::Div | ArithmeticOperation::Mean => {
                [(result + right - left).max(0), (left - right - result).max(0), 0]
            }
        };
        let [a, b, c] = exponents.map(|exponent| i256::from_i128(10).checked_pow(u32::try_from(exponent).ok()?));
        Some(Self { operation, factors: [a?, b?, c?] })
    }

    /// An intermediate value overflows 256 bits only if the result would exceed 38 digits.
    fn apply(&self, x: i128, y: i128) -> Option<i128> {
        let scale = |value: i128, factor: i256| {
            if factor == i256::ONE { Some(i256::from_i128(value)) } else { i256::from_i128(value).checked_mul(factor) }
        };
        let (x, y) = (scale(x, self.factors[0])?, scale(y, self.factors[1])?);
        let exact = match self.operation {
            ArithmeticOperation::Add => x.checked_add(y),
            ArithmeticOperation::Subtract => x.checked_sub(y),
            ArithmeticOperation::Multiply => x.checked_mul(y),
            ArithmeticOperation::Mod => x.checked_rem(y),
            ArithmeticOperation::Div => x.checked_div(y),
            ArithmeticOperation::Divide | ArithmeticOperation::Mean => divide_half_up(x, y),
        };
        divide_half_up(exact?, self.factors[2])?.to_i128()
    }
}

/// Divides, and rounds ties away from zero.
fn divide_half_up(x: i256, y: i256) -> Option<i256> {
    if y == i256::ONE {
        return Some(x);
    }
    let magnitude = x.checked_abs()?.checked_add(y.checked_abs()? >> 1_u8)?.checked_div(y.checked_abs()?)?;
    if x.is_negative() == y.is_negative() { Some(magnitude) } else { magnitude.checked_neg() }
}

/// Adds months to a time. A day that the new month lacks becomes its last day.
fn add_months(micros: i128, months: i128) -> Option<i128> {
    let time = DateTime::from_timestamp_micros(i64::try_from(micros).ok()?)?;
    let count = Months::new(u32::try_from(months.unsigned_abs()).ok()?);
    let shifted = if months < 0 { time.checked_sub_months(count) } else { time.checked_add_months(count) };
    Some(shifted?.timestamp_micros().into())
}

fn scale_of(data_type: &DataType) -> i32 {
    if let DataType::Decimal128(_, scale) = data_type { i32::from(*scale) } else { 0 }
}

/// Returns the smallest and the largest value of a type, in the unit of [`read_exact`].
fn value_range(data_type: &DataType) -> (i128, i128) {
    match data_type {
        DataType::Decimal128(precision, _) => (1 - 10_i128.pow(u32::from(*precision)), 10_i128.pow(u32::from(*precision)) - 1),
        DataType::Int8 => (i8::MIN.into(), i8::MAX.into()),
        DataType::Int16 => (i16::MIN.into(), i16::MAX.into()),
        DataType::Int32 | DataType::Interval(IntervalUnit::YearMonth) => (i32::MIN.into(), i32::MAX.into()),
        _ => (i64::MIN.into(), i64::MAX.into()),
    }
}

fn read_floats(array: &ArrayRef) -> Result<Float64Array> {
    Ok(cast(array, &DataType::Float64)?.as_primitive::<Float64Type>().clone())
}

/// Returns each value as an integer. The values of null rows are arbitrary.
fn read_exact(array: &ArrayRef) -> Result<Vec<i128>> {
    Ok(match array.data_type() {
        DataType::Decimal128(..) => array.as_primitive::<Decimal128Type>().values().to_vec(),
        DataType::Interval(IntervalUnit::YearMonth) => {
            array.as_primitive::<IntervalYearMonthType>().values().iter().map(|x| i128::from(*x)).collect()
        }
        DataType::Interval(IntervalUnit::DayTime) => array
            .as_primitive::<IntervalDayTimeType>()
            .values()
            .iter()
            .map(|x| i128::from(x.days) * DAY + i128::from(x.milliseconds) * 1000)
            .collect(),
        other => {
            let unit = if *other == DataType::Date32 { DAY } else { 1 };
            cast(array, &DataType::Int64)?.as_primitive::<Int64Type>().values().iter().map(|x| i128::from(*x) * unit).collect()
        }
    })
}

/// Reverses [`read_exact`] for values that are in the range of `target`.
fn write_exact(values: Decimal128Array, target: &DataType) -> Result<ArrayRef> {
    match target {
        DataType::Decimal128(..) => Ok(Arc::new(values.with_data_type(target.clone()))),
        DataType::Interval(IntervalUnit::YearMonth) => Ok(Arc::new(values.unary::<_, IntervalYearMonthType>(|x| x as i32))),
        DataType::Interval(_) => {
            Ok(Arc::new(values.unary::<_, IntervalDayTimeType>(|x| IntervalDayTime::new((x / DAY) as i32, 0))))
        }
        DataType::Date32 => Ok(cast(&values.unary::<_, Int64Type>(|x| (x / DAY) as i64), target)?),
        _ => Ok(cast(&values.unary::<_, Int64Type>(|x| x as i64), target)?),
    }
}

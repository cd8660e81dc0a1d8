//! `interval_length(i)`: the length of an interval in nanoseconds, assuming 30-day months and 24-hour days.
//!
//! The SQL rewrite rules apply it to intervals that are compared. Arrow compares months, then days, then nanoseconds,
//! and would consider 30 hours shorter than one day.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, Decimal128Array};
use arrow::datatypes::{DataType, Int64Type, IntervalMonthDayNanoType, IntervalUnit, TimeUnit};
use datafusion::common::{Result, ScalarValue, exec_err, plan_err};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use sheaf_data_formats::columns::batches::cast_strict;

const DAY_NS: i128 = 86_400_000_000_000;
const MONTH_DAYS: i128 = 30;
/// The result type, which is wide enough for any interval.
const LENGTH_TYPE: DataType = DataType::Decimal128(38, 0);

/// The `interval_length` scalar function.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct IntervalLength;

/// Returns the shared `interval_length` UDF.
pub fn interval_length() -> Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| Arc::new(ScalarUDF::from(IntervalLength)));
    Arc::clone(&FUNCTION)
}

impl ScalarUDFImpl for IntervalLength {
    fn name(&self) -> &str {
        "interval_length"
    }

    fn signature(&self) -> &Signature {
        static ONE: LazyLock<Signature> = LazyLock::new(|| Signature::any(1, Volatility::Immutable));
        &ONE
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        match args {
            [DataType::Interval(_) | DataType::Duration(_) | DataType::Null] => Ok(LENGTH_TYPE),
            _ => plan_err!("interval_length expects an interval or a duration"),
        }
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        match args.args.as_slice() {
            [ColumnarValue::Scalar(value)] => {
                let lengths = lengths_in_nanos(&value.to_array()?)?;
                Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&lengths, 0)?))
            }
            [ColumnarValue::Array(values)] => Ok(ColumnarValue::Array(lengths_in_nanos(values)?)),
            _ => exec_err!("interval_length takes one argument"),
        }
    }
}

fn lengths_in_nanos(values: &ArrayRef) -> Result<ArrayRef> {
    let lengths: Decimal128Array = match values.data_type() {
        DataType::Null => Decimal128Array::new_null(values.len()),
        DataType::Duration(unit) => {
            let nanos_per_unit = match unit {
                TimeUnit::Second => 1_000_000_000,
                TimeUnit::Millisecond => 1_000_000,
                TimeUnit::Microsecond => 1_000,
                TimeUnit::Nanosecond => 1,
            };
            cast_strict(values, &DataType::Int64)?.as_primitive::<Int64Type>().unary(|n| i128::from(n) * nanos_per_unit)
        }
        DataType::Interval(_) => cast_strict(values, &DataType::Interval(IntervalUnit::MonthDayNano))?
            .as_primitive::<IntervalMonthDayNanoType>()
            .unary(|i| (i128::from(i.months) * MONTH_DAYS + i128::from(i.days)) * DAY_NS + i128::from(i.nanoseconds)),
        other => return exec_err!("{other} is not an interval type"),
    };
    Ok(Arc::new(lengths.with_data_type(LENGTH_TYPE)))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use arrow::array::{DurationSecondArray, IntervalMonthDayNanoArray, IntervalYearMonthArray};
    use arrow::datatypes::{Decimal128Type, IntervalMonthDayNano};

    use super::*;

    fn lengths_of(values: ArrayRef) -> Vec<Option<i128>> {
        lengths_in_nanos(&values).unwrap().as_primitive::<Decimal128Type>().iter().collect()
    }

    #[test]
    fn lengths_add_up_and_do_not_overflow() {
        let day = 86_400_000_000_000;
        let max_interval = IntervalMonthDayNano::new(i32::MAX, i32::MAX, i64::MAX);
        let intervals = [Some(IntervalMonthDayNano::new(1, -2, 5)), None, Some(max_interval)];
        let max_length = (i128::from(i32::MAX) * 31) * day + i128::from(i64::MAX);
        assert_eq!(
            lengths_of(Arc::new(IntervalMonthDayNanoArray::from_iter(intervals))),
            [Some(28 * day + 5), None, Some(max_length)]
        );
        assert_eq!(lengths_of(Arc::new(IntervalYearMonthArray::from(vec![12]))), [Some(360 * day)]);
        assert_eq!(lengths_of(Arc::new(DurationSecondArray::from(vec![i64::MAX]))), [Some(i128::from(i64::MAX) * 1_000_000_000)]);
    }
}

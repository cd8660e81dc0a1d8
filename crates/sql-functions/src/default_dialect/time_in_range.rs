//! `time_in_range(t)`: a saturating cast of a date or timestamp to nanoseconds.
//!
//! Values outside the nanosecond range (1677 to 2262) are clamped to its ends. The SQL rewrite rules apply this
//! function to values that are compared with nanosecond timestamps, so that a date such as 9999-12-31 compares as later
//! instead of overflowing.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef};
use arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::{Result, ScalarValue, exec_err, plan_err};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};
use sheaf_data_formats::columns::batches::saturating_to_nanos;

/// The `time_in_range` scalar function.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct TimeInRange;

/// Returns the shared `time_in_range` UDF.
pub fn time_in_range() -> Arc<ScalarUDF> {
    static FUNCTION: LazyLock<Arc<ScalarUDF>> = LazyLock::new(|| Arc::new(ScalarUDF::from(TimeInRange)));
    Arc::clone(&FUNCTION)
}

impl ScalarUDFImpl for TimeInRange {
    fn name(&self) -> &str {
        "time_in_range"
    }

    fn signature(&self) -> &Signature {
        static ONE: LazyLock<Signature> = LazyLock::new(|| Signature::any(1, Volatility::Immutable));
        &ONE
    }

    fn return_type(&self, args: &[DataType]) -> Result<DataType> {
        match args {
            [DataType::Date32] => Ok(DataType::Timestamp(TimeUnit::Nanosecond, None)),
            [DataType::Timestamp(_, zone)] => Ok(DataType::Timestamp(TimeUnit::Nanosecond, zone.clone())),
            _ => plan_err!("time_in_range expects a date or a timestamp"),
        }
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let convert = |values: &ArrayRef| match saturating_to_nanos(values) {
            Some(times) => Ok(times),
            None => exec_err!("{} is not a date or timestamp type", values.data_type()),
        };
        match args.args.as_slice() {
            [ColumnarValue::Scalar(value)] => {
                Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&convert(&value.to_array()?)?, 0)?))
            }
            [ColumnarValue::Array(values)] => Ok(ColumnarValue::Array(convert(values)?)),
            _ => exec_err!("time_in_range takes one argument"),
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use arrow::array::AsArray;
    use arrow::array::{Date32Array, TimestampMicrosecondArray};
    use arrow::datatypes::TimestampNanosecondType;
    use sheaf_data_formats::columns::batches::DAY_NS;

    use super::*;

    #[test]
    fn out_of_range_values_saturate() {
        let to_nanos =
            |values: ArrayRef| saturating_to_nanos(&values).unwrap().as_primitive::<TimestampNanosecondType>().values().to_vec();
        assert_eq!(to_nanos(Arc::new(Date32Array::from(vec![1, 2_932_896, -700_000]))), [DAY_NS, i64::MAX, i64::MIN]);
        let times = TimestampMicrosecondArray::from(vec![-5, 253_402_214_400_000_000]).with_timezone("UTC");
        assert_eq!(to_nanos(Arc::new(times)), [-5000, i64::MAX]);
    }
}

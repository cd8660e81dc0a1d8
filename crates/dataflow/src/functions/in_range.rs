//! `time_in_range(t)`: a date or time as nanoseconds since 1970, the earliest or latest of them for one beyond (1677 and 2262). The
//! rules of SQL put it around what is compared with nanoseconds: a contract that ends in 9999 ends later than any of them.

use std::sync::{Arc, LazyLock};

use arrow::array::{Array, ArrayRef, AsArray, PrimitiveArray, TimestampNanosecondArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Date32Type, Int64Type, TimeUnit};
use datafusion::common::{Result, ScalarValue, exec_err, plan_err};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature, Volatility};

const DAY_NS: i64 = 86_400_000_000_000;

/// The function.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct TimeInRange;

/// The function, to be called.
pub(crate) fn time_in_range() -> Arc<ScalarUDF> {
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
            _ => plan_err!("time_in_range takes a date or a time"),
        }
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let found = |values: &ArrayRef| match in_range(values) {
            Some(times) => Ok(times),
            None => exec_err!("{} is no date or time", values.data_type()),
        };
        match args.args.as_slice() {
            [ColumnarValue::Scalar(value)] => {
                Ok(ColumnarValue::Scalar(ScalarValue::try_from_array(&found(&value.to_array()?)?, 0)?))
            }
            [ColumnarValue::Array(values)] => Ok(ColumnarValue::Array(found(values)?)),
            _ => exec_err!("time_in_range takes one argument"),
        }
    }
}

/// Dates or times as nanoseconds, the first or last of them for those beyond; `None` for other values.
pub(crate) fn in_range(values: &ArrayRef) -> Option<ArrayRef> {
    let (times, zone): (TimestampNanosecondArray, _) = match values.data_type() {
        DataType::Date32 => (values.as_primitive::<Date32Type>().unary(|days| i64::from(days).saturating_mul(DAY_NS)), None),
        DataType::Timestamp(TimeUnit::Nanosecond, _) => return Some(Arc::clone(values)),
        DataType::Timestamp(unit, zone) => {
            let factor = match unit {
                TimeUnit::Second => 1_000_000_000,
                TimeUnit::Millisecond => 1_000_000,
                TimeUnit::Microsecond | TimeUnit::Nanosecond => 1_000,
            };
            // A time is a whole number to Arrow: this only takes the type away.
            let numbers: PrimitiveArray<Int64Type> = cast(values, &DataType::Int64).ok()?.as_primitive().clone();
            (numbers.unary(|time| time.saturating_mul(factor)), zone.clone())
        }
        _ => return None,
    };
    Some(Arc::new(times.with_timezone_opt(zone)))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use arrow::array::{Date32Array, TimestampMicrosecondArray};
    use arrow::datatypes::TimestampNanosecondType;

    use super::*;

    #[test]
    fn what_lies_beyond_is_the_last_time() {
        let of = |values: ArrayRef| in_range(&values).unwrap().as_primitive::<TimestampNanosecondType>().values().to_vec();
        assert_eq!(of(Arc::new(Date32Array::from(vec![1, 2_932_896, -700_000]))), [DAY_NS, i64::MAX, i64::MIN]);
        let times = TimestampMicrosecondArray::from(vec![-5, 253_402_214_400_000_000]).with_timezone("UTC");
        assert_eq!(of(Arc::new(times)), [-5000, i64::MAX]);
    }
}

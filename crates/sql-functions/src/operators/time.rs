//! Interval constructors, and the tumbling and sliding time windows of `window(time, duration, slide, start)`.

use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, ListArray, StructArray, TimestampMicrosecondArray};
use arrow::buffer::OffsetBuffer;
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Fields, Int32Type, IntervalDayTime, IntervalDayTimeType, TimestampMicrosecondType};
use datafusion::common::{Result, ScalarValue, exec_datafusion_err, exec_err};
use datafusion::logical_expr::{ColumnarValue, ScalarUDF, Volatility, create_udf};

use crate::values::intervals::{DAYS, DURATION, MONTHS};
use crate::values::types::{list_of, timestamp_type};

/// The maximum number of sliding windows that may contain one row.
const MAX_OVERLAP: i64 = 1_000;

type Kernel = fn(&ArrayRef, &[ColumnarValue]) -> Result<ArrayRef>;

pub(super) fn functions() -> Vec<ScalarUDF> {
    let function = |name: &str, parameters: Vec<DataType>, result: DataType, kernel: Kernel| {
        let invoke = move |args: &[ColumnarValue]| -> Result<ColumnarValue> {
            match &args[0] {
                ColumnarValue::Array(array) => kernel(array, &args[1..]).map(ColumnarValue::Array),
                ColumnarValue::Scalar(value) => {
                    ScalarValue::try_from_array(&kernel(&value.to_array()?, &args[1..])?, 0).map(ColumnarValue::Scalar)
                }
            }
        };
        create_udf(name, parameters, result, Volatility::Immutable, Arc::new(invoke))
    };
    let window_parameters = vec![timestamp_type(), DataType::Int64, DataType::Int64, DataType::Int64];
    vec![
        function("spark_op_months", vec![DataType::Int32], MONTHS, |months, _| Ok(cast(months, &MONTHS)?)),
        function("spark_op_days", vec![DataType::Int32], DAYS, to_day_intervals),
        function("spark_op_microseconds", vec![DataType::Int64], DURATION, |micros, _| Ok(cast(micros, &DURATION)?)),
        function("spark_op_time_windows", window_parameters, list_of(DataType::Struct(window_fields())), find_windows),
    ]
}

fn to_day_intervals(days: &ArrayRef, _: &[ColumnarValue]) -> Result<ArrayRef> {
    Ok(Arc::new(days.as_primitive::<Int32Type>().unary::<_, IntervalDayTimeType>(|days| IntervalDayTime::new(days, 0))))
}

fn window_fields() -> Fields {
    ["start", "end"].into_iter().map(|name| Field::new(name, timestamp_type(), true)).collect()
}

/// Returns the windows that contain each time. The options are the duration, the slide and the start, in microseconds.
fn find_windows(times: &ArrayRef, options: &[ColumnarValue]) -> Result<ArrayRef> {
    let constant = |index: usize| match options.get(index) {
        Some(ColumnarValue::Scalar(ScalarValue::Int64(Some(micros)))) => Ok(i128::from(*micros)),
        _ => Err(exec_datafusion_err!("the durations of a time window must be constants")),
    };
    let (duration, slide, origin) = (constant(0)?, constant(1)?, constant(2)?);
    if slide <= origin.abs() || slide > duration || duration > slide * i128::from(MAX_OVERLAP) {
        return exec_err!(
            "the duration of a time window must be 1 to {MAX_OVERLAP} times its slide, and its start must be less than the slide"
        );
    }
    let narrow =
        |micros: i128| i64::try_from(micros).map_err(|_| exec_datafusion_err!("a time window exceeds the range of timestamps"));
    let (mut starts, mut ends, mut counts) = (Vec::new(), Vec::new(), Vec::new());
    for time in times.as_primitive::<TimestampMicrosecondType>() {
        let count_before = starts.len();
        if let Some(time) = time.map(i128::from) {
            let mut start = time - (time - origin).rem_euclid(slide);
            while start + duration > time {
                starts.push(narrow(start)?);
                ends.push(narrow(start + duration)?);
                start -= slide;
            }
        }
        counts.push(starts.len() - count_before);
    }
    let bounds = [starts, ends]
        .map(|micros| Arc::new(TimestampMicrosecondArray::from(micros).with_data_type(timestamp_type())) as ArrayRef);
    let windows = StructArray::try_new(window_fields(), bounds.to_vec(), None)?;
    let item = Arc::new(Field::new_list_field(DataType::Struct(window_fields()), true));
    Ok(Arc::new(ListArray::try_new(item, OffsetBuffer::from_lengths(counts), Arc::new(windows), None)?))
}

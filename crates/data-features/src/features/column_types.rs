//! Type conversions for feature columns.
//!
//! Columns are cast to the type recorded in training before any step reads them, so that scoring sees the same values
//! as training.

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray};
use arrow::datatypes::{
    Date32Type, Decimal128Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type, TimestampNanosecondType,
    UInt8Type, UInt16Type, UInt32Type, UInt64Type,
};
use sheaf_data_formats::convert::{convert, default_parse_options};
pub(crate) use sheaf_table_spec::feature_type::{FeatureType, type_name};

use crate::features::FitError;

/// Converts a column to the type that was recorded in training. Timestamps outside the nanosecond range saturate. Steps
/// that need exact times reject those with [`check_timestamp_range`].
pub(crate) fn cast_to(column: &str, array: &ArrayRef, to: FeatureType) -> Result<ArrayRef, FitError> {
    convert(column, array, &to.to_arrow(), &default_parse_options()).map_err(|error| FitError::Data(error.to_string()))
}

/// Returns an error if a timestamp column contains saturated (out-of-range) values.
pub(crate) fn check_timestamp_range(column: &str, array: &ArrayRef, ty: FeatureType) -> Result<(), FitError> {
    let saturated_values = [i64::MIN, i64::MAX];
    if ty == FeatureType::Timestamp
        && array.as_primitive::<TimestampNanosecondType>().iter().flatten().any(|time| saturated_values.contains(&time))
    {
        let remedy = "set them to NULL in `prepare`, or leave the column out of `features`";
        return Err(FitError::Data(format!(
            "column `{column}` has timestamps before 1678 or after 2261, which feature steps do not support; {remedy}"
        )));
    }
    Ok(())
}

/// Converts a numeric, boolean, date (days) or timestamp (nanoseconds) column to `f64`. Nulls become NaN.
pub(crate) fn to_f64(array: &ArrayRef, ty: FeatureType) -> Vec<f64> {
    macro_rules! primitive {
        ($t:ty) => {
            fill_nulls(array, array.as_primitive::<$t>().values().iter().map(|v| *v as f64).collect())
        };
    }
    match ty {
        FeatureType::Bool => array.as_boolean().iter().map(|v| v.map_or(f64::NAN, |b| if b { 1.0 } else { 0.0 })).collect(),
        FeatureType::Int(8) => primitive!(Int8Type),
        FeatureType::Int(16) => primitive!(Int16Type),
        FeatureType::Int(32) => primitive!(Int32Type),
        FeatureType::Int(_) => primitive!(Int64Type),
        FeatureType::UInt(8) => primitive!(UInt8Type),
        FeatureType::UInt(16) => primitive!(UInt16Type),
        FeatureType::UInt(32) => primitive!(UInt32Type),
        FeatureType::UInt(_) => primitive!(UInt64Type),
        FeatureType::Float32 => primitive!(Float32Type),
        FeatureType::Float64 => primitive!(Float64Type),
        FeatureType::Decimal(_, scale) => decimals_to_f64(array, scale),
        FeatureType::Date => primitive!(Date32Type),
        FeatureType::Timestamp => primitive!(TimestampNanosecondType),
        FeatureType::Text | FeatureType::TextList | FeatureType::Vector | FeatureType::Binary => vec![f64::NAN; array.len()],
    }
}

/// Overwrites the values of the null rows of `array` with NaN. A separate pass lets the conversion be vectorized.
fn fill_nulls(array: &ArrayRef, mut values: Vec<f64>) -> Vec<f64> {
    if let Some(nulls) = array.nulls() {
        (!nulls.inner()).set_indices().for_each(|row| values[row] = f64::NAN);
    }
    values
}

/// Converts decimals to `f64`. The result is correctly rounded for up to 15 digits, since powers of ten are exact up to
/// 10^22.
fn decimals_to_f64(array: &ArrayRef, scale: i8) -> Vec<f64> {
    let power = (0..scale.unsigned_abs()).fold(1.0_f64, |p, _| p * 10.0);
    let value = |v: i128| if scale >= 0 { v as f64 / power } else { v as f64 * power };
    array.as_primitive::<Decimal128Type>().iter().map(|v| v.map_or(f64::NAN, value)).collect()
}

/// Returns a mask of the values that are null or NaN.
pub(crate) fn missing_mask(array: &ArrayRef, ty: FeatureType) -> BooleanArray {
    match ty {
        FeatureType::Float32 => array.as_primitive::<Float32Type>().iter().map(|v| Some(v.is_none_or(f32::is_nan))).collect(),
        FeatureType::Float64 => array.as_primitive::<Float64Type>().iter().map(|v| Some(v.is_none_or(f64::is_nan))).collect(),
        _ => (0..array.len()).map(|i| Some(array.is_null(i))).collect(),
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::sync::Arc;

    use super::*;
    use arrow::array::{Float64Array, Int64Array, StringViewArray, TimestampMillisecondArray};
    use arrow::datatypes::DataType;

    #[test]
    fn casts_are_strict() {
        let wide: ArrayRef = Arc::new(Int64Array::from(vec![Some(1), None, Some(300)]));
        assert!(cast_to("a", &wide, FeatureType::Int(32)).is_ok());
        let error = cast_to("a", &wide, FeatureType::Int(8)).unwrap_err().to_string();
        assert_eq!(error, "column `a` contains 300; the model expects integers of type int8");
        let floats: ArrayRef = Arc::new(Float64Array::from(vec![0.5, f64::NAN]));
        assert!(cast_to("a", &floats, FeatureType::Float32).is_ok());
        let floats: ArrayRef = Arc::new(Float64Array::from(vec![0.1]));
        assert_eq!(cast_to("a", &floats, FeatureType::Float32).unwrap().as_primitive::<Float32Type>().value(0), 0.1);
        assert!(cast_to("a", &floats, FeatureType::Int(64)).is_err());
        let text: ArrayRef = Arc::new(StringViewArray::from(vec!["a"]));
        assert_eq!(cast_to("a", &text, FeatureType::Text).unwrap().data_type(), &DataType::Utf8);
    }

    #[test]
    fn casting_a_time_zone_preserves_the_instant() {
        let zoned: ArrayRef = Arc::new(TimestampMillisecondArray::from(vec![1_000]).with_timezone("+05:00"));
        let out = cast_to("t", &zoned, FeatureType::Timestamp).unwrap();
        assert_eq!(out.as_primitive::<TimestampNanosecondType>().value(0), 1_000_000_000);
    }

    #[test]
    fn decimals_convert_with_correct_rounding() {
        let array: ArrayRef =
            Arc::new(arrow::array::Decimal128Array::from(vec![Some(12345), None]).with_precision_and_scale(10, 2).unwrap());
        let out = to_f64(&array, FeatureType::Decimal(10, 2));
        assert_eq!(out[0], 123.45);
        assert!(out[1].is_nan());
    }
}

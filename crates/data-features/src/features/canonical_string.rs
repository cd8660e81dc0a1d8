//! Canonical string form of a value, used for categories, feature hashing and class labels.
//!
//! Integers are decimal, booleans are `true` and `false`, and dates are `YYYY-MM-DD`. Timestamps are
//! `YYYY-MM-DDTHH:MM:SS` with as many fractional digits as needed. Floats use the shortest string that round-trips,
//! with no decimal point for integral values. Bytes are hexadecimal. The non-null elements of a list of strings are
//! joined with [`FeatureType::LIST_SEPARATOR`].

use std::borrow::Cow;
use std::fmt::Write;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, PrimitiveArray, StringArray};
use arrow::datatypes::{
    Date32Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type, TimestampNanosecondType, UInt8Type,
    UInt16Type, UInt32Type, UInt64Type,
};
use chrono::{NaiveDate, NaiveDateTime};
use sheaf_data_formats::columns::batches::as_string_dictionary;
use sheaf_data_formats::types::UTC;
pub(crate) use sheaf_table_spec::feature_type::canonical_float;

use crate::features::column_types::{FeatureType, to_f64};
use crate::features::date_parts::{civil_from_days, split_ns};

/// Calls `visit(row, string)` for every row. `None` is a missing value (null or NaN).
pub(crate) fn for_each_string<'a>(array: &'a ArrayRef, ty: FeatureType, mut visit: impl FnMut(usize, Option<Cow<'a, str>>)) {
    macro_rules! integers {
        ($t:ty) => {
            for (i, v) in array.as_primitive::<$t>().iter().enumerate() {
                // Avoid allocating for single digits, which most class labels are.
                let single_digit = |v: i128| usize::try_from(v).ok().and_then(|at| "0123456789".get(at..)?.get(..1));
                visit(i, v.map(|v| single_digit(v.into()).map_or_else(|| Cow::Owned(v.to_string()), Cow::Borrowed)));
            }
        };
    }
    if let Some((keys, values)) = as_string_dictionary(array) {
        return keys.iter().enumerate().for_each(|(i, key)| visit(i, key.map(|key| Cow::Borrowed(values.value(key as usize)))));
    }
    match ty {
        FeatureType::Text => {
            for (i, v) in array.as_string::<i32>().iter().enumerate() {
                visit(i, v.map(Cow::Borrowed));
            }
        }
        FeatureType::Bool => {
            for (i, v) in array.as_boolean().iter().enumerate() {
                visit(i, v.map(|b| Cow::Borrowed(if b { "true" } else { "false" })));
            }
        }
        FeatureType::Int(8) => integers!(Int8Type),
        FeatureType::Int(16) => integers!(Int16Type),
        FeatureType::Int(32) => integers!(Int32Type),
        FeatureType::Int(_) => integers!(Int64Type),
        FeatureType::UInt(8) => integers!(UInt8Type),
        FeatureType::UInt(16) => integers!(UInt16Type),
        FeatureType::UInt(32) => integers!(UInt32Type),
        FeatureType::UInt(_) => integers!(UInt64Type),
        FeatureType::Float32 => {
            for (i, v) in array.as_primitive::<Float32Type>().iter().enumerate() {
                visit(i, v.filter(|v| !v.is_nan()).map(|v| Cow::Owned(canonical_float(f64::from(v)))));
            }
        }
        FeatureType::Float64 => {
            for (i, v) in array.as_primitive::<Float64Type>().iter().enumerate() {
                visit(i, v.filter(|v| !v.is_nan()).map(|v| Cow::Owned(canonical_float(v))));
            }
        }
        FeatureType::Decimal(..) => {
            for (i, v) in to_f64(array, ty).into_iter().enumerate() {
                visit(i, (!v.is_nan()).then(|| Cow::Owned(canonical_float(v))));
            }
        }
        FeatureType::Date => {
            for (i, v) in array.as_primitive::<Date32Type>().iter().enumerate() {
                visit(i, v.map(|days| Cow::Owned(format_date(i64::from(days)))));
            }
        }
        FeatureType::Timestamp => {
            for (i, v) in array.as_primitive::<TimestampNanosecondType>().iter().enumerate() {
                visit(i, v.map(|ns| Cow::Owned(format_timestamp(ns))));
            }
        }
        FeatureType::Binary => {
            let digits = |byte: &u8| [byte >> 4, byte & 15].map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)]));
            for (i, v) in array.as_binary::<i32>().iter().enumerate() {
                visit(i, v.map(|bytes| Cow::Owned(bytes.iter().flat_map(digits).collect::<String>())));
            }
        }
        FeatureType::TextList => {
            for row in 0..array.len() {
                visit(row, array.is_valid(row).then(|| Cow::Owned(join_list(array, row))));
            }
        }
        FeatureType::Vector => {
            for (i, vector) in array.as_list::<i32>().iter().enumerate() {
                let join_elements = |vector: ArrayRef| {
                    let numbers = vector.as_primitive::<Float64Type>().iter();
                    numbers.map(|x| x.map_or_else(String::new, canonical_float)).collect::<Vec<_>>().join(",")
                };
                visit(i, vector.map(|vector| Cow::Owned(format!("[{}]", join_elements(vector)))));
            }
        }
    }
}

/// Returns the non-null elements in one row of a column of string lists. A null list has none.
pub(crate) fn list_elements(array: &ArrayRef, row: usize) -> impl Iterator<Item = &str> {
    let lists = array.as_list::<i32>();
    let (offsets, strings) = (lists.value_offsets(), lists.values().as_string::<i32>());
    let elements = if lists.is_valid(row) { offsets[row] as usize..offsets[row + 1] as usize } else { 0..0 };
    elements.filter(move |element| strings.is_valid(*element)).map(move |element| strings.value(element))
}

/// Returns the canonical string of one row of a column of string lists.
pub(crate) fn join_list(array: &ArrayRef, row: usize) -> String {
    let mut joined = String::new();
    for (index, element) in list_elements(array, row).enumerate() {
        joined.extend((index > 0).then_some(FeatureType::LIST_SEPARATOR));
        // A separator inside an element becomes its Unicode control picture, so that the element stays one token.
        joined.extend(element.chars().map(|c| if c == FeatureType::LIST_SEPARATOR { '\u{241f}' } else { c }));
    }
    joined
}

/// Formats days since the Unix epoch as `YYYY-MM-DD`.
fn format_date(days: i64) -> String {
    let (year, month, day) = civil_from_days(days);
    format!("{year:04}-{month:02}-{day:02}")
}

/// Formats a timestamp as `YYYY-MM-DDTHH:MM:SS`, plus the fraction without trailing zeros.
fn format_timestamp(ns: i64) -> String {
    let (days, nanos_of_day) = split_ns(ns);
    let seconds = nanos_of_day / 1_000_000_000;
    let mut out = format_date(days);
    write!(out, "T{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60).expect("writing to a String cannot fail");
    let fraction = nanos_of_day % 1_000_000_000;
    if fraction != 0 {
        let digits = format!("{fraction:09}");
        write!(out, ".{}", digits.trim_end_matches('0')).expect("writing to a String cannot fail");
    }
    out
}

/// Parses a canonical string into an array of length one, or returns `None` if it is not a valid `ty`. Decimals are not
/// supported, because they are converted to floats before imputation.
pub(crate) fn parse_scalar(text: &str, ty: FeatureType) -> Option<ArrayRef> {
    macro_rules! number {
        ($t:ty, $n:ty) => {
            Arc::new(PrimitiveArray::<$t>::from_value(text.parse::<$n>().ok()?, 1))
        };
    }
    Some(match ty {
        FeatureType::Text => Arc::new(StringArray::from_iter_values([text])),
        FeatureType::Bool => Arc::new(BooleanArray::from(vec![text.parse::<bool>().ok()?])),
        FeatureType::Int(8) => number!(Int8Type, i8),
        FeatureType::Int(16) => number!(Int16Type, i16),
        FeatureType::Int(32) => number!(Int32Type, i32),
        FeatureType::Int(_) => number!(Int64Type, i64),
        FeatureType::UInt(8) => number!(UInt8Type, u8),
        FeatureType::UInt(16) => number!(UInt16Type, u16),
        FeatureType::UInt(32) => number!(UInt32Type, u32),
        FeatureType::UInt(_) => number!(UInt64Type, u64),
        FeatureType::Float32 => {
            let value = text.parse::<f64>().ok()?;
            // Accept only values that are exactly representable as `f32`.
            let as_f32 = Some(value as f32).filter(|v| f64::from(*v) == value)?;
            Arc::new(PrimitiveArray::<Float32Type>::from_value(as_f32, 1))
        }
        FeatureType::Float64 => number!(Float64Type, f64),
        FeatureType::Decimal(..) | FeatureType::Vector | FeatureType::Binary | FeatureType::TextList => return None,
        FeatureType::Date => {
            let days = text.parse::<NaiveDate>().ok()?.signed_duration_since(NaiveDate::default()).num_days();
            Arc::new(PrimitiveArray::<Date32Type>::from_value(i32::try_from(days).ok()?, 1))
        }
        FeatureType::Timestamp => {
            let time = text.parse::<NaiveDateTime>().ok()?;
            {
                let timestamps = PrimitiveArray::<TimestampNanosecondType>::from_value(time.and_utc().timestamp_nanos_opt()?, 1);
                Arc::new(timestamps.with_timezone(UTC))
            }
        }
    })
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;
    use arrow::array::{Date32Array, Float64Array, Int64Array, TimestampNanosecondArray};

    fn canonical_strings(array: &ArrayRef, ty: FeatureType) -> Vec<Option<String>> {
        let mut out = Vec::with_capacity(array.len());
        for_each_string(array, ty, |_, text| out.push(text.map(Cow::into_owned)));
        out
    }

    fn check(array: ArrayRef, expected: &[Option<&str>]) {
        let ty = FeatureType::from_arrow(array.data_type()).unwrap();
        let expected: Vec<Option<String>> = expected.iter().map(|v| v.map(String::from)).collect();
        assert_eq!(canonical_strings(&array, ty), expected);
    }

    #[test]
    fn type_validation_agrees_with_parsing() {
        let inputs =
            ["1", "-1", "300", "0.1", "0.5", "true", "x", "", "2026-12-23", "2026-12-23T10:00:00", "1677-01-01T00:00:00"];
        let integer_types = [8, 16, 32, 64].into_iter().flat_map(|bits| [FeatureType::Int(bits), FeatureType::UInt(bits)]);
        let others = [
            FeatureType::Bool,
            FeatureType::Float32,
            FeatureType::Float64,
            FeatureType::Decimal(9, 2),
            FeatureType::Text,
            FeatureType::Date,
            FeatureType::Timestamp,
        ];
        for ty in integer_types.chain(others) {
            for text in inputs {
                assert_eq!(ty.can_represent(text), parse_scalar(text, ty).is_some(), "{text} as {ty:?}");
            }
        }
    }

    #[test]
    fn values_format_as_canonical_strings() {
        check(Arc::new(Int64Array::from(vec![Some(-7), None])), &[Some("-7"), None]);
        check(Arc::new(BooleanArray::from(vec![Some(true), Some(false)])), &[Some("true"), Some("false")]);
        let floats = vec![1.0, -0.0, 0.1, f64::NAN, 1e21];
        check(Arc::new(Float64Array::from(floats)), &[Some("1"), Some("0"), Some("0.1"), None, Some("1000000000000000000000")]);
        check(Arc::new(Date32Array::from(vec![0, -1, 19_789])), &[Some("1970-01-01"), Some("1969-12-31"), Some("2024-03-07")]);
        let timestamps = vec![0, -1, 1_500_000_000];
        let expected = [Some("1970-01-01T00:00:00"), Some("1969-12-31T23:59:59.999999999"), Some("1970-01-01T00:00:01.5")];
        check(Arc::new(TimestampNanosecondArray::from(timestamps)), &expected);
    }
}

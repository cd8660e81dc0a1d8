//! Spark's data types as Arrow types: conversion of arrays, and type widening.

mod ddl;

use std::sync::Arc;

use arrow::array::{Array, ArrayRef};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, IntervalUnit};
use datafusion::common::Result;
pub use sheaf_sql_spec::spark_types::{
    VARIANT, canonical_type, list_of, map_of, map_types, struct_of, timestamp_type, type_name,
};

pub use ddl::{parse_schema, parse_type};

/// The largest precision of a decimal.
const MAX_PRECISION: i32 = 38;

/// Returns whether a type is `TIMESTAMP`, whose local time depends on the session's time zone.
pub fn is_instant(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Timestamp(_, Some(_)))
}

/// Returns whether a canonical type, or a type nested in it, satisfies `predicate`.
pub fn contains_type(data_type: &DataType, predicate: fn(&DataType) -> bool) -> bool {
    predicate(data_type)
        || match data_type {
            DataType::List(child) | DataType::Map(child, _) => contains_type(child.data_type(), predicate),
            DataType::Struct(fields) => fields.iter().any(|field| contains_type(field.data_type(), predicate)),
            _ => false,
        }
}

/// Converts an array to its [`canonical_type`].
pub fn to_canonical(array: &ArrayRef) -> Result<ArrayRef> {
    let target = canonical_type(array.data_type());
    if target == *array.data_type() {
        return Ok(Arc::clone(array));
    }
    Ok(cast_with_options(array, &target, &CastOptions { safe: false, ..CastOptions::default() })?)
}

/// Returns the least common type of two types under Spark's ANSI rules, if they have one.
pub fn common_type(left: &DataType, right: &DataType) -> Option<DataType> {
    common_type_in_mode(left, right, /* is_legacy */ false)
}

/// Returns the least common type of two types with ANSI mode on or off.
pub fn common_type_in_mode(left: &DataType, right: &DataType, is_legacy: bool) -> Option<DataType> {
    let common_type = |left: &DataType, right: &DataType| common_type_in_mode(left, right, is_legacy);
    let (left, right) = (canonical_type(left), canonical_type(right));
    if let (Some(left), Some(right)) = (map_types(&left), map_types(&right)) {
        return Some(map_of(common_type(left.0, right.0)?, common_type(left.1, right.1)?));
    }
    match (&left, &right) {
        _ if left == right => Some(left),
        (DataType::List(left), DataType::List(right)) => common_type(left.data_type(), right.data_type()).map(list_of),
        (DataType::Struct(left), DataType::Struct(right)) if left.len() == right.len() => {
            let fields = left.iter().zip(right).map(|(left, right)| {
                let common = common_type(left.data_type(), right.data_type())?;
                left.name().eq_ignore_ascii_case(right.name()).then(|| (left.name().clone(), common))
            });
            fields.collect::<Option<_>>().map(struct_of)
        }
        _ => promote(&left, &right, is_legacy).or_else(|| promote(&right, &left, is_legacy)),
    }
}

/// Returns the common type of two different types if `lower` comes first in Spark's type precedence.
fn promote(lower: &DataType, higher: &DataType, is_legacy: bool) -> Option<DataType> {
    use DataType as T;
    match (lower, higher) {
        (T::Utf8, _) if is_legacy => (higher.is_numeric() || matches!(higher, T::Date32 | T::Timestamp(..))).then_some(T::Utf8),
        (_, T::Float32) if is_legacy && lower.is_integer() => Some(T::Float32),
        (T::Null, _)
        | (T::Utf8, T::Boolean | T::Binary | T::Date32 | T::Timestamp(..))
        | (T::Date32 | T::Timestamp(_, None), T::Timestamp(..))
        | (T::Interval(IntervalUnit::DayTime), T::Duration(_)) => Some(higher.clone()),
        (T::Utf8, _) if higher.is_integer() => Some(T::Int64),
        (T::Utf8, _) if higher.is_numeric() => Some(T::Float64),
        (_, T::Float32 | T::Float64) if lower.is_numeric() => Some(T::Float64),
        (_, T::Decimal128(..)) => {
            let (left, right) = (count_digits(lower)?, count_digits(higher)?);
            let whole = left.0.max(right.0);
            // Integral digits are kept at the expense of fractional ones.
            let scale = left.1.max(right.1).min(MAX_PRECISION - whole);
            Some(T::Decimal128((whole + scale) as u8, scale as i8))
        }
        _ if lower.is_integer() && higher.is_integer() && lower.primitive_width() < higher.primitive_width() => {
            Some(higher.clone())
        }
        _ => None,
    }
}

/// Returns the number of digits of an integer or decimal type before and after the point.
fn count_digits(data_type: &DataType) -> Option<(i32, i32)> {
    match data_type {
        DataType::Int8 => Some((3, 0)),
        DataType::Int16 => Some((5, 0)),
        DataType::Int32 => Some((10, 0)),
        DataType::Int64 => Some((20, 0)),
        DataType::Decimal128(precision, scale) => Some((i32::from(*precision) - i32::from(*scale), i32::from(*scale))),
        _ => None,
    }
}

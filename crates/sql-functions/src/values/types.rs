//! Spark's data types as Arrow types: their names, their canonical representation and type widening.

mod ddl;

use std::sync::Arc;

use arrow::array::{Array, ArrayRef};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{DataType, Field, Fields, IntervalUnit, TimeUnit};
use datafusion::common::Result;

pub use ddl::{parse_schema, parse_type};

/// The largest precision of a decimal.
const MAX_PRECISION: i32 = 38;

/// Stands for VARIANT during translation. Arrow does not allow this type, so no column has it.
pub const VARIANT: DataType = DataType::Time32(TimeUnit::Nanosecond);

/// Returns Spark's `TIMESTAMP`.
pub fn timestamp_type() -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()))
}

/// Returns whether a type is `TIMESTAMP`, whose local time depends on the session's time zone.
pub fn is_instant(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Timestamp(_, Some(_)))
}

/// Returns `ARRAY<element>`.
pub fn list_of(element: DataType) -> DataType {
    DataType::new_list(element, true)
}

/// Returns `MAP<key, value>`.
pub fn map_of(key: DataType, value: DataType) -> DataType {
    let entry = Fields::from(vec![Field::new("key", key, false), Field::new("value", value, true)]);
    DataType::Map(Arc::new(Field::new("entries", DataType::Struct(entry), false)), false)
}

/// Returns a struct type with nullable fields.
pub fn struct_of(fields: Vec<(String, DataType)>) -> DataType {
    DataType::Struct(fields.into_iter().map(|(name, data_type)| Field::new(name, data_type, true)).collect())
}

/// Returns the key type and the value type of a map.
pub fn map_types(data_type: &DataType) -> Option<(&DataType, &DataType)> {
    let DataType::Map(entries, _) = data_type else { return None };
    match entries.data_type() {
        DataType::Struct(fields) if fields.len() == 2 => Some((fields[0].data_type(), fields[1].data_type())),
        _ => None,
    }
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

/// Returns the one Arrow type that represents the same Spark type as `data_type`.
pub fn canonical_type(data_type: &DataType) -> DataType {
    use DataType as T;
    if let Some((key, value)) = map_types(data_type) {
        return map_of(canonical_type(key), canonical_type(value));
    }
    match data_type {
        T::LargeUtf8 | T::Utf8View => T::Utf8,
        T::LargeBinary | T::BinaryView | T::FixedSizeBinary(_) => T::Binary,
        T::UInt8 => T::Int16,
        T::UInt16 => T::Int32,
        T::UInt32 | T::UInt64 => T::Int64,
        T::Float16 => T::Float32,
        T::Decimal32(precision, scale) | T::Decimal64(precision, scale) => T::Decimal128(*precision, *scale),
        T::Date64 => T::Date32,
        T::Timestamp(_, Some(_)) => timestamp_type(),
        T::Timestamp(_, None) => T::Timestamp(TimeUnit::Microsecond, None),
        T::Duration(_) => T::Duration(TimeUnit::Microsecond),
        T::Dictionary(_, values) => canonical_type(values),
        T::List(item) | T::LargeList(item) | T::FixedSizeList(item, _) | T::ListView(item) | T::LargeListView(item) => {
            list_of(canonical_type(item.data_type()))
        }
        T::Struct(fields) => struct_of(fields.iter().map(|f| (f.name().clone(), canonical_type(f.data_type()))).collect()),
        other => other.clone(),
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

/// Returns the name of a type as Spark's `typeof` prints it.
pub fn type_name(data_type: &DataType) -> String {
    use DataType as T;
    if let Some((key, value)) = map_types(data_type) {
        return format!("map<{},{}>", type_name(key), type_name(value));
    }
    let name = match canonical_type(data_type) {
        T::Null => "void",
        T::Boolean => "boolean",
        T::Int8 => "tinyint",
        T::Int16 => "smallint",
        T::Int32 => "int",
        T::Int64 => "bigint",
        T::Float32 => "float",
        T::Float64 => "double",
        T::Utf8 => "string",
        T::Binary => "binary",
        T::Date32 => "date",
        T::Timestamp(_, Some(_)) => "timestamp",
        T::Timestamp(_, None) => "timestamp_ntz",
        T::Interval(IntervalUnit::YearMonth) => "interval year to month",
        T::Interval(IntervalUnit::DayTime) => "interval day",
        T::Interval(IntervalUnit::MonthDayNano) => "interval",
        T::Duration(_) => "interval day to second",
        T::Decimal128(precision, scale) => return format!("decimal({precision},{scale})"),
        T::List(item) => return format!("array<{}>", type_name(item.data_type())),
        T::Struct(fields) => {
            let fields: Vec<String> = fields.iter().map(|f| format!("{}:{}", f.name(), type_name(f.data_type()))).collect();
            return format!("struct<{}>", fields.join(","));
        }
        other if other == VARIANT => "variant",
        other => return other.to_string(),
    };
    name.to_owned()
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

//! Spark's data types as Arrow types: their constructors, their canonical representation and their names.

use std::sync::Arc;

use arrow_schema::{DataType, Field, Fields, IntervalUnit, TimeUnit};

/// Stands for VARIANT during translation. Arrow does not allow this type, so no column has it.
pub const VARIANT: DataType = DataType::Time32(TimeUnit::Nanosecond);

/// Returns Spark's `TIMESTAMP`.
pub fn timestamp_type() -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, Some("UTC".into()))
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

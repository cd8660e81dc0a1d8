//! Type widening: the type of a column to which files give different types.
//!
//! It is the narrowest type that loses nothing. If there is none, a warning says what is lost.

use arrow::datatypes::{DECIMAL128_MAX_PRECISION, DataType, Field, TimeUnit};
use serde::{Deserialize, Serialize};

use crate::types;

/// The type name of a column that has only nulls.
const NULL_TYPE: &str = "null";
/// The bound up to which `Float64` holds every integer.
pub(crate) const MAX_EXACT_INTEGER: u64 = 1 << f64::MANTISSA_DIGITS;

/// Tells whether the integers of a column fit in floats, and its dates and times in nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum ValueRange {
    Fits,
    /// The files have no statistics.
    Unknown,
    Exceeds,
}

/// The evidence for the type of a column.
pub(crate) struct ColumnTypes<'a> {
    /// The distinct types in the files.
    pub(crate) in_files: &'a [String],
    /// Their [`common_type`].
    pub(crate) common: &'a str,
    /// The type with which a model was trained or a job was planned.
    pub(crate) recorded: Option<DataType>,
    pub(crate) range: ValueRange,
}

/// Returns the type of the column `name`, and adds a warning if that does not hold the values of all files exactly.
pub(crate) fn settle_type(name: &str, column: ColumnTypes<'_>, warnings: &mut Vec<String>) -> String {
    // A column of the null type has no values to infer a type from, so it becomes a string column.
    if column.common == NULL_TYPE {
        return types::name(&DataType::Utf8);
    }
    let mut kind = column.common.to_owned();
    if column.in_files.len() < 2 {
        return kind;
    }

    // Models of version 0.4 were trained on nanoseconds whenever the units of the files differed.
    let is_nanos = |data_type: &DataType| matches!(data_type, DataType::Timestamp(TimeUnit::Nanosecond, _));
    if let Some(recorded) = column.recorded.filter(|recorded| types::contains_type(recorded, &is_nanos)).as_ref().map(types::name)
        && common_type(&kind, &recorded).as_ref() == Some(&recorded)
    {
        kind = recorded;
    }
    if let (Some(DataType::Timestamp(TimeUnit::Nanosecond, zone)), ValueRange::Exceeds) = (types::parse(&kind), column.range) {
        kind = types::name(&DataType::Timestamp(TimeUnit::Microsecond, zone));
    }

    warnings.extend(column.in_files.iter().find_map(|file_kind| {
        let loss = describe_loss(&types::parse(file_kind)?, &types::parse(&kind)?, column.range)?;
        Some(format!(
            "column `{name}` has the types {} in different files and is read as {kind}, which {loss}; to avoid that, read the \
             files as separate tables and use CAST in `prepare`",
            column.in_files.join(" and ")
        ))
    }));
    kind
}

/// Describes what a cast from a file's type to the table's loses, if anything.
fn describe_loss(from: &DataType, to: &DataType, range: ValueRange) -> Option<&'static str> {
    use DataType as T;
    match (from, to) {
        (T::List(from), T::List(to)) | (T::Map(from, _), T::Map(to, _)) => describe_loss(from.data_type(), to.data_type(), range),
        (T::Struct(from), T::Struct(to)) => {
            from.iter().find_map(|field| describe_loss(field.data_type(), to.find(field.name())?.1.data_type(), range))
        }
        (T::Int64 | T::UInt64, T::Float64) if range != ValueRange::Fits => Some("rounds integers above 2^53, such as long IDs"),
        (T::Decimal128(precision, _), T::Float64) if u32::from(*precision) > f64::DIGITS => Some("rounds decimals to 15 digits"),
        (_, T::Decimal128(..)) if count_digits(from)?.0 > count_digits(to)?.0 => {
            Some("fails if a value needs more than 38 digits")
        }
        (T::Timestamp(from, _), T::Timestamp(to, _)) if from > to => {
            Some("holds its earliest and latest dates but drops nanoseconds")
        }
        _ => None,
    }
}

/// Returns the numbers of digits before and after the point that an integer or decimal type can have.
fn count_digits(data_type: &DataType) -> Option<(u8, u8)> {
    use DataType as T;
    Some(match data_type {
        T::Int8 | T::UInt8 => (3, 0),
        T::Int16 | T::UInt16 => (5, 0),
        T::Int32 | T::UInt32 => (10, 0),
        T::Int64 => (19, 0),
        T::UInt64 => (20, 0),
        T::Decimal128(precision, scale) => (precision - scale.unsigned_abs(), scale.unsigned_abs()),
        _ => return None,
    })
}

/// Returns a type that holds the values of both types, or `None` if they are incompatible.
pub(crate) fn common_type(a: &str, b: &str) -> Option<String> {
    if a == b || b == NULL_TYPE {
        return Some(a.to_owned());
    }
    if a == NULL_TYPE {
        return Some(b.to_owned());
    }
    match (types::parse_duration(a), types::parse_duration(b)) {
        // The finer unit is the greater type.
        (Some(a), Some(b)) => return Some(types::name(&a.max(b))),
        (None, None) => {}
        _ => return None,
    }
    // These types are converted on reading, so they are compatible only with themselves.
    if [a, b].iter().any(|kind| [types::UUID, types::TIME_OF_DAY, types::VECTOR].contains(kind)) {
        return None;
    }
    // Bytes may look like text in some of the files.
    if [a, b].into_iter().all(|kind| kind == types::UNMARKED_UTF8 || types::parse(kind) == Some(DataType::Binary)) {
        return Some(types::name(&DataType::Binary));
    }
    let (a, b) = (types::parse(a)?, types::parse(b)?);
    if types::is_composite(&a) || types::is_composite(&b) {
        return merge_nested(&a, &b).as_ref().map(types::name);
    }
    // Different names for the same Arrow type: one of them is a Parquet binary column that holds text without a UTF-8
    // annotation.
    if a == b {
        return Some(types::UNMARKED_UTF8.to_owned());
    }
    let signed = DataType::is_signed_integer;
    let width = |t: &DataType| t.primitive_width().unwrap_or_default();
    let both = |fits: fn(&DataType) -> bool| fits(&a) && fits(&b);
    let widest = |a: &DataType, b: &DataType| if width(a) >= width(b) { a.clone() } else { b.clone() };
    let common = if both(DataType::is_integer) && signed(&a) == signed(&b) {
        widest(&a, &b)
    } else if both(DataType::is_integer) {
        let unsigned = if signed(&a) { &b } else { &a };
        // Only a 20-digit decimal holds both `UInt64` and negative values.
        if width(unsigned) == 8 { DataType::Decimal128(20, 0) } else { DataType::Int64 }
    } else if let (Some((a_whole, a_scale)), Some((b_whole, b_scale))) = (count_digits(&a), count_digits(&b)) {
        let scale = a_scale.max(b_scale);
        DataType::Decimal128((a_whole.max(b_whole) + scale).min(DECIMAL128_MAX_PRECISION), scale as i8)
    } else if both(DataType::is_numeric) {
        DataType::Float64
    } else {
        match (&a, &b) {
            (DataType::List(_), DataType::List(_)) => return Some("list(float64)".into()),
            (DataType::Timestamp(a_unit, time_zone), DataType::Timestamp(b_unit, other)) if time_zone == other => {
                DataType::Timestamp(*a_unit.max(b_unit), time_zone.clone())
            }
            (DataType::Date32, time @ DataType::Timestamp(..)) | (time @ DataType::Timestamp(..), DataType::Date32) => {
                time.clone()
            }
            _ => return None,
        }
    };
    Some(types::name(&common))
}

/// Merges two types recursively. Struct fields are matched by name, and ordered by their first occurrence.
fn merge_nested(a: &DataType, b: &DataType) -> Option<DataType> {
    use DataType as T;
    match (a, b) {
        (T::Null, other) | (other, T::Null) => Some(other.clone()),
        (T::List(a), T::List(b)) => merge_nested(a.data_type(), b.data_type()).map(types::list),
        (T::Map(a, _), T::Map(b, _)) => {
            let ((a_key, a_value), (b_key, b_value)) = (types::entry_types(a)?, types::entry_types(b)?);
            Some(types::map(merge_nested(a_key, b_key)?, merge_nested(a_value, b_value)?))
        }
        (T::Struct(a), T::Struct(b)) => {
            let mut fields: Vec<Field> = a.iter().map(|field| field.as_ref().clone()).collect();
            for field in b {
                match a.find(field.name()) {
                    Some((index, earlier)) => {
                        fields[index] = Field::new(field.name(), merge_nested(earlier.data_type(), field.data_type())?, true);
                    }
                    None => fields.push(field.as_ref().clone()),
                }
            }
            Some(T::Struct(fields.into()))
        }
        _ if a.is_nested() || b.is_nested() => None,
        _ => types::parse(&common_type(&types::name(a), &types::name(b))?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_type_holds_both_types() {
        for (a, b, expected) in [
            ("int64", "float64", Some("float64")),
            ("int8", "int32", Some("int32")),
            ("uint32", "int8", Some("int64")),
            ("uint64", "int8", Some("decimal(20,0)")),
            ("null", "utf8", Some("utf8")),
            ("timestamp_us_utc", "timestamp", Some("timestamp")),
            ("timestamp_us", "timestamp", None),
            ("timestamp_us", "timestamp_ms", Some("timestamp_us")),
            ("date", "timestamp_ms", Some("timestamp_ms")),
            ("decimal(4,3)", "decimal(6,2)", Some("decimal(7,3)")),
            ("decimal(4,2)", "int32", Some("decimal(12,2)")),
            ("decimal(38,0)", "decimal(38,18)", Some("decimal(38,18)")),
            ("decimal(4,2)", "float32", Some("float64")),
            ("utf8", "int64", None),
            ("bool", "int64", None),
            ("binary", "binary", Some("binary")),
            ("binary", "utf8", None),
            ("unmarked_utf8", "utf8", Some("unmarked_utf8")),
            ("uuid", "uuid", Some("uuid")),
            ("uuid", "utf8", None),
            ("list(float32)", "list(int64)", Some("list(float64)")),
            ("list(float32)", "float32", None),
            ("list(null)", "list(int64)", Some("list(int64)")),
            ("list(utf8)", "list(int64)", None),
            ("map(utf8, struct(a int8))", "map(utf8, struct(a int32, b utf8))", Some("map(utf8, struct(a int32, b utf8))")),
            ("struct(a int8)", "list(int64)", None),
            ("vector", "list(float64)", None),
        ] {
            assert_eq!((common_type(a, b).as_deref(), common_type(b, a).as_deref()), (expected, expected), "{a} {b}");
        }
    }
}

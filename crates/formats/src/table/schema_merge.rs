//! Schema merging for Parquet tables whose files differ. Columns are matched by name, and their types are widened to
//! hold the values of all files.

use std::collections::HashMap;

use arrow::datatypes::{DataType, Field};
use sheaf_storage::error::DataError;
use sheaf_storage::pin::PinnedFile;

use crate::types::{self, ColumnSpec};

/// The type name of a column that has only nulls.
const NULL_TYPE: &str = "null";

/// The union of the columns of all files.
#[derive(Debug, Default)]
pub(crate) struct MergedSchema {
    pub(crate) columns: Vec<ColumnSpec>,
    /// Whether any file differs from the merged schema in its columns, their order or their types.
    pub(crate) has_mixed_schemas: bool,
    /// Warnings for the user.
    pub(crate) warnings: Vec<String>,
}

/// Merges the schemas of files. Columns are ordered by their first occurrence.
pub(crate) fn merge_schemas(files: &[(&PinnedFile, &[ColumnSpec])]) -> Result<MergedSchema, DataError> {
    let Some(((first, columns), rest)) = files.split_first() else { return Ok(MergedSchema::default()) };
    let mut columns = columns.to_vec();
    // The position of each column, and the number of files that have it.
    let mut positions: HashMap<String, (usize, usize)> =
        columns.iter().enumerate().map(|(index, column)| (column.name.clone(), (index, 1))).collect();
    for (file, file_columns) in rest {
        for column in *file_columns {
            let Some((index, count)) = positions.get_mut(&column.name) else {
                positions.insert(column.name.clone(), (columns.len(), 1));
                columns.push(column.clone());
                continue;
            };
            *count += 1;
            let merged_column = &mut columns[*index];
            merged_column.element_bits = merged_column.element_bits.max(column.element_bits);
            if merged_column.opaque_kind.is_none() {
                merged_column.opaque_kind.clone_from(&column.opaque_kind);
            }
            merged_column.kind = common_type(&merged_column.kind, &column.kind).ok_or_else(|| {
                let message = format!(
                    "column `{}` has type {}, but type {} in {} or another file",
                    column.name, column.kind, merged_column.kind, first.location
                );
                DataError::input(
                    &file.location,
                    format!("{message}; read the files as separate tables and use CAST in `prepare`"),
                )
            })?;
        }
    }
    let is_same = |(a, b): (&ColumnSpec, &ColumnSpec)| a.name == b.name && a.kind == b.kind && a.opaque_kind == b.opaque_kind;
    let is_mixed = files
        .iter()
        .any(|(_, file_columns)| file_columns.len() != columns.len() || !file_columns.iter().zip(&columns).all(is_same));
    let missing = |column: &&ColumnSpec| files.len().saturating_sub(positions.get(&column.name).map_or(0, |(_, count)| *count));
    let warnings =
        columns.iter().filter(|_| is_mixed).map(|column| (column, missing(&column))).filter(|(_, missing)| *missing > 0);
    let warnings = warnings.map(|(column, missing)| {
        format!("column `{}` is missing from {missing} of {} files; it is null in their rows", column.name, files.len())
    });
    let warnings = warnings.collect();
    // A column of the null type has no values to infer a type from, so it becomes a string column.
    columns.iter_mut().filter(|column| column.kind == NULL_TYPE).for_each(|column| column.kind = types::name(&DataType::Utf8));
    Ok(MergedSchema { columns, has_mixed_schemas: is_mixed, warnings })
}

/// Returns a type that holds the values of both types, or `None` if they are incompatible.
pub(crate) fn common_type(a: &str, b: &str) -> Option<String> {
    if a == b || b == NULL_TYPE {
        return Some(a.to_owned());
    }
    if a == NULL_TYPE {
        return Some(b.to_owned());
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
    let (signed, is_integer) = (|t: &DataType| t.is_signed_integer(), |t: &DataType| t.is_integer());
    let width = |t: &DataType| t.primitive_width().unwrap_or_default();
    let both = |fits: fn(&DataType) -> bool| fits(&a) && fits(&b);
    let widest = |a: &DataType, b: &DataType| if width(a) >= width(b) { a.clone() } else { b.clone() };
    let common = if both(DataType::is_integer) && signed(&a) == signed(&b) {
        widest(&a, &b)
    } else if both(DataType::is_integer) {
        let unsigned = if signed(&a) { &b } else { &a };
        // Only a 20-digit decimal holds both `UInt64` and negative values.
        if width(unsigned) == 8 { DataType::Decimal128(20, 0) } else { DataType::Int64 }
    } else if (a.is_floating() || is_integer(&a)) && (b.is_floating() || is_integer(&b)) {
        DataType::Float64
    } else {
        match (&a, &b) {
            (DataType::List(_), DataType::List(_)) => return Some("list(float64)".into()),
            (DataType::Timestamp(_, time_zone), DataType::Timestamp(_, other)) if time_zone == other => {
                DataType::Timestamp(arrow::datatypes::TimeUnit::Nanosecond, time_zone.clone())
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

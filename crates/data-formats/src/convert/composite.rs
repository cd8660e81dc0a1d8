//! Conversion of lists, maps and structs to their training types. Their scalars follow the rules of top-level columns.
//!
//! A struct field that the input lacks is null, because JSON writers omit null fields. It is an error if the input has an
//! unknown field with a similar name.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, StringArray};
use arrow::datatypes::{DataType, Fields};
use arrow::error::ArrowError;
use serde_json::Value;
use sheaf_errors::suggest::closest_name;

use super::{ConversionError, convert_values, default_parse_options, format_value};
use crate::columns::nested;
use crate::types;

/// Converts a nested Arrow array to the composite type `to`.
pub(super) fn convert_nested(column: &str, array: &ArrayRef, to: &DataType) -> Result<ArrayRef, ConversionError> {
    let error = |row: usize, value: String| ConversionError { column: column.to_owned(), row, value, expected: to.clone() };
    if let Some(misspelling) = find_misspelling_in_type(array.data_type(), to) {
        return Err(error(0, misspelling));
    }
    let options = default_parse_options();
    let convert_leaf = |values: &ArrayRef, to: &DataType| -> Result<ArrayRef, ArrowError> {
        let values: ArrayRef = match (values.data_type(), to) {
            // pyarrow converts Python dictionaries to a struct that has the keys of all rows as its fields.
            (DataType::Struct(_), DataType::Map(..)) => {
                Arc::new(nested::to_json_strings(values, /* explicit_nulls */ false)?)
            }
            _ => Arc::clone(values),
        };
        convert_values(column, &values, to, &options).map_err(|error| ArrowError::ExternalError(Box::new(error)))
    };
    nested::cast_by_name(array, to, &convert_leaf).map_err(|_| {
        // The error refers to a child array, so search for the row.
        match (0..array.len()).find(|row| nested::cast_by_name(&array.slice(*row, 1), to, &convert_leaf).is_err()) {
            Some(row) => error(row, format_value(array, row)),
            None => error(0, format!("values of type {}", types::name(array.data_type()))),
        }
    })
}

/// Converts the JSON values of a request to the composite type `to`. A string is parsed as a JSON document.
///
/// # Errors
/// Returns a value that does not have the type.
pub fn convert_json_values(column: &str, values: &[&Value], to: &DataType) -> Result<ArrayRef, ConversionError> {
    for (row, value) in values.iter().enumerate() {
        if let Some(value) = find_misspelling_in_json(value, to) {
            return Err(ConversionError { column: column.to_owned(), row, value, expected: to.clone() });
        }
    }
    let texts = values.iter().map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
    convert_values(column, &(Arc::new(StringArray::from_iter_values(texts)) as ArrayRef), to, &default_parse_options())
}

/// Describes a name that looks like a misspelling of an expected field that is absent.
fn find_misspelling(names: &[&str], expected: &Fields) -> Option<String> {
    let unknown: Vec<&str> = names.iter().copied().filter(|name| expected.find(name).is_none()).collect();
    let mut absent = expected.iter().map(|field| field.name().as_str()).filter(|name| !names.contains(name));
    absent.find_map(|name| Some(format!("a field `{}` but no `{name}`", closest_name(name, unknown.iter().copied())?)))
}

fn find_misspelling_in_type(from: &DataType, to: &DataType) -> Option<String> {
    use DataType as T;
    match (from, to) {
        (T::List(from) | T::LargeList(from) | T::FixedSizeList(from, _), T::List(to)) => {
            find_misspelling_in_type(from.data_type(), to.data_type())
        }
        (T::Map(from, _), T::Map(to, _)) => find_misspelling_in_type(types::entry_types(from)?.1, types::entry_types(to)?.1),
        (T::Struct(from), T::Struct(to)) => {
            let names: Vec<&str> = from.iter().map(|field| field.name().as_str()).collect();
            find_misspelling(&names, to).or_else(|| {
                to.iter().find_map(|field| find_misspelling_in_type(from.find(field.name())?.1.data_type(), field.data_type()))
            })
        }
        _ => None,
    }
}

fn find_misspelling_in_json(value: &Value, to: &DataType) -> Option<String> {
    match (value, to) {
        (Value::Array(items), DataType::List(field)) => {
            items.iter().find_map(|item| find_misspelling_in_json(item, field.data_type()))
        }
        (Value::Object(members), DataType::Map(entries, _)) => {
            let (_, value_type) = types::entry_types(entries)?;
            members.values().find_map(|member| find_misspelling_in_json(member, value_type))
        }
        (Value::Object(members), DataType::Struct(fields)) => {
            let names: Vec<&str> = members.keys().map(String::as_str).collect();
            find_misspelling(&names, fields).or_else(|| {
                fields.iter().find_map(|field| find_misspelling_in_json(members.get(field.name())?, field.data_type()))
            })
        }
        _ => None,
    }
}

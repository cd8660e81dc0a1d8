//! Parses JSON text as lists, maps and structs of a known type, for JSON and CSV files and for scoring requests.
//!
//! Each level of nesting is split into columns of strings. Scalars are then parsed like the top-level fields of a JSON
//! table, so a value means the same at any depth, and integers and decimals never pass through a float.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, BinaryArray, ListArray, NullArray, StringArray, StringBuilder, StructArray};
use arrow::buffer::OffsetBuffer;
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Fields};
use arrow::error::ArrowError;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::value::RawValue;
use sheaf_table_spec::CsvOptions;

use super::value::{InvalidValue, apply_null_markers, parse_strings};
use crate::columns::nested;
use crate::types;

/// The reason why a column cannot be parsed.
#[derive(Debug, thiserror::Error)]
enum NestedJsonError {
    #[error("the value at index {0} does not have the expected type")]
    InvalidRow(usize),
    #[error(transparent)]
    Arrow(#[from] ArrowError),
}

use NestedJsonError::InvalidRow;

type ParseResult = Result<ArrayRef, NestedJsonError>;

/// Like [`parse_strings`], for a column of JSON documents. An empty string is null.
pub(super) fn parse_documents(
    strings: &ArrayRef,
    to: &DataType,
    options: &CsvOptions,
) -> Result<Result<ArrayRef, InvalidValue>, ArrowError> {
    let strings = apply_null_markers(strings, &options.null);
    let strings = strings.as_string::<i32>();
    let documents: StringArray = strings.iter().map(|text| text.filter(|text| !matches!(text.trim(), "" | "null"))).collect();
    match parse_values(&documents, to) {
        Ok(values) => Ok(Ok(values)),
        Err(InvalidRow(row)) => Ok(Err(InvalidValue { row, value: format!("{:.200}", strings.value(row)) })),
        Err(NestedJsonError::Arrow(error)) => Err(error),
    }
}

/// Parses values that are JSON text, except that strings have been unquoted.
fn parse_values(texts: &StringArray, to: &DataType) -> ParseResult {
    match to {
        DataType::List(item) => parse_lists(texts, item),
        DataType::Map(entries, _) => parse_maps(texts, entries),
        DataType::Struct(fields) => parse_structs(texts, fields),
        // The field had no values in training, so it has no type to parse.
        DataType::Null => Ok(Arc::new(NullArray::new(texts.len()))),
        DataType::Binary => {
            let decode = |(row, text): (usize, Option<&str>)| {
                text.map(|text| BASE64.decode(text)).transpose().map_err(|_| InvalidRow(row))
            };
            let values = texts.iter().enumerate().map(decode).collect::<Result<Vec<_>, _>>()?;
            Ok(Arc::new(values.into_iter().collect::<BinaryArray>()))
        }
        // Requests hold 64-bit floats. Parsing a file straight to 32 bits could round differently.
        DataType::Float32 => Ok(cast(&parse_values(texts, &DataType::Float64)?, to)?),
        _ => {
            let options = CsvOptions { lenient: true, ..CsvOptions::default() };
            parse_strings(&(Arc::new(texts.clone()) as ArrayRef), to, &options)?.map_err(|invalid| InvalidRow(invalid.row))
        }
    }
}

/// Appends a child value of the given row to a column of strings.
fn append_child(column: &mut StringBuilder, value: Option<&RawValue>, row: usize) -> Result<(), NestedJsonError> {
    match value.map(RawValue::get) {
        None | Some("null") => column.append_null(),
        Some(text) if text.starts_with('"') => {
            column.append_value(serde_json::from_str::<String>(text).map_err(|_| InvalidRow(row))?)
        }
        Some(text) => column.append_value(text),
    }
    Ok(())
}

/// Returns the members of an object, ordered by name. The last of several members with one name wins.
fn split_object(text: &str, row: usize) -> Result<BTreeMap<String, &RawValue>, NestedJsonError> {
    serde_json::from_str(text).map_err(|_| InvalidRow(row))
}

/// Returns the error for the row that contains an element.
fn invalid_parent(offsets: &[i32], element: usize) -> NestedJsonError {
    InvalidRow(offsets.partition_point(|offset| *offset as usize <= element) - 1)
}

/// Parses the elements of lists or maps.
fn parse_elements(mut elements: StringBuilder, to: &DataType, offsets: &[i32]) -> ParseResult {
    match parse_values(&elements.finish(), to) {
        Err(InvalidRow(element)) => Err(invalid_parent(offsets, element)),
        other => other,
    }
}

fn parse_lists(texts: &StringArray, item: &FieldRef) -> ParseResult {
    let (mut elements, mut lengths) = (StringBuilder::new(), Vec::with_capacity(texts.len()));
    for (row, text) in texts.iter().enumerate() {
        let values: Vec<&RawValue> = serde_json::from_str(text.unwrap_or("[]")).map_err(|_| InvalidRow(row))?;
        lengths.push(values.len());
        for value in values {
            append_child(&mut elements, Some(value), row)?;
        }
    }
    let offsets = OffsetBuffer::<i32>::from_lengths(lengths);
    let elements = parse_elements(elements, item.data_type(), &offsets)?;
    Ok(Arc::new(ListArray::try_new(Arc::clone(item), offsets, elements, texts.nulls().cloned())?))
}

/// Parses maps that are written as objects, or as arrays of `[key, value]` pairs.
fn parse_maps(texts: &StringArray, entries: &FieldRef) -> ParseResult {
    let invalid_type = || ArrowError::SchemaError("the entries of a map must have a key and a value".to_owned());
    let (key_type, value_type) = types::entry_types(entries).ok_or_else(invalid_type)?;
    let (mut keys, mut values, mut lengths) = (StringBuilder::new(), StringBuilder::new(), Vec::with_capacity(texts.len()));
    for (row, text) in texts.iter().enumerate() {
        let text = text.unwrap_or("{}");
        if text.trim_start().starts_with('[') {
            let pairs: Vec<(&RawValue, &RawValue)> = serde_json::from_str(text).map_err(|_| InvalidRow(row))?;
            lengths.push(pairs.len());
            for (key, value) in pairs {
                append_child(&mut keys, Some(key), row)?;
                append_child(&mut values, Some(value), row)?;
            }
        } else {
            let members = split_object(text, row)?;
            lengths.push(members.len());
            for (key, value) in members {
                keys.append_value(key);
                append_child(&mut values, Some(value), row)?;
            }
        }
    }
    let offsets = OffsetBuffer::<i32>::from_lengths(lengths);
    let (keys, values) = (parse_elements(keys, key_type, &offsets)?, parse_elements(values, value_type, &offsets)?);
    if let Some(element) = (0..keys.len()).find(|element| keys.is_null(*element)) {
        return Err(invalid_parent(&offsets, element));
    }
    Ok(nested::new_map(entries, offsets, vec![keys, values], texts.nulls().cloned())?)
}

/// Parses objects as structs. Absent members are null, and other members are ignored.
fn parse_structs(texts: &StringArray, fields: &Fields) -> ParseResult {
    let mut columns: Vec<StringBuilder> = fields.iter().map(|_| StringBuilder::with_capacity(texts.len(), 0)).collect();
    for (row, text) in texts.iter().enumerate() {
        let members = split_object(text.unwrap_or("{}"), row)?;
        for (column, field) in columns.iter_mut().zip(fields) {
            append_child(column, members.get(field.name()).copied(), row)?;
        }
    }
    let arrays = columns.iter_mut().zip(fields).map(|(column, field)| parse_values(&column.finish(), field.data_type()));
    let arrays = arrays.collect::<Result<Vec<_>, _>>()?;
    Ok(Arc::new(StructArray::try_new_with_length(fields.clone(), arrays, texts.nulls().cloned(), texts.len())?))
}

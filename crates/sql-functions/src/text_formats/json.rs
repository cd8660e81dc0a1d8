//! JSON functions over strings. As in Spark, a malformed document gives null.

mod convert;
mod document;
mod extraction;
mod path;
mod records;
mod scanner;
mod schema;
mod variant;

use std::collections::BTreeSet;

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::DataType;
use datafusion::common::{Result, exec_err, plan_err};

use crate::polymorphic::{CallTypes, FunctionEntry, ScalarKernel, VARIADIC, scalar};
use crate::text_formats::text_options::TextFunction;
use crate::values::datum::{Datum, build_array};
use crate::values::types::{contains_type, list_of, map_types, parse_schema, parse_type, type_name};
use convert::TimeReader;
pub(crate) use convert::has_zone;
pub(crate) use document::JsonSyntax;
use document::JsonValue;
pub(crate) use records::RecordParser;
pub use schema::{InferredType, infer_schema};

#[rustfmt::skip]
pub(crate) const FUNCTIONS: &[FunctionEntry<ScalarKernel>] = &[
    scalar("get_json_object(json, path)", 2..=2, |call| resolve_strings(call, DataType::Utf8), extraction::extract_paths,
        "The part of a JSON document at a path such as '$.items[0].id', as a string."),
    scalar("json_array_length(json)", 1..=1, |call| resolve_strings(call, DataType::Int32), array_length,
        "The number of elements of a JSON array."),
    scalar("json_object_keys(json)", 1..=1, |call| resolve_strings(call, list_of(DataType::Utf8)), object_keys,
        "The keys of a JSON object."),
    scalar("from_json(json, schema)", 2..=VARIADIC, resolve_from_json, from_json,
        "Parses a JSON document with a schema such as 'id BIGINT, tags ARRAY<STRING>'."),
    scalar("to_json(x)", 1..=VARIADIC, resolve_to_json, to_json, "Writes a struct, an array or a map as JSON, without null struct fields."),
];

/// The functions that only the planner calls: one column of `json_tuple`, merged extractions, `from_json`, and those of VARIANT.
pub(crate) const OPERATORS: &[FunctionEntry<ScalarKernel>] = &[
    scalar("op_json_tuple(json, key)", 2..=2, |call| resolve_strings(call, DataType::Utf8), extraction::extract_keys, ""),
    scalar("op_json_keys(json, key, ...)", 2..=VARIADIC, extraction::resolve_fields, extraction::extract_keys, ""),
    scalar("op_json_paths(json, path, ...)", 2..=VARIADIC, extraction::resolve_fields, extraction::extract_paths, ""),
    scalar("op_from_json(json, schema)", 2..=VARIADIC, resolve_from_json, from_json_or_fail, ""),
    scalar("op_parse_json(json, is_try)", 2..=2, |call| resolve_fallible(call, DataType::Utf8), variant::parse_json, ""),
    scalar("op_variant_get(variant, path)", 2..=2, |call| resolve_strings(call, DataType::Utf8), variant::get, ""),
    scalar("op_variant_cast(variant, type, is_try)", 3..=3, resolve_variant_cast, variant::cast, ""),
    scalar("op_variant_to_json(variant)", 1..=1, |call| resolve_strings(call, DataType::Utf8), variant::to_json, ""),
];

/// Resolves a call that starts with a document and ends with the flag `is_try`.
fn resolve_fallible(call: &mut CallTypes<'_>, result: DataType) -> Result<DataType> {
    call.coerce(0, DataType::Utf8)?;
    call.coerce(call.types.len() - 1, DataType::Boolean)?;
    Ok(result)
}

fn resolve_variant_cast(call: &mut CallTypes<'_>) -> Result<DataType> {
    let target = parse_type(call.string_literal(1)?)?;
    if contains_type(&target, is_unreadable) {
        return plan_err!(
            "cannot cast a VARIANT to {}; choose a type without intervals, and with strings as keys",
            type_name(&target)
        );
    }
    resolve_fallible(call, target)
}

fn resolve_strings(call: &mut CallTypes<'_>, result: DataType) -> Result<DataType> {
    (0..2).try_for_each(|index| call.coerce(index, DataType::Utf8))?;
    Ok(result)
}

/// Applies `convert` to the row number and text of each document that is not null.
fn map_documents<'a>(
    documents: &'a ArrayRef,
    result: &DataType,
    convert: &mut dyn FnMut(usize, &'a str) -> Option<Datum<'a>>,
) -> Result<ArrayRef> {
    let rows = documents.as_string::<i32>().iter().enumerate();
    build_array(rows.map(|(row, text)| text.and_then(|text| convert(row, text)).unwrap_or(Datum::Null)).collect(), result)
}

fn array_length(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    map_documents(&args[0], result, &mut |_, text| match JsonValue::parse(text, JsonSyntax::CONTROL_CHARACTERS)? {
        JsonValue::Array(items) => Some(Datum::Integer(items.len() as i64)),
        _ => None,
    })
}

fn object_keys(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    map_documents(&args[0], result, &mut |_, text| match JsonValue::parse(text, JsonSyntax::CONTROL_CHARACTERS)? {
        JsonValue::Object(members) => Some(Datum::Nested(members.into_iter().map(|(key, _)| Datum::String(key)).collect())),
        _ => None,
    })
}

fn is_interval(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Interval(_) | DataType::Duration(_))
}

pub(crate) fn is_unreadable(data_type: &DataType) -> bool {
    is_interval(data_type) || map_types(data_type).is_some_and(|(key, _)| *key != DataType::Utf8)
}

fn resolve_from_json(call: &mut CallTypes<'_>) -> Result<DataType> {
    let schema = parse_schema(call.string_literal(1)?)?;
    if !schema.is_nested() || contains_type(&schema, is_unreadable) {
        let name = type_name(&schema);
        return plan_err!("from_json cannot read {name}; it reads structs, arrays and maps with string keys, without intervals");
    }
    if matches!(&schema, DataType::Struct(fields) if fields.find("_corrupt_record").is_some()) {
        return plan_err!(
            "from_json does not fill _corrupt_record; find malformed documents with get_json_object(json, '$') IS NULL"
        );
    }
    if contains_type(&schema, repeats_field) {
        return plan_err!("the schema {} of from_json repeats a field name; remove one of the fields", type_name(&schema));
    }
    TextFunction::FromJson.check_options(call)?;
    resolve_strings(call, schema)
}

fn repeats_field(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Struct(fields) if fields.iter().map(|field| field.name()).collect::<BTreeSet<_>>().len() < fields.len())
}

fn from_json(args: &[ArrayRef], schema: &DataType) -> Result<ArrayRef> {
    read_documents(args, schema, &mut |_| {})
}

/// Reads the documents of a call of `from_json`, and passes the malformed ones to `report`.
fn read_documents<'a>(args: &'a [ArrayRef], schema: &DataType, report: &mut dyn FnMut(&'a str)) -> Result<ArrayRef> {
    let options = TextFunction::FromJson.read_options(args)?;
    let mut reader = TimeReader { options: &options, error: None };
    let values = map_documents(&args[0], schema, &mut |_, text| {
        let parsed = JsonValue::parse(text, JsonSyntax::NON_FINITE);
        if parsed.is_none() {
            report(text);
        }
        convert::read_document(&mut reader, text, parsed, schema)
    });
    reader.error.map_or(values, Err)
}

/// Does the same as [`from_json`], but fails for a malformed document of which Spark might keep some fields.
fn from_json_or_fail(args: &[ArrayRef], schema: &DataType) -> Result<ArrayRef> {
    let is_read = |text: &str, key: &str| match schema {
        DataType::Struct(fields) => text.trim_ascii_start().starts_with('{') && fields.find(key).is_some(),
        _ => contains_type(schema, |part| matches!(part, DataType::Struct(_) | DataType::Map(..))),
    };
    let mut damaged_key = None;
    let values = read_documents(args, schema, &mut |text| {
        if damaged_key.is_none() {
            damaged_key = document::find_resumable_error(text).filter(|key| is_read(text, key));
        }
    });
    match damaged_key {
        None => values,
        Some(key) => exec_err!(
            "from_json found a syntax error inside the value of `{key:.60}`, after which Spark may keep some fields; to read such a \
             document as null, write from_json(get_json_object(json, '$'), schema)"
        ),
    }
}

fn resolve_to_json(call: &mut CallTypes<'_>) -> Result<DataType> {
    let is_unsupported = |part: &DataType| {
        is_interval(part)
            || map_types(part).is_some_and(|(key, _)| key.is_nested() || key.is_temporal() || *key == DataType::Binary)
    };
    if !call.types[0].is_nested() || contains_type(&call.types[0], is_unsupported) {
        return call.reject(0, "a struct, an array or a map with strings or numbers as keys, without intervals");
    }
    TextFunction::ToJson.check_options(call)?;
    Ok(DataType::Utf8)
}

fn to_json(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    let options = TextFunction::ToJson.read_options(args)?;
    let mut rows = vec![Datum::Null; args[0].len()];
    for (row, document) in rows.iter_mut().enumerate().filter(|(row, _)| args[0].is_valid(*row)) {
        let mut text = String::new();
        convert::write_value(&Datum::read(&args[0], row)?, args[0].data_type(), &options, &mut text)?;
        *document = Datum::String(text.into());
    }
    build_array(rows, result)
}

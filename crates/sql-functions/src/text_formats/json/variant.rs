//! The kernels of VARIANT values, which are held as valid JSON text whose numbers keep their spelling.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::DataType;
use datafusion::common::{Result, exec_err};

use super::document::{JsonSyntax, JsonValue, descend};
use super::path::PathStep;
use crate::values::cast::{can_cast, convert};
use crate::values::datum::{Datum, build_array};
use crate::values::types::{map_types, type_name};

/// Applies `compute` to the row number and the text of each value that is not null.
fn map_texts<'a>(
    texts: &'a ArrayRef,
    result: &DataType,
    compute: &dyn Fn(usize, &'a str) -> Result<Datum<'a>>,
) -> Result<ArrayRef> {
    let rows = texts.as_string::<i32>().iter().enumerate();
    build_array(rows.map(|(row, text)| text.map_or(Ok(Datum::Null), |text| compute(row, text))).collect::<Result<_>>()?, result)
}

fn read(text: &str) -> Result<JsonValue<'_>> {
    if let Some(mut value) = JsonValue::parse(text, JsonSyntax::STANDARD)
        && normalize(&mut value)
    {
        return Ok(value);
    }
    exec_err!("parse_json found malformed JSON or a repeated key in '{text:.100}'; use try_parse_json to get null for it")
}

/// Sorts keys as Java does, and returns whether they are unique.
fn normalize(value: &mut JsonValue<'_>) -> bool {
    descend(|| match value {
        JsonValue::Array(items) => items.iter_mut().all(normalize),
        JsonValue::Object(members) => {
            members.sort_by(|a, b| a.0.encode_utf16().cmp(b.0.encode_utf16()));
            members.windows(2).all(|pair| pair[0].0 != pair[1].0) && members.iter_mut().all(|(_, member)| normalize(member))
        }
        _ => true,
    })
}

/// Returns a number as Spark stores it: as a decimal without trailing zeros if it has no exponent and fits, else as a double.
fn read_number(text: &str) -> JsonValue<'_> {
    let digits = text.trim_start_matches(['-', '0']).bytes().filter(u8::is_ascii_digit).count();
    if digits > 38 || text.contains(['e', 'E']) {
        return JsonValue::Float(text, text.parse().unwrap_or(f64::NAN));
    }
    JsonValue::Integer(if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.') } else { text })
}

/// Replaces each number. The text of a [`JsonValue::Integer`] is printed unchanged, so it can stand for any number.
fn replace_numbers<'a>(value: &mut JsonValue<'a>, replace: fn(&'a str) -> JsonValue<'a>) {
    descend(|| match *value {
        JsonValue::Integer(text) | JsonValue::Float(text, _) => *value = replace(text),
        JsonValue::Array(ref mut items) => items.iter_mut().for_each(|item| replace_numbers(item, replace)),
        JsonValue::Object(ref mut members) => members.iter_mut().for_each(|(_, member)| replace_numbers(member, replace)),
        _ => {}
    });
}

fn print<'a>(mut value: JsonValue<'a>, number: fn(&'a str) -> JsonValue<'a>) -> Datum<'a> {
    replace_numbers(&mut value, number);
    Datum::String(value.print(/* escapes_emoji */ false).into())
}

pub(super) fn parse_json(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    map_texts(&args[0], result, &|row, text| match read(text) {
        Err(_) if args[1].as_boolean().value(row) => Ok(Datum::Null),
        other => other.map(|_| Datum::String(text.into())),
    })
}

pub(super) fn to_json(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    map_texts(&args[0], result, &|_, text| Ok(print(read(text)?, read_number)))
}

/// Parses a path. Unlike in `get_json_object`, spaces and `*` belong to keys, and both kinds of quotes are allowed.
fn parse_path(path: &str) -> Option<Vec<PathStep<'_>>> {
    let mut rest = path.strip_prefix('$')?;
    let mut steps = Vec::new();
    while !rest.is_empty() {
        let (step, after) = if let Some(text) = rest.strip_prefix('.') {
            let (key, after) = text.split_at(text.find(['.', '[']).unwrap_or(text.len()));
            (!key.is_empty()).then_some((PathStep::Key(key), after))?
        } else if rest.starts_with("['") || rest.starts_with("[\"") {
            let (key, after) = rest[2..].split_once(&rest[1..2])?;
            (PathStep::Key(key), after.strip_prefix(']')?)
        } else {
            let (index, after) = rest.strip_prefix('[')?.split_once(']')?;
            (PathStep::Index(index.parse().ok()?), after)
        };
        steps.push(step);
        rest = after;
    }
    Some(steps)
}

pub(super) fn get(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    let paths = args[1].as_string::<i32>();
    map_texts(&args[0], result, &|row, text| {
        if paths.is_null(row) {
            return Ok(Datum::Null);
        }
        let Some(steps) = parse_path(paths.value(row)) else {
            return exec_err!("the VARIANT path '{:.100}' is not valid; write one such as '$.items[0].id'", paths.value(row));
        };
        let part = steps.into_iter().try_fold(read(text)?, |value, step| match (value, step) {
            (JsonValue::Array(items), PathStep::Index(index)) => items.into_iter().nth(index),
            (JsonValue::Object(members), PathStep::Key(key)) => members.into_iter().find(|m| m.0 == key).map(|m| m.1),
            _ => None,
        });
        Ok(part.map_or(Datum::Null, |part| print(part, JsonValue::Integer)))
    })
}

pub(super) fn cast(args: &[ArrayRef], result: &DataType) -> Result<ArrayRef> {
    map_texts(&args[0], result, &|row, text| {
        let mut value = read(text)?;
        replace_numbers(&mut value, read_number);
        cast_value(&value, result, args[2].as_boolean().value(row))
    })
}

fn cast_value<'a>(value: &JsonValue<'a>, to: &DataType, is_try: bool) -> Result<Datum<'a>> {
    let cast_part = |part: &JsonValue<'a>, to: &DataType| descend(|| cast_value(part, to, is_try));
    let cast_scalar = |scalar: Datum<'a>, from: DataType| {
        if can_cast(&from, to) {
            convert(scalar, &from, to, /* null_on_failure */ true)
        } else {
            Ok(Datum::Null)
        }
    };
    let converted = match (value, to, map_types(to)) {
        (JsonValue::Null, ..) => return Ok(Datum::Null),
        (JsonValue::Boolean(truth), ..) => cast_scalar(Datum::Boolean(*truth), DataType::Boolean)?,
        (JsonValue::String(text), ..) => cast_scalar(Datum::String(text.clone()), DataType::Utf8)?,
        (JsonValue::Float(_, number), ..) => cast_scalar(Datum::Float(*number), DataType::Float64)?,
        (_, DataType::Utf8, _) => Datum::String(value.print(/* escapes_emoji */ false).into()),
        (JsonValue::Integer(text), ..) => {
            let scale = text.split_once('.').map_or(0, |(_, fraction)| fraction.len() as i8);
            cast_scalar(text.replace('.', "").parse().map_or(Datum::Null, Datum::Decimal), DataType::Decimal128(38, scale))?
        }
        (JsonValue::Array(items), DataType::List(field), _) => {
            Datum::Nested(items.iter().map(|item| cast_part(item, field.data_type())).collect::<Result<_>>()?)
        }
        (JsonValue::Object(members), DataType::Struct(fields), _) => {
            let values = fields.iter().map(|field| match members.iter().find(|member| member.0 == field.name().as_str()) {
                Some((_, member)) => cast_part(member, field.data_type()),
                None => Ok(Datum::Null),
            });
            Datum::Nested(values.collect::<Result<_>>()?)
        }
        (JsonValue::Object(members), _, Some((DataType::Utf8, value_type))) => {
            let entries = members.iter().map(|(key, member)| {
                cast_part(member, value_type).map(|member| Datum::Nested(vec![Datum::String(key.clone()), member]))
            });
            Datum::Nested(entries.collect::<Result<_>>()?)
        }
        _ => Datum::Null,
    };
    if converted == Datum::Null && !is_try {
        let shown = value.print(/* escapes_emoji */ false);
        return exec_err!("cannot cast the VARIANT {shown:.100} to {}; use try_variant_get to get null for it", type_name(to));
    }
    Ok(converted)
}

//! Substring search, extraction, trimming and padding. Positions start at 1, and count characters or, in binary values, bytes.

use std::ops::Range;

use arrow::datatypes::DataType;
use datafusion::common::Result;

use super::entry::Parameter::{Int, Text, TextOrBytes};
use super::entry::{BOOLEAN, INT, LIKE_FIRST, STRING, ScalarEntry, null_aware, strict};
use super::row::{Row, RowResult, value};
use crate::polymorphic::CallTypes;
use crate::values::datum::Datum;

const TO_THE_END: i64 = i32::MAX as i64;

pub(super) static FUNCTIONS: &[ScalarEntry] = &[
    strict("substring(s, start[, length])", &[TextOrBytes, Int, Int], LIKE_FIRST, |r| {
        substring(r, r.int(1), r.int_or(2, TO_THE_END))
    })
    .aliased(&["substr"]),
    strict("left(s, length)", &[TextOrBytes, Int], LIKE_FIRST, |r| substring(r, 1, r.int(1))),
    strict("right(s, length)", &[Text, Int], STRING, |r| substring(r, -r.int(1), r.int(1))),
    strict(
        "overlay(s, replacement, start[, length])",
        &[TextOrBytes, TextOrBytes, Int, Int],
        |call| unify_text(call, 0..2),
        overlay,
    ),
    strict("lpad(s, length[, padding])", &[TextOrBytes, Int, TextOrBytes], resolve_pad, |r| pad(r, true)),
    strict("rpad(s, length[, padding])", &[TextOrBytes, Int, TextOrBytes], resolve_pad, |r| pad(r, false)),
    strict("trim([characters, ]s)", &[Text, Text], STRING, |r| value(last_text(r).trim_matches(|c: char| is_trimmed(r, c)))),
    strict("ltrim([characters, ]s)", &[Text, Text], STRING, |r| {
        value(last_text(r).trim_start_matches(|c: char| is_trimmed(r, c)))
    }),
    strict("rtrim([characters, ]s)", &[Text, Text], STRING, |r| value(last_text(r).trim_end_matches(|c: char| is_trimmed(r, c)))),
    strict("btrim(s[, characters])", &[Text, Text], STRING, |r| {
        value(r.text(0).trim_matches(|c: char| r.text_or(1, " ").contains(c)))
    }),
    strict("contains(s, part)", &[TextOrBytes; 2], BOOLEAN, contains),
    strict("startswith(s, prefix)", &[TextOrBytes; 2], BOOLEAN, |r| value(r.bytes(0).starts_with(r.bytes(1))))
        .described("Whether a string starts with a prefix."),
    strict("endswith(s, suffix)", &[TextOrBytes; 2], BOOLEAN, |r| value(r.bytes(0).ends_with(r.bytes(1))))
        .described("Whether a string ends with a suffix."),
    strict("instr(s, part)", &[Text, Text], INT, |r| value(find_position(r.text(0), r.text(1), 1))),
    null_aware("locate(part, s[, start])", &[Text, Text, Int], INT, locate)
        .aliased(&["position"])
        .described("The position of a substring, counted from 1, or 0 if it does not occur."),
    strict("find_in_set(item, items)", &[Text, Text], INT, |r| {
        value(r.text(1).split(',').position(|item| item == r.text(0)).map_or(0_usize, |index| index + 1))
    }),
    strict("replace(s, part[, replacement])", &[Text; 3], STRING, replace),
    strict("split_part(s, delimiter, n)", &[Text, Text, Int], STRING, split_part),
    strict("substring_index(s, delimiter, n)", &[Text, Text, Int], STRING, |r| {
        value(substring_index(r.text(0), r.text(1), r.int(2)))
    }),
];

/// Casts a range of the arguments to strings unless all of them are binary, and returns their type.
pub(super) fn unify_text(call: &mut CallTypes<'_>, indices: Range<usize>) -> Result<DataType> {
    let indices = indices.start..indices.end.min(call.types.len());
    if !indices.is_empty() && indices.clone().all(|index| call.types[index] == DataType::Binary) {
        return Ok(DataType::Binary);
    }
    for index in indices {
        Text.coerce(call, index)?;
    }
    Ok(DataType::Utf8)
}

/// Returns bytes as a value of the result type.
pub(super) fn text_or_bytes<'a>(r: &Row<'a>, bytes: Vec<u8>) -> RowResult<'a> {
    match r.result_type {
        DataType::Binary => value(bytes),
        _ => value(r.require(String::from_utf8(bytes).ok(), "the result is not valid UTF-8")?),
    }
}

/// Returns the number of characters of a string argument, or of bytes of a binary one.
pub(super) fn count_units(r: &Row<'_>, index: usize) -> usize {
    if let Datum::String(text) = &r.values[index] { text.chars().count() } else { r.bytes(index).len() }
}

/// Returns the byte offset after at most `count` characters.
pub(super) fn skip_characters(text: &str, count: usize) -> usize {
    text.char_indices().nth(count).map_or(text.len(), |(offset, _)| offset)
}

/// Returns a part of an argument. A negative start counts from the end, and 0 means 1.
fn slice<'a>(r: &Row<'a>, index: usize, start: i64, length: i64) -> &'a [u8] {
    let first = if start < 0 { count_units(r, index) as i64 + start } else { (start - 1).max(0) };
    let bytes = r.bytes(index);
    let offset = |units: i64| match &r.values[index] {
        Datum::String(text) => skip_characters(text, units.max(0) as usize),
        _ => bytes.len().min(units.max(0) as usize),
    };
    &bytes[offset(first)..offset(first + length.max(0))]
}

fn substring<'a>(r: &Row<'a>, start: i64, length: i64) -> RowResult<'a> {
    text_or_bytes(r, slice(r, 0, start, length).to_vec())
}

fn overlay<'a>(r: &Row<'a>) -> RowResult<'a> {
    let length = if r.int_or(3, -1) < 0 { count_units(r, 1) as i64 } else { r.int(3) };
    text_or_bytes(r, [slice(r, 0, 1, r.int(2) - 1), r.bytes(1), slice(r, 0, r.int(2) + length, TO_THE_END)].concat())
}

fn resolve_pad(call: &mut CallTypes<'_>) -> Result<DataType> {
    if call.types.get(2).is_some_and(|padding| *padding != call.types[0]) {
        Text.coerce(call, 0)?;
        Text.coerce(call, 2)?;
    }
    Ok(call.types[0].clone())
}

fn pad<'a>(r: &Row<'a>, on_the_left: bool) -> RowResult<'a> {
    let (kept, missing) = (slice(r, 0, 1, r.int(1)), r.count(1).saturating_sub(count_units(r, 0)));
    r.check_size(missing)?;
    let padding: Vec<u8> = match r.result_type {
        DataType::Binary if r.has(2) => r.bytes(2).iter().copied().cycle().take(missing).collect(),
        DataType::Binary => vec![0; missing],
        _ => r.text_or(2, " ").chars().cycle().take(missing).collect::<String>().into_bytes(),
    };
    let parts = if on_the_left { [padding.as_slice(), kept] } else { [kept, padding.as_slice()] };
    text_or_bytes(r, parts.concat())
}

fn last_text<'a>(r: &Row<'a>) -> &'a str {
    r.text(r.values.len() - 1)
}

fn is_trimmed(r: &Row<'_>, c: char) -> bool {
    if r.has(1) { r.text(0).contains(c) } else { c == ' ' }
}

fn contains<'a>(r: &Row<'a>) -> RowResult<'a> {
    let part = r.bytes(1);
    match r.values[..] {
        [Datum::String(_), Datum::String(_)] => value(r.text(0).contains(r.text(1))),
        _ => value(part.is_empty() || r.bytes(0).windows(part.len()).any(|window| window == part)),
    }
}

fn find_position(text: &str, part: &str, start: usize) -> usize {
    if start == 0 || part.is_empty() {
        return start.min(1);
    }
    let rest = &text[skip_characters(text, start - 1)..];
    rest.find(part).map_or(0, |offset| start + rest[..offset].chars().count())
}

fn locate<'a>(r: &Row<'a>) -> RowResult<'a> {
    match r.values[..] {
        [_, _, Datum::Null] => value(0_i64),
        [Datum::Null, ..] | [_, Datum::Null, ..] => Ok(Datum::Null),
        _ => value(find_position(r.text(1), r.text(0), r.int_or(2, 1).max(0) as usize)),
    }
}

fn replace<'a>(r: &Row<'a>) -> RowResult<'a> {
    let (text, part, replacement) = (r.text(0), r.text(1), r.text(2));
    if part.is_empty() {
        return value(text);
    }
    if replacement.len() > part.len() {
        r.check_size(text.matches(part).count().saturating_mul(replacement.len()))?;
    }
    value(text.replace(part, replacement))
}

fn split_part<'a>(r: &Row<'a>) -> RowResult<'a> {
    let parts = || r.text(0).splitn(if r.text(1).is_empty() { 1 } else { usize::MAX }, r.text(1));
    let index = match r.int(2) {
        0 => return r.fail("the first part is 1, and the last is -1"),
        n if n > 0 => Some(n as usize - 1),
        n => parts().count().checked_sub(n.unsigned_abs() as usize),
    };
    value(index.and_then(|index| parts().nth(index)).unwrap_or_default())
}

fn substring_index<'a>(text: &'a str, delimiter: &str, count: i64) -> &'a str {
    if delimiter.is_empty() || count == 0 {
        return "";
    }
    // Occurrences of the delimiter may overlap.
    let mut offsets = (0..text.len()).filter(|offset| text.as_bytes()[*offset..].starts_with(delimiter.as_bytes()));
    let skipped = count.unsigned_abs() as usize - 1;
    match count > 0 {
        true => offsets.nth(skipped).map_or(text, |offset| &text[..offset]),
        false => offsets.nth_back(skipped).map_or(text, |offset| &text[offset + delimiter.len()..]),
    }
}

//! JSON files that hold a whole table in a single object: the `orient` layouts of pandas' `to_json`, an array wrapped
//! in an API response, and GeoJSON. They are rewritten as a sequence of records.
//!
//! This module also replaces the non-standard `NaN` and `Infinity` that Python writes.

use std::fmt::Write;

use serde_json::value::RawValue;

use super::{JsonObject, JsonString, MAX_RECORD_BYTES};

/// A key of a JSON object with its unparsed value.
type Field<'a> = (JsonString<'a>, &'a RawValue);

/// The column for a non-default pandas index. pandas uses the same name in Parquet files.
const INDEX_COLUMN: &str = "\"__index_level_0__\"";

/// The reason why a record was not rewritten as a table.
enum RewriteFailure {
    /// The object is an ordinary record.
    NotATable,
    /// Repeating the column names in every row would take too much memory.
    TooLarge,
}

/// Rewrites a file's only object as a sequence of records if it has the layout of a table. Returns `None` for an
/// ordinary record.
///
/// # Errors
/// The table is too large to be rewritten in memory.
pub(super) fn table_to_records(record: &JsonObject<'_>) -> Result<Option<String>, String> {
    match rewrite(record) {
        Ok(table) => Ok(Some(table)),
        Err(RewriteFailure::NotATable) => Ok(None),
        Err(RewriteFailure::TooLarge) => {
            Err("the table is too large to be read from a single JSON object; write one record per line, \
            in pandas with `to_json(path, orient=\"records\", lines=True)`"
                .to_owned())
        }
    }
}

/// Rejects a table whose column names, repeated in every row, exceed the size limit of a record.
fn check_size<'a>(names: impl Iterator<Item = &'a String>, rows: usize) -> Result<(), RewriteFailure> {
    let bytes = names.map(String::len).sum::<usize>().saturating_mul(rows);
    if bytes > MAX_RECORD_BYTES { Err(RewriteFailure::TooLarge) } else { Ok(()) }
}

/// Detects the layout of the object and converts it to JSON records.
fn rewrite(record: &JsonObject<'_>) -> Result<String, RewriteFailure> {
    let fields = &record.0;
    let field_value = |name: &str| fields.iter().find(|(JsonString(key), _)| key == name).map(|(_, value)| value.get());
    let is_record_array = |text: &str| text.strip_prefix('[').is_some_and(|rest| rest.trim_start().starts_with('{'));
    match &fields[..] {
        // A single field that wraps an array of records.
        [(_, list)] if is_record_array(list.get()) => return Ok(list.get().to_owned()),
        // GeoJSON.
        _ if field_value("type") == Some("\"FeatureCollection\"") => {
            return field_value("features").map(str::to_owned).ok_or(RewriteFailure::NotATable);
        }
        // pandas' `orient="table"`.
        _ if field_value("schema").is_some_and(|text| text.starts_with('{')) && fields.len() == 2 => {
            return field_value("data").map(str::to_owned).ok_or(RewriteFailure::NotATable);
        }
        _ => {}
    }
    // pandas' `orient="split"`.
    if let (Some(columns), Some(data)) = (field_value("columns"), field_value("data"))
        && fields.iter().all(|(JsonString(key), _)| ["columns", "index", "data"].contains(&key.as_ref()))
    {
        return from_split_orient(columns, data);
    }
    // In the remaining pandas layouts, every value is an object.
    if fields.is_empty() || !fields.iter().all(|(_, value)| value.get().starts_with('{')) {
        return Err(RewriteFailure::NotATable);
    }
    if has_integer_keys(fields) {
        return from_index_orient(fields).ok_or(RewriteFailure::NotATable);
    }
    from_columns_orient(fields)
}

/// Returns whether all keys are integers, like the row labels of a pandas index.
fn has_integer_keys(fields: &[Field<'_>]) -> bool {
    !fields.is_empty() && fields.iter().all(|(JsonString(key), _)| is_integer_key(key))
}

/// Returns whether a key is a non-negative JSON integer. Leading zeros, as in `007`, are not allowed.
fn is_integer_key(key: &str) -> bool {
    !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_digit()) && (key == "0" || !key.starts_with('0'))
}

/// Returns the index label of each row, or `None` for every row if the index is the default `0, 1, 2, ...`.
fn index_labels<'a>(rows: &'a [Field<'_>]) -> impl Iterator<Item = Option<&'a str>> {
    let is_default_index = rows.iter().enumerate().all(|(position, (JsonString(key), _))| *key == position.to_string());
    rows.iter().map(move |(JsonString(key), _)| (!is_default_index).then_some(&**key))
}

/// Rewrites pandas' `orient="index"`: `{"0": {"a": 1, "b": 3}, "1": {"a": 2, "b": 4}}`.
fn from_index_orient(fields: &[Field<'_>]) -> Option<String> {
    let row = |((_, value), label): (&Field<'_>, Option<&str>)| {
        let row: JsonObject<'_> = serde_json::from_str(value.get()).ok()?;
        let names = row.0.iter().map(|(name, _)| quoted(&name.0)).collect::<Option<Vec<_>>>()?;
        Some(format_record(names.iter().map(String::as_str).zip(row.0.iter().map(|(_, value)| value.get())), label))
    };
    fields.iter().zip(index_labels(fields)).map(row).collect()
}

/// Rewrites pandas' `orient="columns"`: `{"a": {"0": 1, "1": 2}, "b": {"0": 3, "1": 4}}`.
fn from_columns_orient(fields: &[Field<'_>]) -> Result<String, RewriteFailure> {
    let columns =
        fields.iter().map(|(name, value)| Some((quoted(&name.0)?, serde_json::from_str::<JsonObject<'_>>(value.get()).ok()?)));
    let columns: Vec<(String, JsonObject<'_>)> = columns.collect::<Option<_>>().ok_or(RewriteFailure::NotATable)?;
    let rows = &columns.first().ok_or(RewriteFailure::NotATable)?.1.0;
    let has_same_index =
        |column: &JsonObject<'_>| rows.iter().map(|(name, _)| &name.0).eq(column.0.iter().map(|(name, _)| &name.0));
    if !has_integer_keys(rows) || !columns.iter().all(|(_, column)| has_same_index(column)) {
        return Err(RewriteFailure::NotATable);
    }
    check_size(columns.iter().map(|(name, _)| name), rows.len())?;
    let row = |(position, label): (usize, Option<&str>)| {
        format_record(columns.iter().map(|(name, column)| (name.as_str(), column.0[position].1.get())), label)
    };
    Ok(index_labels(rows).enumerate().map(row).collect())
}

/// Rewrites pandas' `orient="split"`: `{"columns": ["a"], "data": [[1], [2]]}`.
fn from_split_orient(columns: &str, data: &str) -> Result<String, RewriteFailure> {
    let names: Vec<&RawValue> = serde_json::from_str(columns).map_err(|_| RewriteFailure::NotATable)?;
    let names: Vec<String> = names
        .iter()
        .map(|name| if name.get().starts_with('"') { name.get().to_owned() } else { format!("{:?}", name.get()) })
        .collect();
    let rows: Vec<Vec<&RawValue>> = serde_json::from_str(data).map_err(|_| RewriteFailure::NotATable)?;
    if rows.iter().any(|row| row.len() != names.len()) {
        return Err(RewriteFailure::NotATable);
    }
    check_size(names.iter(), rows.len())?;
    Ok(rows
        .iter()
        .map(|row| format_record(names.iter().map(String::as_str).zip(row.iter().map(|value| value.get())), None))
        .collect())
}

/// Formats a name as a JSON string.
fn quoted(name: &str) -> Option<String> {
    serde_json::to_string(name).ok()
}

/// Formats one JSON line from quoted names and raw values, with the index label as a last field if there is one.
fn format_record<'a>(fields: impl Iterator<Item = (&'a str, &'a str)>, label: Option<&'a str>) -> String {
    let mut text = String::from("{");
    for (position, (name, value)) in fields.chain(label.map(|label| (INDEX_COLUMN, label))).enumerate() {
        let comma = if position > 0 { "," } else { "" };
        // Writing to a `String` cannot fail.
        let _ = write!(text, "{comma}{name}:{value}");
    }
    text + "}\n"
}

/// Replaces Python's bare `NaN` with `null`, and `Infinity` and `-Infinity` with strings. `text` must start outside a
/// JSON string. Returns `None` if there is nothing to replace.
pub(super) fn replace_non_finite_literals(text: &[u8]) -> Option<Vec<u8>> {
    const REPLACEMENTS: [(&[u8], &[u8]); 3] =
        [(b"NaN", b"null"), (b"-Infinity", b"\"-Infinity\""), (b"Infinity", b"\"Infinity\"")];
    let (mut output, mut copied_until, mut position, mut in_string) = (Vec::new(), 0, 0, false);
    while position < text.len() {
        match text[position] {
            b'\\' if in_string => position += 1,
            b'"' => in_string = !in_string,
            b'N' | b'-' | b'I' if !in_string => {
                if let Some((literal, replacement)) =
                    REPLACEMENTS.iter().find(|(literal, _)| text[position..].starts_with(literal))
                {
                    output.extend_from_slice(&text[copied_until..position]);
                    output.extend_from_slice(replacement);
                    position += literal.len();
                    copied_until = position;
                    continue;
                }
            }
            _ => {}
        }
        position += 1;
    }
    output.extend_from_slice(&text[copied_until..]);
    (copied_until > 0).then_some(output)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn read(text: &str) -> Option<String> {
        table_to_records(&serde_json::from_str(text).unwrap()).unwrap()
    }

    #[test]
    fn pandas_orients_are_rewritten_as_records() {
        let expected = "{\"a\":1,\"b\":\"x\"}\n{\"a\":2,\"b\":null}\n";
        for text in [
            r#"{"a":{"0":1,"1":2},"b":{"0":"x","1":null}}"#,
            r#"{"0":{"a":1,"b":"x"},"1":{"a":2,"b":null}}"#,
            r#"{"columns":["a","b"],"index":[0,7],"data":[[1,"x"],[2,null]]}"#,
        ] {
            assert_eq!(read(text).unwrap(), expected, "{text}");
        }
        for text in [r#"{"a":{"7":1}}"#, r#"{"7":{"a":1}}"#] {
            assert_eq!(read(text).unwrap(), "{\"a\":1,\"__index_level_0__\":7}\n", "{text}");
        }
        assert_eq!(read(r#"{"schema":{"fields":[]},"data":[{"a":1}]}"#).unwrap(), r#"[{"a":1}]"#);
        assert_eq!(read(r#"{"result":[ {"a":1}]}"#).unwrap(), r#"[ {"a":1}]"#);
        assert_eq!(read(r#"{"type":"FeatureCollection","features":[{"a":1}]}"#).unwrap(), r#"[{"a":1}]"#);
    }

    #[test]
    fn ordinary_records_are_not_rewritten() {
        for text in [
            "{}",
            r#"{"a":1}"#,
            r#"{"user":{"age":3}}"#,
            r#"{"id":7,"items":[{"n":1}]}"#,
            r#"{"a":{"0":1},"b":{"1":1}}"#,
            r#"{"tags":[1]}"#,
            r#"{"007":{"a":1}}"#,
        ] {
            assert_eq!(read(text), None, "{text}");
        }
    }

    #[test]
    fn python_nan_and_infinity_become_valid_json() {
        let text = br#"{"a":NaN,"NaN":"\"NaN","b":[-Infinity,Infinity,-1]}"#;
        let expected = r#"{"a":null,"NaN":"\"NaN","b":["-Infinity","Infinity",-1]}"#;
        assert_eq!(String::from_utf8(replace_non_finite_literals(text).unwrap()).unwrap(), expected);
        assert_eq!(replace_non_finite_literals(br#"{"a":"NaN"}"#), None);
    }
}

//! Bodies of requests and answers, whatever the protocol: JSON, CSV, Arrow's stream.

mod stream;

use std::collections::BTreeMap;

use axum::http::{HeaderMap, StatusCode, header};
use serde_json::Value;
use sheaf_score::columns::Given;

use crate::json_response::JSON;
use crate::refusal::{Refusal, bad};
pub use stream::{arrow, of_arrow};

/// The HTTP header that gives the length of the JSON part of a body.
pub const HEADER_LENGTH: &str = "inference-header-content-length";

const ARROW: &str = "application/vnd.apache.arrow.stream";
/// Rows of a request, and rows times columns.
const MOST_ROWS: usize = 1 << 20;
const MOST_VALUES: usize = 1 << 25;

/// How a body is written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Form {
    Json,
    Csv,
    Arrow,
}

impl Form {
    /// That of a request, and that of its answer.
    pub fn of(headers: &HeaderMap) -> Result<(Self, Self), Refusal> {
        let text = |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().to_ascii_lowercase();
        let unknown =
            |what: String| Err(Refusal(StatusCode::UNSUPPORTED_MEDIA_TYPE, format!("{what}; send {JSON}, text/csv or {ARROW}")));
        if !matches!(text(header::CONTENT_ENCODING).as_str(), "" | "identity") {
            return unknown("packed bodies are not read".into());
        }
        let asked = match text(header::CONTENT_TYPE).split(';').next().unwrap_or_default().trim() {
            // The body of a request with binary tensors begins with JSON, whatever its content type.
            _ if headers.contains_key(HEADER_LENGTH) => Form::Json,
            // The last one is what `curl -d` says of anything.
            "" | JSON | "application/x-www-form-urlencoded" => Form::Json,
            "text/csv" => Form::Csv,
            ARROW => Form::Arrow,
            other => return unknown(format!("`{other}` is not read")),
        };
        let accepts = text(header::ACCEPT);
        Ok((
            asked,
            if accepts.contains(ARROW) || (asked == Form::Arrow && !accepts.contains(JSON)) { Form::Arrow } else { Form::Json },
        ))
    }
}

pub fn few_enough(rows: usize, columns: usize) -> Result<(), Refusal> {
    let message = || format!("a request has at most {MOST_ROWS} rows and {MOST_VALUES} values; send several");
    (rows <= MOST_ROWS && rows * columns <= MOST_VALUES)
        .then_some(())
        .ok_or_else(|| Refusal(StatusCode::PAYLOAD_TOO_LARGE, message()))
}

/// JSON, also as Python writes it: `NaN` is a missing value, `Infinity` a number.
pub fn parse(bytes: &[u8]) -> Result<Value, Refusal> {
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    serde_json::from_slice(bytes)
        .or_else(|_| serde_json::from_slice(&strict(bytes)))
        .map_err(|e| bad(format!("the body is no JSON: {e}")))
}

fn strict(mut bytes: &[u8]) -> Vec<u8> {
    const WORDS: [(&[u8], &[u8]); 3] = [(b"NaN", b"null"), (b"Infinity", b"\"inf\""), (b"-Infinity", b"\"-inf\"")];
    let (mut out, mut is_text) = (Vec::with_capacity(bytes.len()), false);
    while let Some(first) = bytes.first() {
        let same = &bytes[..if *first == b'\\' { bytes.len().min(2) } else { 1 }];
        let (from, to) = WORDS.into_iter().find(|(word, _)| !is_text && bytes.starts_with(word)).unwrap_or((same, same));
        is_text ^= *first == b'"';
        out.extend_from_slice(to);
        bytes = &bytes[from.len()..];
    }
    out
}

/// Named columns of one length.
pub fn of_columns(columns: impl IntoIterator<Item = (String, Vec<Value>)>) -> Result<Given, Refusal> {
    let mut all = BTreeMap::<String, Vec<Value>>::new();
    for (name, values) in columns {
        if let Some((other, known)) = all.first_key_value().filter(|(_, known)| known.len() != values.len()) {
            return Err(bad(format!("column `{name}` has {} values, `{other}` has {}", values.len(), known.len())));
        }
        if all.insert(name.clone(), values).is_some() {
            return Err(bad(format!("column `{name}` is given twice")));
        }
    }
    if all.is_empty() { Err(bad("the rows have no columns")) } else { Ok(Given::Values(all)) }
}

/// Rows with a value for each name.
pub fn of_rows(names: Vec<String>, rows: impl IntoIterator<Item = Result<Vec<Value>, Refusal>>) -> Result<Given, Refusal> {
    let mut columns = vec![Vec::new(); names.len()];
    for (number, row) in (1..).zip(rows) {
        let row = few_enough(number, names.len()).and(row)?;
        if row.len() != names.len() {
            return Err(bad(format!("row {number} has {} values, not {}: {}", row.len(), names.len(), names.join(", "))));
        }
        columns.iter_mut().zip(row).for_each(|(column, value)| column.push(value));
    }
    of_columns(names.into_iter().zip(columns))
}

/// RFC 4180 in UTF-8, with a header that shows the delimiter; an empty field is missing.
pub fn of_csv(bytes: &[u8]) -> Result<Given, Refusal> {
    let header = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let delimiter = b"|\t;,".iter().copied().max_by_key(|sign| header.split(|byte| byte == sign).count()).unwrap_or(b',');
    let (mut reader, wrong) =
        (csv::ReaderBuilder::new().delimiter(delimiter).from_reader(bytes), |e: csv::Error| bad(e.to_string()));
    if let Some(name) = reader.headers().map_err(wrong)?.iter().find(|name| name.starts_with(' ')) {
        return Err(bad(format!(
            "a blank stands before `{}`; write none behind delimiters: it would be a part of each text",
            name.trim()
        )));
    }
    let names = reader.headers().map_err(wrong)?.iter().map(|name| name.trim().to_owned()).collect();
    let value = |field: &str| Value::from((!field.is_empty()).then_some(field));
    Ok(match of_rows(names, reader.records().map(|row| Ok(row.map_err(wrong)?.iter().map(value).collect())))? {
        Given::Values(columns) => Given::Fields(columns),
        other => other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_of_python_are_read_outside_of_texts() {
        let read = parse(br#"[NaN, "NaN", "a\"NaN\\", -Infinity, -1]"#).ok();
        assert_eq!(read, Some(serde_json::json!([null, "NaN", "a\"NaN\\", "-inf", -1])));
    }
}

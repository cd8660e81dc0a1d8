//! Request and response body formats, shared by all protocols: JSON, CSV and Arrow IPC streams.

mod arrow_ipc;

use axum::http::{HeaderMap, StatusCode, header};
use sheaf_model_score::columns::{JsonColumns, RequestRows};
use sheaf_model_score::json_document::{JsonDocument, JsonPosition};

use crate::http_error::{HttpError, bad_request};
use crate::json_response::JSON;
pub use arrow_ipc::{arrow_response, from_arrow};

/// The HTTP header that gives the length of the JSON part of a body.
pub const JSON_LENGTH_HEADER: &str = "inference-header-content-length";

const ARROW: &str = "application/vnd.apache.arrow.stream";
/// Maximum number of rows in one request.
const MAX_ROWS: usize = 1 << 20;
/// Maximum number of values (rows times columns) in one request.
const MAX_VALUES: usize = 1 << 25;

/// The format of a body.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum BodyFormat {
    Json,
    Csv,
    Arrow,
}

impl BodyFormat {
    /// Returns the formats of the request and of its response, from the `Content-Type` and `Accept` headers.
    pub fn negotiate(headers: &HeaderMap) -> Result<(Self, Self), HttpError> {
        let header_value =
            |name| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().to_ascii_lowercase();
        let unsupported = |problem: String| {
            Err(HttpError(StatusCode::UNSUPPORTED_MEDIA_TYPE, format!("{problem}; send {JSON}, text/csv or {ARROW}")))
        };
        if !matches!(header_value(header::CONTENT_ENCODING).as_str(), "" | "identity") {
            return unsupported("compressed bodies are not supported".into());
        }
        let request_format = match header_value(header::CONTENT_TYPE).split(';').next().unwrap_or_default().trim() {
            // The body of a request with binary tensors begins with JSON, whatever its content type.
            _ if headers.contains_key(JSON_LENGTH_HEADER) => BodyFormat::Json,
            // The last type is the default of `curl -d`, whatever the content.
            "" | JSON | "application/x-www-form-urlencoded" => BodyFormat::Json,
            "text/csv" => BodyFormat::Csv,
            ARROW => BodyFormat::Arrow,
            other => return unsupported(format!("content type `{other}` is not supported")),
        };
        let accepts = header_value(header::ACCEPT);
        // Respond in Arrow if the client accepts it, or if it sent Arrow and does not ask for JSON.
        Ok((
            request_format,
            if accepts.contains(ARROW) || (request_format == BodyFormat::Arrow && !accepts.contains(JSON)) {
                BodyFormat::Arrow
            } else {
                BodyFormat::Json
            },
        ))
    }
}

/// Rejects a request that has too many rows or values.
pub fn check_request_size(rows: usize, columns: usize) -> Result<(), HttpError> {
    let message =
        || format!("a request may have at most {MAX_ROWS} rows and {MAX_VALUES} values; split it into several requests");
    (rows <= MAX_ROWS && rows * columns <= MAX_VALUES)
        .then_some(())
        .ok_or_else(|| HttpError(StatusCode::PAYLOAD_TOO_LARGE, message()))
}

/// Parses JSON, also accepting Python's extensions: `NaN` is a missing value, and `Infinity` is a number.
pub fn parse_json(bytes: &[u8]) -> Result<JsonDocument, HttpError> {
    let bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
    JsonDocument::parse(bytes)
        .or_else(|_| JsonDocument::parse(&to_strict_json(bytes)))
        .map_err(|e| bad_request(format!("the body is not valid JSON: {e}")))
}

/// Rewrites `NaN` and `Infinity` outside strings as standard JSON.
fn to_strict_json(mut bytes: &[u8]) -> Vec<u8> {
    const REPLACEMENTS: [(&[u8], &[u8]); 3] = [(b"NaN", b"null"), (b"Infinity", b"\"inf\""), (b"-Infinity", b"\"-inf\"")];
    let (mut output, mut in_string) = (Vec::with_capacity(bytes.len()), false);
    while let Some(start) = bytes.iter().position(|byte| matches!(byte, b'"' | b'\\' | b'N' | b'I' | b'-')) {
        output.extend_from_slice(&bytes[..start]);
        bytes = &bytes[start..];
        let first = bytes[0];
        // Copy a backslash together with the next byte, so that an escaped quote does not end the string.
        let unchanged = &bytes[..if first == b'\\' { bytes.len().min(2) } else { 1 }];
        let (from, to) =
            REPLACEMENTS.into_iter().find(|(word, _)| !in_string && bytes.starts_with(word)).unwrap_or((unchanged, unchanged));
        in_string ^= first == b'"';
        output.extend_from_slice(to);
        bytes = &bytes[from.len()..];
    }
    output.extend_from_slice(bytes);
    output
}

/// Collects named columns, which must all have the same length.
pub fn from_columns(columns: impl IntoIterator<Item = (String, Vec<JsonPosition>)>) -> Result<JsonColumns, HttpError> {
    let mut columns_by_name = JsonColumns::new();
    for (name, values) in columns {
        if let Some((other, other_values)) =
            columns_by_name.first_key_value().filter(|(_, other_values)| other_values.len() != values.len())
        {
            return Err(bad_request(format!(
                "column `{name}` has {} values, `{other}` has {}",
                values.len(),
                other_values.len()
            )));
        }
        if columns_by_name.insert(name.clone(), values).is_some() {
            return Err(bad_request(format!("duplicate column `{name}`")));
        }
    }
    if columns_by_name.is_empty() { Err(bad_request("the rows have no columns")) } else { Ok(columns_by_name) }
}

/// Builds columns from rows that each have one value per name.
pub fn from_rows(
    names: Vec<String>,
    rows: impl IntoIterator<Item = Result<impl Iterator<Item = JsonPosition>, HttpError>>,
) -> Result<JsonColumns, HttpError> {
    let mut columns = vec![Vec::new(); names.len()];
    for (number, row) in (1..).zip(rows) {
        let mut length = 0;
        for value in check_request_size(number, names.len()).and(row)? {
            if let Some(column) = columns.get_mut(length) {
                column.push(value);
            }
            length += 1;
        }
        if length != names.len() {
            return Err(bad_request(format!("row {number} has {length} values, not {}: {}", names.len(), names.join(", "))));
        }
    }
    from_columns(names.into_iter().zip(columns))
}

/// Parses UTF-8 CSV (RFC 4180). The delimiter is detected from the header line, and an empty field is a missing value.
pub fn from_csv(bytes: &[u8]) -> Result<RequestRows, HttpError> {
    let header = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
    // Choose the candidate that is most frequent in the header. A tie goes to the last one, so the comma is the
    // default.
    let delimiter =
        b"|\t;,".iter().copied().max_by_key(|candidate| header.split(|byte| byte == candidate).count()).unwrap_or(b',');
    sheaf_data_formats::text::check_quotes(bytes, delimiter).map_err(bad_request)?;
    let (mut reader, invalid) =
        (csv::ReaderBuilder::new().delimiter(delimiter).from_reader(bytes), |e: csv::Error| bad_request(e.to_string()));
    if let Some(name) = reader.headers().map_err(invalid)?.iter().find(|name| name.starts_with(' ')) {
        return Err(bad_request(format!(
            "the header has a space before `{}`; remove the spaces after delimiters, because they would become part of \
             the values",
            name.trim()
        )));
    }
    let names = reader.headers().map_err(invalid)?.iter().map(|name| name.trim().to_owned()).collect();
    let mut document = JsonDocument::default();
    let mut push_field = |field: &str| if field.is_empty() { JsonPosition::NULL } else { document.push_text(field) };
    let mut record = csv::StringRecord::new();
    let rows = std::iter::from_fn(|| {
        loop {
            match reader.read_record(&mut record) {
                Ok(has_record) => {
                    return has_record.then(|| Ok(record.iter().map(&mut push_field).collect::<Vec<_>>().into_iter()));
                }
                // As in files, a blank line among records of several fields is skipped.
                Err(_) if record.len() == 1 && !record[0].is_empty() && record[0].trim_matches([' ', '\t']).is_empty() => {}
                Err(error) => return Some(Err(invalid(error))),
            }
        }
    });
    let columns = from_rows(names, rows)?;
    Ok(RequestRows::Csv(document, columns, delimiter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blank_line_of_csv_is_skipped_but_a_short_record_is_not() {
        assert!(from_csv(b"a,b\n1,2\n  \n3,4\n").is_ok());
        assert!(from_csv(b"a,b\n1,2\n3\n").is_err());
    }

    #[test]
    fn python_nan_and_infinity_are_parsed_outside_strings() {
        let parsed = parse_json(br#"[NaN, "NaN", "a\"NaN\\", -Infinity, -1]"#).ok();
        let parsed = parsed.map(|document| document.to_value(JsonPosition::ROOT));
        assert_eq!(parsed, Some(serde_json::json!([null, "NaN", "a\"NaN\\", "-inf", -1])));
    }
}

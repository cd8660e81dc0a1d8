//! JSON reader: accepts JSON Lines, concatenated objects, an array of objects, or one object that holds a whole table.
//!
//! Nested objects are flattened, so `user: {age: 3}` becomes the column `user_age`. Arrays of numbers become vectors,
//! and other arrays stay strings of JSON. All values are decoded as strings, and the type of a column is inferred from
//! all of them.

mod whole;

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::fmt;
use std::io::BufRead;
use std::sync::Arc;

use arrow::array::{ArrayBuilder, ArrayRef, RecordBatch, RecordBatchOptions, StringBuilder};
use arrow::datatypes::Schema;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::{Input, MAX_RECORD_BYTES, RowFormat, Rows, batch_rows, found};
use crate::text::MAX_COLUMNS;

/// The minimum number of bytes to buffer in one refill.
const PIECE: usize = 1 << 20;
/// The size of input at which a batch is finished.
const BATCH_BYTES: usize = 64 << 20;
/// The deepest nesting of objects in a record. Flattening recurses once per level.
const MAX_DEPTH: usize = 128;
/// The longest name of a flattened column. Every field of an object repeats the names of the objects around it.
const MAX_NAME_BYTES: usize = 4096;
/// Marks a key in the metadata of a batch's schema as the name of a field that held an object in one of the rows.
pub(super) const OBJECT: &str = "json object";
/// A key in the metadata of a field that has a JSON string among its values.
pub(super) const HAS_STRINGS: &str = "json strings";

/// The JSON format.
pub(super) struct Json;

impl RowFormat for Json {
    fn is_text(&self) -> bool {
        true
    }

    fn rows(&self, file: Input, wanted: Option<&Schema>) -> Result<Rows, String> {
        let columns = match wanted {
            Some(schema) => Columns::only(schema.fields().iter().map(|field| field.name().clone())),
            None => Columns::default(),
        };
        Ok(Box::new(Records { file, text: Vec::new(), at: 0, ended: false, count: 0, looked: false, columns }))
    }
}

/// Reads all columns of a range of a file. Its first record is a row even if it is the only one.
pub(super) struct JsonRange;

impl RowFormat for JsonRange {
    fn is_text(&self) -> bool {
        true
    }

    fn rows(&self, file: Input, _: Option<&Schema>) -> Result<Rows, String> {
        let columns = Columns::default();
        Ok(Box::new(Records { file, text: Vec::new(), at: 0, ended: false, count: 0, looked: true, columns }))
    }
}

/// An iterator that decodes JSON records to batches of string columns.
struct Records {
    file: Input,
    /// The read buffer. The unconsumed part starts at `offset`.
    text: Vec<u8>,
    at: usize,
    ended: bool,
    count: u64,
    /// Whether the first record has been checked for being a whole table in one object.
    looked: bool,
    columns: Columns,
}

impl Iterator for Records {
    type Item = Result<RecordBatch, String>;

    fn next(&mut self) -> Option<Self::Item> {
        let mut bytes = 0;
        while self.columns.rows < batch_rows(self.columns.columns.len()) && bytes < BATCH_BYTES {
            match self.record() {
                Ok(Some(length)) => bytes += length,
                Ok(None) => break,
                Err(message) => {
                    (self.ended, self.at, self.columns.rows) = (true, self.text.len(), 0);
                    return Some(Err(format!("record {}: {message}", self.count + 1)));
                }
            }
        }
        (self.columns.rows > 0).then(|| self.columns.finish())
    }
}

impl Records {
    /// Appends the next record to the columns and returns its length in bytes. Returns `None` at the end of the file.
    fn record(&mut self) -> Result<Option<usize>, String> {
        loop {
            // Skip whitespace, a byte order mark, and the brackets and commas of a top-level array.
            let is_between = |byte: &u8| byte.is_ascii_whitespace() || matches!(byte, b'[' | b',' | b']' | 0xEF | 0xBB | 0xBF);
            self.at += self.text[self.at..].iter().take_while(|byte| is_between(byte)).count();
            let rest = &self.text[self.at..];
            if !rest.is_empty() {
                let mut values = serde_json::Deserializer::from_slice(rest).into_iter::<Record<'_>>();
                match values.next() {
                    Some(Ok(record)) => {
                        let length = values.byte_offset();
                        // If the file's only object holds a whole table, replace the buffer with that table's records.
                        if !std::mem::replace(&mut self.looked, true)
                            && let Some(table) = whole::records(&record)?
                        {
                            if self.is_last(length)? {
                                (self.text, self.at) = (table.into_bytes(), 0);
                            }
                            continue;
                        }
                        self.columns.add(&record)?;
                        self.at += length;
                        self.count += 1;
                        return Ok(Some(length));
                    }
                    // Before failing, retry with Python's `NaN` and `Infinity` replaced by valid JSON.
                    Some(Err(error)) if !error.is_eof() || self.ended => match whole::in_json(rest) {
                        Some(text) => {
                            (self.text, self.at) = (text, 0);
                            continue;
                        }
                        None if !self.ended && whole::may_be_cut(rest) => {}
                        None => return Err(explained(&error)),
                    },
                    _ => {}
                }
            } else if self.ended {
                return Ok(None);
            }
            self.fill()?;
        }
    }

    /// Returns whether the next record, which has `length` bytes, is the last one in the file.
    fn is_last(&mut self, length: usize) -> Result<bool, String> {
        loop {
            if !self.text[self.at + length..].trim_ascii().is_empty() {
                return Ok(false);
            }
            if self.ended {
                return Ok(true);
            }
            self.fill()?;
        }
    }

    /// Reads more input. The buffer at least doubles, so that a long record is parsed only a logarithmic number of
    /// times.
    fn fill(&mut self) -> Result<(), String> {
        self.text.drain(..self.at);
        self.at = 0;
        if self.text.len() > MAX_RECORD_BYTES {
            return Err(format!("the record is longer than {} GiB; write one record per row", MAX_RECORD_BYTES >> 30));
        }
        let enough = (2 * self.text.len()).clamp(PIECE, MAX_RECORD_BYTES + 1);
        while self.text.len() < enough {
            let piece = self.file.fill_buf().map_err(|error| error.to_string())?;
            if piece.is_empty() {
                self.ended = true;
                return Ok(());
            }
            let length = piece.len();
            self.text.extend_from_slice(piece);
            self.file.consume(length);
        }
        Ok(())
    }
}

/// Returns the error message without its line and column, which are relative to the start of the record.
fn explained(error: &serde_json::Error) -> String {
    error.to_string().split(" at line ").next().unwrap_or_default().to_owned()
}

/// The fields of a JSON object in order, with unparsed values.
struct Record<'a>(Vec<(Name<'a>, &'a RawValue)>);

impl<'de> Deserialize<'de> for Record<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Fields;
        impl<'de> Visitor<'de> for Fields {
            type Value = Record<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a record `{\"column\": value, …}`")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
                let mut fields = Vec::with_capacity(map.size_hint().unwrap_or(16));
                while let Some(field) = map.next_entry()? {
                    fields.push(field);
                }
                Ok(Record(fields))
            }
        }
        deserializer.deserialize_map(Fields)
    }
}

/// A JSON string that is borrowed from the input unless it contains escape sequences.
struct Name<'a>(Cow<'a, str>);

impl<'de> Deserialize<'de> for Name<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Text;
        impl<'de> Visitor<'de> for Text {
            type Value = Name<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string")
            }

            fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Self::Value, E> {
                Ok(Name(Cow::Borrowed(text)))
            }

            fn visit_str<E>(self, text: &str) -> Result<Self::Value, E> {
                Ok(Name(Cow::Owned(text.to_owned())))
            }
        }
        deserializer.deserialize_str(Text)
    }
}

/// Builds a batch of string columns, one record at a time.
#[derive(Default)]
struct Columns {
    names: HashMap<String, usize>,
    columns: Vec<Column>,
    /// Flattened names of the fields that held an object in this batch.
    objects: HashSet<String>,
    /// Whether the set of columns is fixed, so that other fields are ignored.
    closed: bool,
    rows: usize,
}

struct Column {
    name: String,
    texts: StringBuilder,
    /// Whether all non-null values are JSON strings.
    quoted: bool,
    /// Whether any of its values is a string.
    has_strings: bool,
}

impl Columns {
    /// Creates a builder that collects only the named columns.
    fn only(names: impl Iterator<Item = String>) -> Self {
        let mut columns = Self::default();
        for name in names {
            columns.at(&name);
        }
        columns.closed = true;
        columns
    }

    /// Returns the index of a column, adding it if it is new. Returns `None` if the projection excludes it.
    fn at(&mut self, name: &str) -> Option<usize> {
        if let Some(at) = self.names.get(name) {
            return Some(*at);
        }
        if self.closed {
            return None;
        }
        self.names.insert(name.to_owned(), self.columns.len());
        self.columns.push(Column {
            name: name.to_owned(),
            texts: StringBuilder::with_capacity(0, 0),
            quoted: true,
            has_strings: false,
        });
        Some(self.columns.len() - 1)
    }

    fn add(&mut self, record: &Record<'_>) -> Result<(), String> {
        self.fields("", record, 1)?;
        self.rows += 1;
        Ok(())
    }

    /// Appends the fields of an object, flattening nested objects. `prefix` is the column name of the enclosing field.
    fn fields(&mut self, above: &str, record: &Record<'_>, depth: usize) -> Result<(), String> {
        if depth > MAX_DEPTH {
            return Err(format!(
                "objects are nested more than {MAX_DEPTH} levels deep in `{above:.40}…`; flatten the field or store it as a string"
            ));
        }
        for (Name(key), value) in &record.0 {
            let name = if above.is_empty() { Cow::Borrowed(key.as_ref()) } else { Cow::Owned(format!("{above}_{key}")) };
            check_name_length(&name)?;
            let text = value.get();
            match text.as_bytes().first() {
                Some(b'{') => {
                    let within: Record<'_> = serde_json::from_str(text).map_err(|error| error.to_string())?;
                    self.fields(&name, &within, depth + 1)?;
                    if !self.closed && self.objects.len() < MAX_COLUMNS && !self.objects.contains(name.as_ref()) {
                        self.objects.insert(name.into_owned());
                    }
                }
                Some(b'"') => {
                    let Name(text) = serde_json::from_str(text).map_err(|error| error.to_string())?;
                    self.value(&name, Some(&text), true)?;
                }
                Some(b'n') => self.value(&name, None, true)?,
                _ => self.value(&name, Some(text), false)?,
            }
        }
        Ok(())
    }

    fn value(&mut self, name: &str, text: Option<&str>, quoted: bool) -> Result<(), String> {
        let rows = self.rows;
        let Some(at) = self.at(name) else { return Ok(()) };
        if at >= MAX_COLUMNS {
            let remedy = "write the table as an array of records, in pandas with `to_json(path, orient=\"records\")`";
            return Err(format!("more than {MAX_COLUMNS} columns; {remedy}"));
        }
        let column = &mut self.columns[at];
        if ArrayBuilder::len(&column.texts) > rows {
            return Err(format!("duplicate column `{name}`: two fields have this name after flattening"));
        }
        column.texts.append_nulls(rows - ArrayBuilder::len(&column.texts));
        column.texts.append_option(text);
        column.quoted &= quoted;
        column.has_strings |= quoted && text.is_some();
        Ok(())
    }

    fn finish(&mut self) -> Result<RecordBatch, String> {
        let rows = std::mem::take(&mut self.rows);
        let (mut fields, mut arrays): (Vec<_>, Vec<ArrayRef>) = (Vec::new(), Vec::new());
        for column in &mut self.columns {
            column.texts.append_nulls(rows - ArrayBuilder::len(&column.texts));
            let mut field = found(&column.name, std::mem::replace(&mut column.quoted, true));
            if std::mem::take(&mut column.has_strings) {
                field.metadata_mut().insert(HAS_STRINGS.to_owned(), String::new());
            }
            fields.push(field);
            arrays.push(Arc::new(column.texts.finish()));
        }
        let count = RecordBatchOptions::new().with_row_count(Some(rows));
        let objects = self.objects.drain().map(|name| (name, OBJECT.to_owned())).collect();
        let schema = Schema::new_with_metadata(fields, objects);
        RecordBatch::try_new_with_options(Arc::new(schema), arrays, &count).map_err(|error| error.to_string())
    }
}

fn check_name_length(name: &str) -> Result<(), String> {
    if name.len() > MAX_NAME_BYTES {
        return Err(format!("the column name `{name:.40}…` is longer than {MAX_NAME_BYTES} bytes; use shorter keys"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use arrow::array::AsArray;

    use super::*;

    fn read(text: &str) -> Result<Vec<String>, String> {
        let file = std::io::Cursor::new(text.as_bytes().to_vec());
        let batch = Json.rows(Box::new(file), None)?.next().unwrap()?;
        let column = |(field, column): (&Arc<arrow::datatypes::Field>, &ArrayRef)| {
            let values: Vec<&str> = column.as_string::<i32>().iter().map(|value| value.unwrap_or("∅")).collect();
            format!("{} {}", field.name(), values.join("|"))
        };
        Ok(batch.schema_ref().fields().iter().zip(batch.columns()).map(column).collect())
    }

    #[test]
    fn lines_and_lists_are_the_same_records() {
        let expected = ["a 1|2.50|∅", "b x\n\"y\"|∅|ü", "c_d ∅|true|∅", "c_e ∅|[1, 2]|∅"];
        let records =
            [r#"{"a": 1, "b": "x\n\"y\""}"#, r#"{"c": {"d": true, "e": [1, 2]}, "a": 2.50, "b": null}"#, r#"{"b": "ü"}"#];
        for text in [
            records.join("\n"),
            format!("\u{feff}[{}]", records.join(",\n  ")),
            records.join(""),
            format!("\n{}\r\n", records.join("\r\n\r\n")),
        ] {
            assert_eq!(read(&text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn what_is_wrong_is_said_with_its_record() {
        for (text, expected) in [
            (r#"{"a": 1} {"a": }"#, "record 2: expected value"),
            (r#"{"a": 1} {"a": 2"#, "record 2: EOF while parsing an object"),
            ("[1, 2]", "record 1: invalid type: integer `1`, expected a record `{\"column\": value, …}`"),
            (r#"{"a_b": 1, "a": {"b": 2}}"#, "record 1: duplicate column `a_b`: two fields have this name after flattening"),
        ] {
            assert_eq!(read(text).unwrap_err(), expected, "{text}");
        }
    }

    #[test]
    fn records_longer_than_a_piece_are_whole() {
        let long = "x".repeat(3 * PIECE);
        let text = format!("{{\"a\": \"{long}\"}}\n{{\"a\": \"y\"}}");
        assert_eq!(read(&text).unwrap(), [format!("a {long}|y")]);
    }
}

//! JSON records of files, which are parsed directly into the types of a schema.
//!
//! A value of another type makes the nearest struct field null, and the record malformed. A syntax error gives one row of
//! nulls. In a string column, any other value is kept as it is written.

use std::collections::HashMap;

use arrow::datatypes::{DataType, Fields};
use datafusion::common::Result;

use super::convert::{TimeReader, read_value};
use super::document::{JsonParser, JsonSyntax, JsonValue};
use crate::text_formats::text_options::TextOptions;
use crate::values::datum::Datum;
use crate::values::types::map_types;

/// The parser of one record. Its private methods return `None` at a syntax error.
pub(crate) struct RecordParser<'a> {
    parser: JsonParser<'a>,
    times: TimeReader<'a>,
    is_valid: bool,
    /// Whether a value in the current struct field had another type.
    has_mismatch: bool,
}

impl<'a> RecordParser<'a> {
    pub(crate) fn new(text: &'a str, options: &'a TextOptions, syntax: JsonSyntax) -> Self {
        let parser = JsonParser::new(text, syntax);
        Self { parser, times: TimeReader { options, error: None }, is_valid: true, has_mismatch: false }
    }

    /// Fills the empty `rows` with the fields of an object, or of each one in an array. Returns whether the record is valid.
    pub(crate) fn read_rows(
        mut self,
        fields: &Fields,
        indexes: &HashMap<String, usize>,
        is_needed: &[bool],
        rows: &mut Vec<Datum<'a>>,
    ) -> Result<bool> {
        let mut read_row = |this: &mut Self| {
            this.parser.consume('{').then_some(())?;
            let start = rows.len();
            rows.resize(start + fields.len(), Datum::Null);
            // Comparing a few names is faster than hashing one.
            let find = |key: &str| if fields.len() > 16 { indexes.get(key).copied() } else { find_field(fields, key) };
            this.read_struct(fields, &|key| find(key).filter(|index| is_needed[*index]), &mut rows[start..])
        };
        let parsed = if self.parser.consume('[') { self.read_items(']', &mut read_row) } else { read_row(&mut self) };
        if parsed.is_none() {
            rows.clear();
            rows.resize(fields.len(), Datum::Null);
        }
        self.times.error.map_or(Ok(self.is_valid && parsed.is_some()), Err)
    }

    /// Reads a list with commas, after its opening bracket.
    fn read_items(&mut self, closing: char, read_item: &mut dyn FnMut(&mut Self) -> Option<()>) -> Option<()> {
        let mut is_first = true;
        while !self.parser.consume(closing) {
            (std::mem::take(&mut is_first) || self.parser.consume(',')).then_some(())?;
            read_item(self)?;
        }
        Some(())
    }

    fn read_struct(&mut self, fields: &Fields, find: &dyn Fn(&str) -> Option<usize>, values: &mut [Datum<'a>]) -> Option<()> {
        let outer_mismatch = std::mem::take(&mut self.has_mismatch);
        self.read_items('}', &mut |this| {
            let Some(index) = find(&this.parser.parse_key()?) else { return this.parser.parse_value(0).map(drop) };
            let value = this.read(fields[index].data_type())?;
            if std::mem::take(&mut this.has_mismatch) {
                this.is_valid = false;
            } else {
                values[index] = value;
            }
            Some(())
        })?;
        self.has_mismatch = outer_mismatch;
        Some(())
    }

    fn read(&mut self, to: &DataType) -> Option<Datum<'a>> {
        let mut children = Vec::new();
        match to {
            DataType::Struct(fields) if self.parser.consume('{') => {
                children.resize(fields.len(), Datum::Null);
                self.read_struct(fields, &|key| find_field(fields, key), &mut children)?;
            }
            DataType::List(item) if self.parser.consume('[') => self.read_items(']', &mut |this| {
                children.push(this.read(item.data_type())?);
                Some(())
            })?,
            DataType::Map(..) if self.parser.consume('{') => self.read_items('}', &mut |this| {
                children.push(Datum::Nested(vec![Datum::String(this.parser.parse_key()?), this.read(map_types(to)?.1)?]));
                Some(())
            })?,
            _ => return self.read_scalar(to),
        }
        Some(Datum::Nested(children))
    }

    fn read_scalar(&mut self, to: &DataType) -> Option<Datum<'a>> {
        let start = self.parser.rest;
        let value = self.parser.parse_value(0)?;
        if matches!(to, DataType::Utf8) && !matches!(value, JsonValue::Null | JsonValue::String(_)) {
            return Some(Datum::String(start[..start.len() - self.parser.rest.len()].trim_ascii_start().into()));
        }
        let converted = read_value(&mut self.times, value, to);
        self.has_mismatch |= converted.is_none();
        Some(converted.unwrap_or(Datum::Null))
    }
}

fn find_field(fields: &Fields, key: &str) -> Option<usize> {
    fields.iter().position(|field| field.name() == key)
}

//! CSV and JSON Lines encoding of rows, for a single file or a stream.
//!
//! * JSON: one object per line with explicit nulls. NaN and infinities become null, and timestamps become ISO 8601
//!   strings in UTC.
//! * CSV: a header, quotes where needed, null as an empty field, and lists as strings.

use std::io::Write;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, RecordBatch, StringArray};
use arrow::compute::cast;
use arrow::csv;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use arrow::error::ArrowError;
use arrow::json::WriterBuilder;
use arrow::json::writer::{LineDelimited, Writer as JsonWriter};
use arrow::util::display::{ArrayFormatter, FormatOptions};
use sheaf_data_formats::columns::nested::with_string_keys;

/// A text format for rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TextFormat {
    /// CSV with a header.
    Csv,
    /// JSON Lines.
    Json,
}

/// Writes record batches as text.
pub enum TextRowWriter<W: Write> {
    /// CSV with a header.
    Csv(Box<csv::Writer<W>>),
    /// JSON Lines.
    Json(Box<JsonWriter<W, LineDelimited>>),
}

impl<W: Write> TextRowWriter<W> {
    /// Creates a writer for rows with the given schema.
    pub fn new(format: TextFormat, schema: &SchemaRef, sink: W) -> Result<Self, ArrowError> {
        match format {
            TextFormat::Json => Ok(Self::Json(Box::new(WriterBuilder::new().with_explicit_nulls(true).build(sink)))),
            TextFormat::Csv => {
                let mut writer = Self::Csv(Box::new(csv::WriterBuilder::new().with_header(true).build(sink)));
                // Write the header now, so that it is present even if there are no rows.
                writer.write(&RecordBatch::new_empty(SchemaRef::clone(schema)))?;
                Ok(writer)
            }
        }
    }

    /// Writes a record batch.
    pub fn write(&mut self, rows: &RecordBatch) -> Result<(), ArrowError> {
        match self {
            Self::Json(writer) => writer.write(&convert_for_json(rows)?),
            Self::Csv(writer) => writer.write(&flatten_for_csv(rows)?),
        }
    }

    /// Completes the output and returns the sink.
    pub fn finish(self) -> Result<W, ArrowError> {
        match self {
            Self::Json(mut writer) => writer.finish().map(|()| writer.into_inner()),
            Self::Csv(writer) => Ok(writer.into_inner()),
        }
    }
}

/// Prepares rows for JSON: converts timestamps to UTC, and the keys of maps to strings.
fn convert_for_json(rows: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    cast_columns(&convert_to_utc(rows)?, |field| Some(with_string_keys(field.data_type())).filter(|to| to != field.data_type()))
}

/// Prepares rows for CSV: converts timestamps to UTC, and nested, dictionary and interval columns to strings.
fn flatten_for_csv(rows: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    let is_flat =
        |data_type: &DataType| !data_type.is_nested() && !matches!(data_type, DataType::Dictionary(..) | DataType::Interval(_));
    cast_columns(&convert_to_utc(rows)?, |field| (!is_flat(field.data_type())).then_some(DataType::Utf8))
}

/// Converts every timestamp column that has a time zone to UTC.
pub fn convert_to_utc(rows: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    cast_columns(rows, |field| match field.data_type() {
        DataType::Timestamp(unit, Some(zone)) if zone.as_ref() != "UTC" => Some(DataType::Timestamp(*unit, Some("UTC".into()))),
        _ => None,
    })
}

/// Casts each column for which `target_type` returns a type. A cast to a string uses Arrow's display format.
fn cast_columns(rows: &RecordBatch, target_type: impl Fn(&Field) -> Option<DataType>) -> Result<RecordBatch, ArrowError> {
    let schema = rows.schema();
    if schema.fields().iter().all(|field| target_type(field).is_none()) {
        return Ok(rows.clone());
    }
    let (mut fields, mut columns) = (Vec::new(), Vec::new());
    for (field, column) in schema.fields().iter().zip(rows.columns()) {
        let (field, column) = match target_type(field) {
            None => (Arc::clone(field), Arc::clone(column)),
            Some(data_type) => {
                let column = if data_type == DataType::Utf8 { format_as_strings(column)? } else { cast(column, &data_type)? };
                (Arc::new(field.as_ref().clone().with_data_type(data_type)), column)
            }
        };
        fields.push(field);
        columns.push(column);
    }
    let schema: SchemaRef = Arc::new(Schema::new(fields));
    RecordBatch::try_new(schema, columns)
}

fn format_as_strings(column: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    let options = FormatOptions::default();
    let formatter = ArrayFormatter::try_new(column, &options)?;
    let value = |row| match column.is_null(row) {
        true => Ok(None),
        false => formatter.value(row).try_to_string().map(Some),
    };
    Ok(Arc::new((0..column.len()).map(value).collect::<Result<StringArray, ArrowError>>()?))
}

//! Protection against CSV formula injection (`--csv-safe`).
//!
//! Spreadsheets evaluate a field that starts with `=`, `+`, `-` or `@`, even if it is quoted. A leading apostrophe makes it text.

use std::borrow::Cow;
use std::sync::Arc;

use arrow::array::{ArrayRef, AsArray, RecordBatch, RecordBatchOptions, StringArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Schema};
use arrow::error::ArrowError;

/// The characters that start a formula, and their full-width forms, which East Asian locales also accept.
const FORMULA_STARTS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];

fn escape_formula(text: &str) -> Cow<'_, str> {
    // An importer may strip leading white space, or take a tab or line break for the start of a new field.
    let is_formula = text.starts_with(['\t', '\r', '\n']) || text.trim_start().starts_with(FORMULA_STARTS);
    if is_formula { Cow::Owned(format!("'{text}")) } else { Cow::Borrowed(text) }
}

fn is_text(data_type: &DataType) -> bool {
    match data_type {
        DataType::Dictionary(_, values) => is_text(values),
        other => matches!(other, DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View),
    }
}

/// Returns the rows with column names and text values escaped. Other types, such as negative numbers, are unchanged.
pub fn escape_formulas(rows: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    let (mut fields, mut columns) = (Vec::new(), Vec::new());
    for (field, column) in rows.schema_ref().fields().iter().zip(rows.columns()) {
        let column: ArrayRef = if is_text(field.data_type()) {
            let strings = cast(column, &DataType::Utf8)?;
            Arc::new(strings.as_string::<i32>().iter().map(|text| text.map(escape_formula)).collect::<StringArray>())
        } else {
            Arc::clone(column)
        };
        fields.push(Field::new(escape_formula(field.name()), column.data_type().clone(), true));
        columns.push(column);
    }
    let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
    RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), columns, &options)
}

//! Parse modes: converts records to the columns of a batch, and keeps, drops or rejects the malformed ones.

use std::borrow::Cow;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int32Array, Int64Array, RecordBatch, RecordBatchOptions};
use arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::{Result, exec_err};

use super::options::{ParseMode, ReaderOptions};
use super::reader::{ELEMENT_COLUMN, RECORD_COLUMN, TextReader};
use crate::text_formats::csv::parse_field;
use crate::text_formats::csv::tokenizer::{CsvField, Quoting};
use crate::text_formats::json::RecordParser;
use crate::values::datum::{Datum, build_array};

const BATCH_ROWS: usize = 8192;
/// The number of values at which the batch of a wide table is full.
const BATCH_VALUES: usize = 1 << 19;

/// Returns the text of a CSV field, or `None` if it is null.
#[inline]
pub(super) fn to_value<'a>(field: CsvField<'a>, options: &'a ReaderOptions) -> Option<Cow<'a, str>> {
    let text = match (field.text.is_empty(), field.quoting) {
        (true, Quoting::Bare) => return None,
        (true, _) => Cow::Borrowed(options.empty_value.as_str()),
        (false, _) => field.text,
    };
    (text != options.null_value).then_some(text)
}

/// The rows of one batch.
pub(super) struct RowBuilder<'a> {
    reader: &'a TextReader,
    schema: &'a SchemaRef,
    /// The values of each of the reader's fields that is needed.
    columns: Vec<Vec<Datum<'a>>>,
    is_needed: Vec<bool>,
    /// All fields of the rows of the current JSON record. Only an array has several rows.
    pending: Vec<Datum<'a>>,
    /// The number of each row's record, and the row's place in it.
    origins: Vec<(i64, i32)>,
    max_rows: usize,
}

impl<'a> RowBuilder<'a> {
    /// Starts a batch with some of the reader's columns.
    pub(super) fn new(reader: &'a TextReader, schema: &'a SchemaRef) -> Self {
        let indexes: Vec<usize> = schema.fields().iter().filter_map(|field| reader.indexes.get(field.name()).copied()).collect();
        let judges_records =
            reader.options.mode != ParseMode::Permissive || reader.corrupt_index.is_some_and(|index| indexes.contains(&index));
        let mut is_needed = vec![judges_records; reader.fields.len()];
        for index in &indexes {
            is_needed[*index] = true;
        }

        let width = if judges_records { is_needed.len() } else { indexes.len() };
        let max_rows = (BATCH_VALUES / width.max(1)).clamp(1, BATCH_ROWS);
        let columns = is_needed.iter().map(|is_needed| Vec::with_capacity(if *is_needed { max_rows } else { 0 })).collect();
        Self { reader, schema, columns, is_needed, pending: Vec::new(), origins: Vec::new(), max_rows }
    }

    pub(super) fn is_full(&self) -> bool {
        self.origins.len() >= self.max_rows
    }

    pub(super) fn needs_fields(&self) -> bool {
        self.is_needed.contains(&true)
    }

    /// Adds a row to a table with one column.
    pub(super) fn add_text(&mut self, number: i64, text: Cow<'a, str>) {
        self.columns[0].push(Datum::String(text));
        self.origins.push((number, 0));
    }

    pub(super) fn add_csv(&mut self, number: i64, record: &'a str, fields: &mut Vec<CsvField<'a>>) -> Result<()> {
        let reader = self.reader;
        let options = &reader.options;
        let mut is_valid = fields.len() + usize::from(reader.corrupt_index.is_some()) == reader.fields.len();
        let mut fields = fields.drain(..);
        for (index, (column, values)) in reader.fields.iter().zip(&mut self.columns).enumerate() {
            let field = if Some(index) == reader.corrupt_index { None } else { fields.next() };
            if !self.is_needed[index] {
                continue;
            }
            let value = match (field.and_then(|field| to_value(field, options)), column.data_type()) {
                (None, _) => Some(Datum::Null),
                (Some(text), DataType::Binary) => Some(Datum::Binary(text.into_owned().into_bytes().into())),
                (Some(text), to) => match options.find_special_float(&text) {
                    Some(special) if to.is_floating() => Some(Datum::Float(special)),
                    _ => parse_field(text, to, &options.times)?,
                },
            };
            is_valid &= value.is_some();
            values.push(value.unwrap_or(Datum::Null));
        }
        self.finish_record(number, record, 1, is_valid)
    }

    pub(super) fn add_json(&mut self, number: i64, record: &'a str) -> Result<()> {
        let reader = self.reader;
        let parser = RecordParser::new(record, &reader.options.times, reader.options.json_syntax);
        let is_valid = parser.read_rows(&reader.fields, &reader.indexes, &self.is_needed, &mut self.pending)?;
        let width = reader.fields.len();
        let row_count = self.pending.len() / width.max(1);
        for (value, index) in self.pending.drain(..).zip((0..width).cycle()) {
            if self.is_needed[index] {
                self.columns[index].push(value);
            }
        }
        self.finish_record(number, record, row_count as i32, is_valid)
    }

    /// Keeps or removes the rows whose values have just been added.
    #[inline]
    fn finish_record(&mut self, number: i64, record: &'a str, row_count: i32, is_valid: bool) -> Result<()> {
        let first_row = self.origins.len();
        if !is_valid && !keeps_malformed(&self.reader.options, record)? {
            self.columns.iter_mut().for_each(|values| values.truncate(first_row));
            return Ok(());
        }
        if let Some(index) = self.reader.corrupt_index.filter(|index| self.is_needed[*index]) {
            self.columns[index][first_row..].fill(if is_valid { Datum::Null } else { Datum::String(record.into()) });
        }
        self.origins.extend((0..row_count).map(|element| (number, element)));
        Ok(())
    }

    /// Returns the batch, unless it has no rows.
    pub(super) fn finish(mut self) -> Result<Option<RecordBatch>> {
        if self.origins.is_empty() {
            return Ok(None);
        }
        let mut arrays = Vec::new();
        for field in self.schema.fields() {
            let array: ArrayRef = match field.name().as_str() {
                RECORD_COLUMN => Arc::new(Int64Array::from_iter_values(self.origins.iter().map(|origin| origin.0))),
                ELEMENT_COLUMN => Arc::new(Int32Array::from_iter_values(self.origins.iter().map(|origin| origin.1))),
                name => build_array(std::mem::take(&mut self.columns[self.reader.indexes[name]]), field.data_type())?,
            };
            arrays.push(array);
        }
        let options = RecordBatchOptions::new().with_row_count(Some(self.origins.len()));
        Ok(Some(RecordBatch::try_new_with_options(Arc::clone(self.schema), arrays, &options)?))
    }
}

/// Returns whether a malformed record gives a row.
pub(super) fn keeps_malformed(options: &ReaderOptions, record: &str) -> Result<bool> {
    if options.mode == ParseMode::FailFast {
        return exec_err!(
            "[MALFORMED_RECORD_IN_PARSING] malformed record `{record:.200}`; correct it, or use the mode PERMISSIVE"
        );
    }
    Ok(options.mode == ParseMode::Permissive)
}

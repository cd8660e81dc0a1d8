//! The decoder of one file or split: takes chunks of bytes, and returns batches. Invalid UTF-8 becomes U+FFFD.

use std::borrow::Cow;
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::{DataType, SchemaRef};
use datafusion::common::{Result, exec_err};
use sheaf_table_spec::TableFormat;
use sheaf_table_spec::spark_source::ReaderOutput;

use super::csv_schema::{classify, covers, list_evidence, merge_types};
use super::reader::TextReader;
use super::records::RecordCursor;
use super::rows::{RowBuilder, keeps_malformed, to_value};
use crate::text_formats::csv::tokenizer::CsvField;
use crate::text_formats::json::InferredType;

const MAX_RECORD_BYTES: usize = 1 << 30;

/// A push decoder.
pub struct SplitDecoder {
    reader: Arc<TextReader>,
    schema: SchemaRef,
    /// The end of the input so far, which may be a part of a character or of a line break.
    tail: Vec<u8>,
    text: String,
    /// The number of bytes of `text` that have been decoded.
    consumed: usize,
    next_number: i64,
    expects_byte_order_mark: bool,
    expects_header: bool,
    has_all_input: bool,
    is_done: bool,
    csv_types: Vec<DataType>,
    json_type: InferredType,
}

impl SplitDecoder {
    /// Creates a decoder of some of the reader's columns.
    pub fn new(reader: Arc<TextReader>, schema: SchemaRef, starts_file: bool) -> Self {
        Self {
            expects_byte_order_mark: starts_file,
            expects_header: starts_file && reader.options.has_header && reader.format == TableFormat::Csv,
            reader,
            schema,
            tail: Vec::new(),
            text: String::new(),
            consumed: 0,
            next_number: 0,
            has_all_input: false,
            is_done: false,
            csv_types: Vec::new(),
            json_type: InferredType::default(),
        }
    }

    /// Adds the next bytes, or marks their end.
    pub fn push(&mut self, chunk: Option<&[u8]>) -> Result<()> {
        self.text.drain(..std::mem::take(&mut self.consumed));
        if self.text.len() + self.tail.len() > MAX_RECORD_BYTES {
            return exec_err!("a record is longer than 1 GiB; check the options multiLine, quote and lineSep");
        }
        self.has_all_input = chunk.is_none();
        self.tail.extend_from_slice(chunk.unwrap_or_default());
        let can_end = |byte: &u8| chunk.is_none() || (byte.is_ascii() && *byte != b'\r');
        let Some(last) = self.tail.iter().rposition(can_end) else { return Ok(()) };

        let mut bytes = &self.tail[..=last];
        if std::mem::take(&mut self.expects_byte_order_mark) {
            bytes = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes);
        }
        // The strict check is much faster.
        self.text.push_str(&str::from_utf8(bytes).map_or_else(|_| String::from_utf8_lossy(bytes), Cow::Borrowed));
        self.tail.drain(..=last);
        Ok(())
    }

    /// Returns the number of line feeds in the text that has not been decoded, if that text follows a line feed.
    pub fn count_pending_lines(&self) -> Option<usize> {
        let (decoded, pending) = self.text.split_at(self.consumed);
        decoded.ends_with('\n').then(|| pending.matches('\n').count())
    }

    /// Returns whether the last batch has been returned.
    pub fn is_done(&self) -> bool {
        self.is_done
    }

    /// Returns the next batch, or `None` if the decoder is done or needs more bytes.
    pub fn next_batch(&mut self) -> Result<Option<RecordBatch>> {
        if self.is_done {
            return Ok(None);
        }
        let reader = &*self.reader;
        let options = &reader.options;
        let mut rows = RowBuilder::new(reader, &self.schema);
        let mut records = RecordCursor {
            reader,
            rest: &self.text[self.consumed..],
            is_last: self.has_all_input,
            needs_fields: rows.needs_fields() || options.checks_header,
            fields: Vec::new(),
            next_number: self.next_number,
        };
        while !rows.is_full() && !self.is_done {
            let Some(record) = records.take_record() else {
                self.is_done = self.has_all_input;
                break;
            };
            let is_header = std::mem::take(&mut self.expects_header);
            let number = records.next_number;
            records.next_number += i64::from(!is_header);
            match (reader.output, reader.format) {
                (ReaderOutput::FirstRecord, _) => {
                    rows.add_text(number, record.into());
                    self.is_done = true;
                }
                (ReaderOutput::Rows, TableFormat::Csv) if is_header => check_header(reader, &records.fields)?,
                (ReaderOutput::Rows, TableFormat::Csv) => rows.add_csv(number, record, &mut records.fields)?,
                (ReaderOutput::Rows, TableFormat::Json) => rows.add_json(number, record)?,
                (ReaderOutput::Evidence, TableFormat::Csv) => {
                    // Among lines, Spark skips the copies of the first header, wherever they are, and no other header.
                    let is_copy = options.has_header && record == reader.first_record;
                    let is_skipped = if options.dialect.is_multiline { is_header } else { is_copy };
                    if !is_skipped {
                        observe_csv(reader, &mut records.fields, &mut self.csv_types)?;
                    }
                }
                (ReaderOutput::Evidence, TableFormat::Json) => {
                    if !self.json_type.observe(record, options.json_syntax)? && keeps_malformed(options, record)? {
                        self.json_type.add_string_field(&options.corrupt_column);
                    }
                }
                _ => rows.add_text(number, record.into()),
            }
        }
        self.consumed = self.text.len() - records.rest.len();
        self.next_number = records.next_number;

        if self.is_done && reader.output == ReaderOutput::Evidence {
            let evidence = match reader.format {
                TableFormat::Json => self.json_type.list_examples(options.infers_only_strings, options.omits_null_fields),
                _ => list_evidence(&self.csv_types),
            };
            (0..).zip(evidence).for_each(|(number, line)| rows.add_text(number, line.into()));
        }
        rows.finish()
    }
}

fn observe_csv<'a>(reader: &'a TextReader, fields: &mut Vec<CsvField<'a>>, types: &mut Vec<DataType>) -> Result<()> {
    types.resize(types.len().max(fields.len()), DataType::Null);
    for (field, known) in fields.drain(..).zip(types.iter_mut()) {
        if !matches!(known, DataType::Utf8)
            && let Some(text) = to_value(field, &reader.options).filter(|text| !text.is_empty())
            && !covers(known, &text, &reader.options)
        {
            *known = merge_types(known, classify(&text, &reader.options)?, &reader.options);
        }
    }
    Ok(())
}

fn check_header(reader: &TextReader, header: &[CsvField<'_>]) -> Result<()> {
    if !reader.options.checks_header {
        return Ok(());
    }
    let names = reader.fields.iter().map(|field| field.name()).filter(|name| **name != reader.options.corrupt_column);
    let expected: Vec<String> = names.map(|name| name.to_lowercase()).collect();
    let found: Vec<String> = header.iter().map(|field| field.text.to_lowercase()).collect();
    if found != expected {
        return exec_err!(
            "the header has the columns [{}], but the schema has [{}]; set enforceSchema to read them by position",
            found.join(", "),
            expected.join(", ")
        );
    }
    Ok(())
}

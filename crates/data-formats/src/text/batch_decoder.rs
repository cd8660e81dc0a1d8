//! The CSV decoder of type inference and table scans: turns chunks of text into the same batches of strings as arrow-csv.
//!
//! It splits one cache-sized window of text at a time with a [`FieldIndex`]. If the index rejects a window, arrow-csv decodes
//! the input from the start of the current batch to its end. Line numbers in errors count from that batch, so errors for the
//! user come from the sequential reader instead.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::sync::Arc;

use arrow::array::{ArrayRef, RecordBatch, RecordBatchOptions, StringArray};
use arrow::buffer::{BooleanBuffer, NullBuffer, OffsetBuffer};
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;
use bytes::{Buf, Bytes};
use sheaf_table_spec::CsvOptions;

use super::BOM;
use super::field_decoder::{FieldDecoder, reader_builder};
use super::field_index::{FieldIndex, IrregularText};

/// The number of bytes that are added to the window at a time, unless a record is longer.
const WINDOW_BYTES: usize = 64 << 10;
/// The length of an incomplete record at which arrow-csv takes over, because each window indexes it again.
const MAX_RECORD_BYTES: usize = 4 << 20;
/// The size of a batch's text at which arrow-csv takes over. It keeps string offsets within 32 bits.
const MAX_BATCH_BYTES: usize = 256 << 20;
/// A field of up to this many bytes is copied with a fixed length, which avoids a call to `memcpy`.
const COPY_BYTES: usize = 32;

/// A push decoder for delimited text. An empty field is null.
pub struct CsvBatchDecoder {
    file_schema: SchemaRef,
    output_schema: SchemaRef,
    projection: Vec<usize>,
    /// The dialect. `header` is cleared after the first batch.
    options: CsvOptions,
    batch_rows: usize,
    /// The chunks that have not been read yet. None is empty.
    input: VecDeque<Bytes>,
    has_started: bool,
    is_eof: bool,
    /// The text that was read since the start of the current batch, and its size.
    batch_text: Vec<Bytes>,
    batch_bytes: usize,
    window: Vec<u8>,
    index: FieldIndex,
    /// The first record of the window that is not yet in a batch. It starts at 1 to skip a header.
    next_record: usize,
    columns: Vec<ColumnBuilder>,
    /// The number of rows in `columns`.
    rows: usize,
    scratch: Vec<u8>,
    fallback: Option<FieldDecoder>,
}

impl CsvBatchDecoder {
    /// Creates a decoder that returns the columns `projection` of `file_schema`, which must all be nullable strings.
    pub fn try_new(
        file_schema: SchemaRef,
        projection: Vec<usize>,
        options: CsvOptions,
        batch_rows: usize,
    ) -> Result<Self, ArrowError> {
        Ok(Self {
            output_schema: Arc::new(file_schema.project(&projection)?),
            columns: projection.iter().map(|_| ColumnBuilder::default()).collect(),
            next_record: usize::from(options.header),
            file_schema,
            projection,
            options,
            batch_rows: batch_rows.max(1),
            input: VecDeque::new(),
            has_started: false,
            is_eof: false,
            batch_text: Vec::new(),
            batch_bytes: 0,
            window: Vec::new(),
            index: FieldIndex::default(),
            rows: 0,
            scratch: Vec::new(),
            fallback: None,
        })
    }

    /// Makes the decoder treat a leading byte order mark as part of a value, for text that does not start a file.
    pub(super) fn keep_byte_order_mark(&mut self) {
        self.has_started = true;
    }

    /// Appends the next chunk of text. The first one may begin with a byte order mark.
    pub fn push(&mut self, mut chunk: Bytes) {
        if !chunk.is_empty() && !std::mem::replace(&mut self.has_started, true) && chunk.starts_with(BOM) {
            chunk.advance(BOM.len());
        }
        if !chunk.is_empty() {
            self.input.push_back(chunk);
        }
    }

    /// Marks the end of the text.
    pub fn finish(&mut self) {
        self.is_eof = true;
    }

    /// Returns the next batch, or `None` if it needs more text or has returned all records.
    pub fn next_batch(&mut self) -> Result<Option<RecordBatch>, ArrowError> {
        let Some(decoder) = &mut self.fallback else {
            return match self.fill_batch() {
                Ok(()) if self.rows == self.batch_rows || (self.is_eof && self.rows > 0) => self.take_batch().map(Some),
                Ok(()) => Ok(None),
                Err(IrregularText) => {
                    self.start_fallback();
                    self.next_batch()
                }
            };
        };
        while let Some(chunk) = self.input.front_mut() {
            let consumed = decoder.decode(chunk)?;
            chunk.advance(consumed);
            if chunk.is_empty() {
                self.input.pop_front();
            }
            if decoder.capacity() == 0 {
                return decoder.flush();
            }
        }
        if !self.is_eof {
            return Ok(None);
        }
        // An empty buffer ends the last record, which may have no line break.
        decoder.decode(&[])?;
        decoder.flush()
    }

    /// Appends records to the columns until the batch is full or the input is exhausted.
    fn fill_batch(&mut self) -> Result<(), IrregularText> {
        loop {
            let records = self.index.records.get(self.next_record..).unwrap_or_default();
            let records = &records[..records.len().min(self.batch_rows - self.rows)];
            if !records.is_empty() {
                if self.scratch.len() < self.window.len() + COPY_BYTES {
                    self.scratch = vec![0; (self.window.len() + COPY_BYTES).next_power_of_two()];
                }
                for (builder, column) in self.columns.iter_mut().zip(&self.projection) {
                    builder.append(&self.window, &self.index, records, *column, &mut self.scratch);
                }
            }
            self.rows += records.len();
            self.next_record += records.len();
            if self.rows == self.batch_rows || !self.advance_window()? {
                return Ok(());
            }
        }
    }

    /// Replaces the complete records of the window with more text. Returns whether there was any.
    fn advance_window(&mut self) -> Result<bool, IrregularText> {
        self.window.drain(..std::mem::take(&mut self.index.complete_bytes));
        self.next_record -= self.index.records.len();
        self.index.records.clear();
        if self.window.len() > MAX_RECORD_BYTES || self.batch_bytes > MAX_BATCH_BYTES {
            return Err(IrregularText);
        }
        let is_last_record = self.is_eof && self.input.is_empty() && !self.window.is_empty();
        match self.input.pop_front() {
            Some(mut chunk) => {
                let piece = chunk.split_to(chunk.len().min(WINDOW_BYTES.max(4 * self.window.len())));
                if !chunk.is_empty() {
                    self.input.push_front(chunk);
                }
                self.window.extend_from_slice(&piece);
                self.batch_bytes += piece.len();
                self.batch_text.push(piece);
            }
            None if is_last_record => self.window.push(b'\n'),
            None => return Ok(false),
        }
        self.index.rebuild(&self.window, self.file_schema.fields().len(), &self.options)?;
        // The added line break ends the last record, unless a quoted field is still open.
        if is_last_record && self.index.records.is_empty() { Err(IrregularText) } else { Ok(true) }
    }

    /// Returns the current batch, and starts the next one.
    fn take_batch(&mut self) -> Result<RecordBatch, ArrowError> {
        let next_record = self.index.records.get(self.next_record);
        let start = next_record.map_or(self.index.complete_bytes, |field| self.index.field_starts[*field as usize] as usize);
        self.batch_text = vec![Bytes::copy_from_slice(&self.window[start..])];
        self.batch_bytes = self.window.len() - start;
        self.options.header = false;
        let is_last = self.rows < self.batch_rows;
        let columns = self.columns.iter_mut().map(|column| column.take_array(is_last)).collect();
        let options = RecordBatchOptions::new().with_row_count(Some(std::mem::take(&mut self.rows)));
        RecordBatch::try_new_with_options(Arc::clone(&self.output_schema), columns, &options)
    }

    /// Rewinds the input to the start of the current batch, and hands it to arrow-csv.
    fn start_fallback(&mut self) {
        for piece in self.batch_text.drain(..).rev().filter(|piece| !piece.is_empty()) {
            self.input.push_front(piece);
        }
        // The empty line keeps arrow-csv from stripping a byte order mark that is part of a value.
        self.input.push_front(Bytes::from_static(b"\n"));
        self.columns.clear();
        let builder = reader_builder(Arc::clone(&self.file_schema), &self.options)
            .with_batch_size(self.batch_rows)
            .with_projection(self.projection.clone());
        self.fallback = Some(FieldDecoder::new(builder, self.file_schema.fields().len(), &self.options, self.options.header));
    }
}

/// The buffers of a string column. The offsets are empty until there is a row.
#[derive(Default)]
struct ColumnBuilder {
    values: Vec<u8>,
    offsets: Vec<i32>,
}

impl ColumnBuilder {
    fn with_capacity(rows: usize, bytes: usize) -> Self {
        Self { values: Vec::with_capacity(bytes), offsets: Vec::with_capacity(rows + 1) }
    }

    /// Appends one field of each record. `scratch` must be [`COPY_BYTES`] longer than `text`.
    fn append(&mut self, text: &[u8], index: &FieldIndex, records: &[u32], column: usize, scratch: &mut [u8]) {
        let (starts, quote) = (&index.field_starts[column..], index.quote);
        let (base, first_offset, mut written) = (self.values.len(), self.offsets.len().max(1), 0);
        self.offsets.extend((self.offsets.len()..first_offset + records.len()).map(|_| 0));
        for (offset, record) in self.offsets[first_offset..].iter_mut().zip(records) {
            let (mut start, mut end) = (starts[*record as usize] as usize, starts[*record as usize + 1] as usize - 1);
            let field_quote = quote.filter(|quote| text[start] == *quote);
            if field_quote.is_some() {
                (start, end) = (start + 1, end - 1);
            }
            written += match text.get(start..start + COPY_BYTES) {
                Some(padded) if end - start <= COPY_BYTES && !(field_quote.is_some() && index.has_doubled_quotes) => {
                    scratch[written..written + COPY_BYTES].copy_from_slice(padded);
                    end - start
                }
                _ => copy_unescaped(&text[start..end], field_quote, &mut scratch[written..]),
            };
            *offset = (base + written) as i32;
        }
        self.values.extend_from_slice(&scratch[..written]);
    }

    /// Returns the values, and reserves space for a similar batch unless this is the last one.
    fn take_array(&mut self, is_last: bool) -> ArrayRef {
        let (rows, bytes) = (self.offsets.len() - 1, self.values.len());
        let next = if is_last { Self::default() } else { Self::with_capacity(rows, bytes + bytes / 16) };
        let Self { values, offsets } = std::mem::replace(self, next);
        let has_nulls = offsets.iter().zip(&offsets[1..]).fold(false, |found, (start, end)| found | (start == end));
        let nulls = has_nulls.then(|| NullBuffer::new(BooleanBuffer::collect_bool(rows, |row| offsets[row] != offsets[row + 1])));
        // SAFETY: the offsets ascend from 0 to the length of `values`, which `MAX_BATCH_BYTES` keeps far below 2 GiB. Each value
        // is valid UTF-8, because the index has validated the text, and it was cut only next to ASCII separators and quotes.
        Arc::new(unsafe { StringArray::new_unchecked(OffsetBuffer::new_unchecked(offsets.into()), values.into(), nulls) })
    }
}

/// Copies the content of a field, with one quote for each doubled quote. Returns the number of bytes written.
#[inline(never)]
fn copy_unescaped(mut content: &[u8], quote: Option<u8>, output: &mut [u8]) -> usize {
    let mut written = 0;
    while let Some(position) = quote.and_then(|quote| memchr::memchr(quote, content)) {
        output[written..=written + position].copy_from_slice(&content[..=position]);
        written += position + 1;
        content = &content[position + 2..];
    }
    output[written..written + content.len()].copy_from_slice(content);
    written + content.len()
}

//! Parallel CSV type inference: splits a file into blocks at record boundaries, and summarizes the blocks in parallel.
//!
//! Boundaries are found by tracking quotes, without parsing the fields. The merged summary does not depend on where the
//! blocks are split. The blocks become the file's load units.

use std::ops::Range;

use arrow::array::{Array, AsArray, RecordBatch};
use arrow::error::ArrowError;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use rayon::prelude::*;
use serde::{Deserialize, Serialize};
use sheaf_storage::error::DataError;
use sheaf_storage::pin::{PinnedFile, PinnedObject};
use sheaf_storage::stores::StoreRegistry;
use sheaf_table_spec::CsvOptions;
use tokio::sync::mpsc::Receiver;

use super::field_decoder::string_schema;
use super::parsed_columns::SpeculativeColumns;
use super::{BOM, CsvBatchDecoder, TypeInference, batch_rows, decode, value};
use crate::schema_tasks::read_partial_record;

/// The minimum size of a block in bytes, except for the last one.
pub(super) const MIN_BLOCK_BYTES: usize = 2 << 20;

/// The maximum number of records that are split at once, so that their fields are still in the CPU cache when they are parsed.
const MAX_BATCH_ROWS: usize = 2048;

/// The number of bytes without a record boundary after which the file is left to the sequential reader.
const MAX_BYTES_WITHOUT_BOUNDARY: usize = 16 << 20;

/// A mergeable summary of CSV records: counts, and the type inference state of each column.
#[derive(Serialize, Deserialize)]
pub(super) struct CsvRecordSummary {
    pub(super) rows: u64,
    /// The type inference state of each column.
    #[serde(rename = "guesses")]
    pub(super) inferences: Vec<TypeInference>,
    pub(super) nulls: Vec<u64>,
    /// Whether any value contains a line break.
    pub(super) multiline: bool,
    /// The number of rows in which every field is empty.
    #[serde(rename = "empty")]
    pub(super) empty_rows: u64,
    /// The number of rows of each load unit, and the position in the file's text at which it ends.
    pub(super) units: Vec<(u64, u64)>,
}

/// Counts the rows of a batch in which every field is empty.
fn count_empty_rows(batch: &RecordBatch) -> u64 {
    let columns = batch.columns();
    if columns.iter().any(|column| column.null_count() == 0) {
        return 0;
    }
    (0..batch.num_rows()).filter(|row| columns.iter().all(|column| column.is_null(*row))).count() as u64
}

impl CsvRecordSummary {
    pub(super) fn with_columns(columns: usize) -> Self {
        Self {
            rows: 0,
            inferences: vec![TypeInference::default(); columns],
            nulls: vec![0; columns],
            multiline: false,
            empty_rows: 0,
            units: Vec::new(),
        }
    }

    /// Adds a batch of strings, and parses it into `parsed`.
    pub(super) fn add_batch(&mut self, batch: &RecordBatch, options: &CsvOptions, mut parsed: Option<&mut SpeculativeColumns>) {
        self.rows += batch.num_rows() as u64;
        self.empty_rows += count_empty_rows(batch);
        for (index, (inference, column)) in self.inferences.iter_mut().zip(batch.columns()).enumerate() {
            self.multiline |= memchr::memchr(b'\n', column.as_string::<i32>().values()).is_some();
            let column = value::apply_null_markers(column, &options.null);
            let floats = inference.observe_and_cast(column.as_string(), options, parsed.is_some());
            self.nulls[index] += column.null_count() as u64;
            if let Some(parsed) = &mut parsed {
                parsed.add(index, &column, floats, inference, options);
            }
        }
    }

    /// Appends the summary of the records that follow.
    pub(super) fn merge(&mut self, next: Self) {
        self.rows += next.rows;
        self.multiline |= next.multiline;
        self.empty_rows += next.empty_rows;
        self.units.extend(next.units);
        self.inferences.iter_mut().zip(next.inferences).for_each(|(inference, next)| inference.merge(next));
        self.nulls.iter_mut().zip(next.nulls).for_each(|(nulls, next)| *nulls += next);
    }
}

/// Summarizes all records of a file. Returns `None` if the quoting is irregular or a record is invalid; the caller then
/// reads the file sequentially, which reports the position of an error.
pub(super) async fn summarize_file(
    stores: &StoreRegistry,
    file: &PinnedFile,
    options: &CsvOptions,
    names: &[String],
    threads: usize,
) -> Result<Option<CsvRecordSummary>, DataError> {
    let object = file.open(stores)?;
    let text = decode::decoded_text(&object, &file.decoding.clone().unwrap_or_default());
    let span = TextSpan { text, start: 0, is_first: true, is_last: true };
    Ok(read_blocks(span, &object, options, names, threads).await?.map(|(summary, _)| summary))
}

/// Reads the records that end within a range of an uncompressed UTF-8 file, and returns their byte range and their
/// summary. The range must begin and end at the chunk boundaries of [`summarize_file`], so that both decode the same
/// blocks.
pub(super) async fn summarize_range(
    stores: &StoreRegistry,
    file: &PinnedFile,
    options: &CsvOptions,
    names: &[String],
    range: Range<u64>,
) -> Result<Option<(Range<u64>, CsvRecordSummary)>, DataError> {
    let object = file.open(stores)?;
    let find_start = |window: &[u8]| guess_record_start(window, options);
    let Some(partial_record) = read_partial_record(&object, range.start, &find_start).await? else { return Ok(None) };
    let start = range.start - partial_record.len() as u64;
    let text = stream::iter((!partial_record.is_empty()).then_some(Ok(partial_record)))
        .chain(object.clone().stream_range(range.clone()))
        .boxed();
    let span = TextSpan { text, start, is_first: range.start == 0, is_last: range.end == file.size };
    let result = read_blocks(span, &object, options, names, 1).await?;
    Ok(result.map(|(summary, leftover_bytes)| (start..range.end - leftover_bytes as u64, summary)))
}

/// Guesses the position after the last complete record in a window from the middle of a file. The window's first line break
/// either ends a record or is within a quoted field. The wrong assumption usually leads to a misplaced quote.
fn guess_record_start(window: &[u8], options: &CsvOptions) -> Option<usize> {
    let scan_start = memchr::memchr(b'\n', window)? + 1;
    let find_end = |in_quotes: bool| {
        QuoteTracker { in_quotes, ..QuoteTracker::new(options) }.last_record_end(&window[scan_start..]).ok().flatten()
    };
    // Assume first that the line break is outside quotes, then that it is inside.
    find_end(false).or_else(|| find_end(true)).map(|end| scan_start + end + 1)
}

/// A part of a file's text that begins at the start of a record.
struct TextSpan {
    text: BoxStream<'static, Result<Bytes, DataError>>,
    /// The position of the span in the file's text.
    start: u64,
    /// Whether the span includes the start of the file.
    is_first: bool,
    /// Whether the span includes the end of the file.
    is_last: bool,
}

/// Decodes `threads` blocks at a time. Returns their summary, and the number of bytes that are left for the next span.
async fn read_blocks(
    TextSpan { text, start, is_first, is_last }: TextSpan,
    object: &PinnedObject,
    options: &CsvOptions,
    names: &[String],
    threads: usize,
) -> Result<Option<(CsvRecordSummary, usize)>, DataError> {
    let file = object.file();
    let mut chunks = prefetch_chunks(text, threads);
    let mut quotes = QuoteTracker::new(options);
    let mut summary = CsvRecordSummary::with_columns(names.len());
    // The chunks that are not part of a block yet, and their total size.
    let (mut pending_chunks, mut pending_bytes) = (Vec::new(), 0);
    let (mut blocks, mut is_past_header, mut is_finished) = (Vec::new(), !is_first, false);
    // The positions at which the next block starts, and up to which the text has been received.
    let (mut block_start, mut position) = (start, start);
    let unterminated_quote = |text: String| {
        let message = format!("unterminated quoted field starting with `{text}`; it would include the rows that follow");
        let remedy =
            "add the closing quote or, if quotes are ordinary characters in this file, set `quote: \"\\u0001\"` under `csv`";
        DataError::input(&file.location, format!("{message}; {remedy}"))
    };
    while !is_finished {
        let chunk = chunks.recv().await.transpose()?.map(|chunk| {
            let has_byte_order_mark = is_first && position == 0 && chunk.starts_with(BOM);
            position += chunk.len() as u64;
            if has_byte_order_mark { chunk.slice(BOM.len()..) } else { chunk }
        });
        match chunk {
            // The bytes after the last complete record belong to the next span.
            None if !is_last => is_finished = true,
            None => {
                (is_finished, pending_bytes) = (true, 0);
                if let Some(text) = quotes.unterminated_field().filter(|_| options.lenient) {
                    return Err(unterminated_quote(text));
                }
                blocks.extend((block_start < position).then(|| (block_start..position, std::mem::take(&mut pending_chunks))));
            }
            Some(chunk) => match quotes.last_record_end(&chunk) {
                Err(IrregularQuote::Unterminated(text)) if options.lenient => return Err(unterminated_quote(text)),
                Err(_) => return Ok(None),
                Ok(Some(end)) if pending_bytes + end >= MIN_BLOCK_BYTES => {
                    let next = chunk.slice(end + 1..);
                    pending_chunks.push(chunk.slice(..=end));
                    pending_bytes = next.len();
                    let block_end = position - next.len() as u64;
                    blocks.push((block_start..block_end, std::mem::replace(&mut pending_chunks, vec![next])));
                    block_start = block_end;
                }
                Ok(None) if pending_bytes > MAX_BYTES_WITHOUT_BOUNDARY => return Ok(None),
                Ok(_) => {
                    pending_bytes += chunk.len();
                    pending_chunks.push(chunk);
                }
            },
        }
        // Collect one block per thread before decoding.
        if !is_finished && blocks.len() < threads {
            continue;
        }
        // Parse the columns for as long as the cache may keep them.
        let parses_columns = position - start <= object.cache_limit();
        let summarize = |(index, (text, chunks)): (usize, &(Range<u64>, Vec<Bytes>))| {
            let mut columns = parses_columns.then(|| SpeculativeColumns::new(names.len()));
            let mut summary = summarize_block(chunks, options, names, !is_past_header && index == 0, columns.as_mut())?;
            summary.units.push((summary.rows, text.end));
            if let Some(columns) = columns {
                columns.cache(object, text.clone(), options);
            }
            Ok(summary)
        };
        let Ok(block_summaries) = blocks.par_iter().enumerate().map(summarize).collect::<Result<Vec<_>, ArrowError>>() else {
            return Ok(None);
        };
        block_summaries.into_iter().for_each(|block_summary| summary.merge(block_summary));
        is_past_header = true;
        blocks.clear();
    }
    Ok(Some((summary, pending_bytes)))
}

/// Prefetches up to `count` chunks in a background task.
fn prefetch_chunks(mut chunks: BoxStream<'static, Result<Bytes, DataError>>, count: usize) -> Receiver<Result<Bytes, DataError>> {
    let (sender, receiver) = tokio::sync::mpsc::channel(count);
    tokio::spawn(async move {
        while let Some(chunk) = chunks.next().await {
            // The receiver is dropped if the pass ends early.
            if sender.send(chunk).await.is_err() {
                break;
            }
        }
    });
    receiver
}

/// Tracks the quoting state across chunks, to find the line breaks that end records.
struct QuoteTracker {
    quote: u8,
    delimiter: u8,
    /// The escape character, or a backslash if none is set. A quote that follows it counts as irregular.
    escape: u8,
    in_quotes: bool,
    /// Whether the previous chunk ended with a quote inside a quoted field. The next byte determines whether the field
    /// ends.
    has_pending_quote: bool,
    previous_byte: u8,
    /// The offset at which the current quoted field began, if that was in the current chunk.
    field_start: Option<usize>,
    /// The first bytes of the current quoted field, if it began in an earlier chunk.
    field_prefix: Vec<u8>,
    /// Whether the current quoted field had a line break in an earlier chunk.
    spans_lines: bool,
}

/// A quote that neither begins nor ends a field.
enum IrregularQuote {
    /// The quote is invalid in RFC 4180, or is escaped. The file is left to the sequential reader.
    Misplaced,
    /// The field already spans several lines, so its closing quote is probably missing. Holds the start of the field.
    Unterminated(String),
}

/// The maximum number of bytes of a field that an error message shows.
const MAX_EXCERPT_BYTES: usize = 40;

impl QuoteTracker {
    fn new(options: &CsvOptions) -> Self {
        let byte = |option: Option<char>, default: u8| option.map_or(default, |option| option as u8);
        let (quote, delimiter) = (byte(options.quote, b'"'), byte(options.delimiter, b','));
        Self {
            quote,
            delimiter,
            escape: byte(options.escape, b'\\'),
            in_quotes: false,
            has_pending_quote: false,
            previous_byte: b'\n',
            field_start: None,
            field_prefix: Vec::new(),
            spans_lines: false,
        }
    }

    fn is_field_boundary(&self, byte: u8) -> bool {
        byte == self.delimiter || matches!(byte, b'\n' | b'\r')
    }

    /// Returns the start of the current quoted field if the field spans several lines.
    fn multiline_field_excerpt(&self, chunk: &[u8], end: usize) -> Option<String> {
        let start = self.field_start.unwrap_or(0);
        let text = if self.field_start.is_some() { &chunk[start..end] } else { &self.field_prefix[..] };
        let spans_lines = self.spans_lines || memchr::memchr(b'\n', &chunk[start..end]).is_some();
        let line = text.split(|byte| matches!(byte, b'\n' | b'\r')).next().unwrap_or_default();
        spans_lines.then(|| String::from_utf8_lossy(&line[..line.len().min(MAX_EXCERPT_BYTES)]).into_owned())
    }

    /// Returns the start of a multiline quoted field that is still open at the end of the file.
    fn unterminated_field(&self) -> Option<String> {
        if self.in_quotes && !self.has_pending_quote { self.multiline_field_excerpt(&[], 0) } else { None }
    }

    /// Classifies a quote in the middle of a quoted field, which is followed by the byte `next`.
    fn classify_irregular_quote(&self, chunk: &[u8], offset: usize, next: u8) -> IrregularQuote {
        let is_blank = next == b' ' || next == b'\t';
        self.multiline_field_excerpt(chunk, offset)
            .filter(|_| !is_blank)
            .map_or(IrregularQuote::Misplaced, IrregularQuote::Unterminated)
    }

    /// Scans the next chunk, and returns the offset of its last line break that ends a record.
    fn last_record_end(&mut self, chunk: &[u8]) -> Result<Option<usize>, IrregularQuote> {
        let (mut position, mut end) = (0, None);
        // Resolve a quote at the end of the previous chunk: it was either doubled or the end of its field.
        if let (true, Some(&first)) = (self.has_pending_quote, chunk.first()) {
            self.has_pending_quote = false;
            match first == self.quote {
                true => position = 1,
                false if self.is_field_boundary(first) => self.in_quotes = false,
                false => return Err(self.classify_irregular_quote(chunk, 0, first)),
            }
        }
        loop {
            let next = memchr::memchr(self.quote, &chunk[position..]).map(|next| position + next);
            if !self.in_quotes {
                let unquoted = &chunk[position..next.unwrap_or(chunk.len())];
                end = memchr::memrchr(b'\n', unquoted).map(|offset| position + offset).or(end);
            }
            let Some(next) = next else { break };
            let previous = next.checked_sub(1).map_or(self.previous_byte, |previous| chunk[previous]);
            position = next + 1;
            match (self.in_quotes, chunk.get(position)) {
                (false, _) if self.is_field_boundary(previous) => {
                    (self.in_quotes, self.field_start, self.spans_lines) = (true, Some(position), false)
                }
                (false, _) => return Err(IrregularQuote::Misplaced),
                (true, _) if previous == self.escape => return Err(IrregularQuote::Misplaced),
                (true, None) => self.has_pending_quote = true,
                // A doubled quote is a literal quote.
                (true, Some(&next)) if next == self.quote => position += 1,
                (true, Some(&next)) if self.is_field_boundary(next) => (self.in_quotes, self.field_start) = (false, None),
                (true, Some(&other)) => return Err(self.classify_irregular_quote(chunk, next, other)),
            }
        }
        // Save the start of a field that continues in the next chunk, for error messages.
        if self.in_quotes {
            let start = self.field_start.take();
            self.spans_lines |= memchr::memchr(b'\n', &chunk[start.unwrap_or(0)..]).is_some();
            if let Some(start) = start {
                self.field_prefix = chunk[start..chunk.len().min(start + MAX_EXCERPT_BYTES)].to_vec();
            }
        }
        self.previous_byte = chunk.last().copied().unwrap_or(self.previous_byte);
        Ok(end)
    }
}

/// Decodes and summarizes a block, and parses it into `columns`. The first block of a file may begin with a header.
fn summarize_block(
    block: &[Bytes],
    options: &CsvOptions,
    names: &[String],
    is_first: bool,
    mut columns: Option<&mut SpeculativeColumns>,
) -> Result<CsvRecordSummary, ArrowError> {
    let block_options = CsvOptions { header: is_first && options.header, ..options.clone() };
    let projection = (0..names.len()).collect();
    let mut decoder =
        CsvBatchDecoder::try_new(string_schema(names), projection, block_options, batch_rows(names.len()).min(MAX_BATCH_ROWS))?;
    decoder.keep_byte_order_mark();
    block.iter().for_each(|chunk| decoder.push(chunk.clone()));
    decoder.finish();
    let mut summary = CsvRecordSummary::with_columns(names.len());
    while let Some(batch) = decoder.next_batch()? {
        summary.add_batch(&batch, options, columns.as_deref_mut());
    }
    Ok(summary)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;

    fn last_record_end_with_split(text: &str, cut: usize) -> Option<Option<usize>> {
        let mut quotes = QuoteTracker::new(&CsvOptions::default());
        let (first, second) = text.as_bytes().split_at(cut);
        let first = quotes.last_record_end(first).ok()?;
        let second = quotes.last_record_end(second).ok()?.map(|end| cut + end);
        Some(second.or(first))
    }

    #[test]
    fn record_ends_do_not_depend_on_chunk_boundaries() {
        for (text, expected) in [
            ("a,b\n1,2\n3", Some(Some(7))),
            ("\"a\",\"b\"\n\"x\ny\",\"\"\n\"z\n", Some(Some(16))),
            ("\"he said \"\"no\"\"\"\n1", Some(Some(16))),
            ("\"\",\"\"\"\"\r\n", Some(Some(8))),
            ("no end", Some(None)),
            // Irregular quotes are left to the sequential reader.
            ("5\" pipe\n", None),
            ("a, \"b\"\n", None),
            ("\"he said \\\"no\\\"\"\n", None),
            ("\"a\"b\n", None),
        ] {
            for cut in 0..=text.len() {
                assert_eq!(last_record_end_with_split(text, cut), expected, "{text:?} cut at {cut}");
            }
        }
    }

    /// Every way of splitting the text into blocks gives the same summary as one block.
    #[test]
    fn merged_blocks_match_a_single_block() {
        let text = "id,x,note\n1,1.5,\"a\nb\"\n\n2,,\n3,-2.25,c\r\n4,NA,\"d,\"\"e\"\"\"";
        let (options, names) =
            (CsvOptions { header: true, lenient: true, ..CsvOptions::default() }, ["id", "x", "note"].map(str::to_owned));
        let read = |chunks: &[&str], is_first| {
            let chunks: Vec<Bytes> = chunks.iter().map(|piece| Bytes::copy_from_slice(piece.as_bytes())).collect();
            summarize_block(&chunks, &options, &names, is_first, None).unwrap()
        };
        let single_block = read(&[text], /* is_first */ true);
        assert_eq!(
            (single_block.rows, &single_block.nulls[..], single_block.multiline, single_block.empty_rows),
            (4, &[0, 1, 1][..], true, 0)
        );
        assert_eq!(read(&["id,x,note\n,,\n1,,\n,,"], /* is_first */ true).empty_rows, 2);
        for cut in 0..=text.len() {
            let Some(Some(end)) = QuoteTracker::new(&options).last_record_end(&text.as_bytes()[..cut]).ok() else { continue };
            let (first, rest) = text.split_at(end + 1);
            let mut merged = read(&[&first[..first.len() / 2], &first[first.len() / 2..]], /* is_first */ true);
            merged.merge(read(&[rest], /* is_first */ false));
            assert_eq!(
                (merged.rows, &merged.nulls, merged.multiline),
                (single_block.rows, &single_block.nulls, single_block.multiline),
                "cut at {end}"
            );
            let types = |summary: &CsvRecordSummary| {
                summary.inferences.iter().map(|inference| inference.data_type(&options)).collect::<Vec<_>>()
            };
            assert_eq!(types(&merged), types(&single_block));
        }
    }
}

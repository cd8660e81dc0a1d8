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
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::{PinnedFile, PinnedObject};
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_table_spec::CsvOptions;

use super::field_decoder::string_schema;
use super::merged_rows::MultilineValues;
use super::parsed_columns::SpeculativeColumns;
use super::quote_scanner::QuoteScanner;
use super::quote_style::{self, FileQuoting};
use super::{BOM, CsvBatchDecoder, TypeInference, batch_rows, decode, value};
use crate::inference::schema_tasks::read_partial_record;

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
    pub(super) multiline_values: MultilineValues,
    pub(super) quoting: FileQuoting,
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
            multiline_values: MultilineValues::default(),
            quoting: FileQuoting::default(),
            empty_rows: 0,
            units: Vec::new(),
        }
    }

    /// Adds a batch of strings, and parses it into `parsed`.
    pub(super) fn add_batch(&mut self, batch: &RecordBatch, options: &CsvOptions, mut parsed: Option<&mut SpeculativeColumns>) {
        self.rows += batch.num_rows() as u64;
        self.empty_rows += count_empty_rows(batch);
        for (index, (inference, column)) in self.inferences.iter_mut().zip(batch.columns()).enumerate() {
            if memchr::memchr(b'\n', column.as_string::<i32>().values()).is_some() {
                self.multiline = true;
                self.multiline_values.observe(column.as_string(), index, batch.num_columns(), options.delimiter.unwrap_or(','));
            }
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
        self.multiline_values.merge(next.multiline_values);
        self.quoting.evidence.merge(next.quoting.evidence);
        self.empty_rows += next.empty_rows;
        self.units.extend(next.units);
        self.inferences.iter_mut().zip(next.inferences).for_each(|(inference, next)| inference.merge(next));
        self.nulls.iter_mut().zip(next.nulls).for_each(|(nulls, next)| *nulls += next);
    }
}

/// Summarizes all records of a file. Returns `None` if a record is invalid, or if `detects_style` is set and the quotes may be
/// of another style. The caller then examines the file sequentially, which reports the position of an error.
pub(super) async fn summarize_file(
    object: &PinnedObject,
    options: &CsvOptions,
    names: &[String],
    threads: usize,
    detects_style: bool,
) -> Result<Option<CsvRecordSummary>, DataError> {
    let text = decode::decoded_text(object, &object.file().decoding.clone().unwrap_or_default());
    let span = TextSpan { text, start: 0, is_first: true, is_last: true, detects_style };
    Ok(read_blocks(span, object, options, names, threads).await?.map(|(summary, _)| summary))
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
    let detects_style = quote_style::detects_style(options, file.decoding.as_ref());
    let span = TextSpan { text, start, is_first: range.start == 0, is_last: range.end == file.size, detects_style };
    let result = read_blocks(span, &object, options, names, 1).await?;
    Ok(result.map(|(summary, leftover_bytes)| (start..range.end - leftover_bytes as u64, summary)))
}

/// Guesses the position after the last complete record in a window from the middle of a file. The window's first line break
/// either ends a record or is within a quoted field. The wrong assumption usually leads to a misplaced quote.
fn guess_record_start(window: &[u8], options: &CsvOptions) -> Option<usize> {
    let scan_start = memchr::memchr(b'\n', window)? + 1;
    let find_end = |mut scanner: QuoteScanner| Some((scanner.scan(&window[scan_start..])?, scanner.evidence.irregularity()));
    let guesses = [QuoteScanner::new(options), QuoteScanner::new(options).starting_in_quotes()].into_iter().filter_map(find_end);
    guesses.min_by_key(|(_, irregularity)| *irregularity).map(|(end, _)| scan_start + end + 1)
}

/// A part of a file's text that begins at the start of a record.
pub(super) struct TextSpan {
    pub(super) text: BoxStream<'static, Result<Bytes, DataError>>,
    /// The position of the span in the file's text.
    pub(super) start: u64,
    /// Whether the span includes the start of the file.
    pub(super) is_first: bool,
    /// Whether the span includes the end of the file.
    pub(super) is_last: bool,
    /// Whether the quotes may be of another style than the options say.
    pub(super) detects_style: bool,
}

/// Decodes `threads` blocks at a time. Returns their summary, and the number of bytes that are left for the next span.
pub(super) async fn read_blocks(
    TextSpan { text, start, is_first, is_last, detects_style }: TextSpan,
    object: &PinnedObject,
    options: &CsvOptions,
    names: &[String],
    threads: usize,
) -> Result<Option<(CsvRecordSummary, usize)>, DataError> {
    let mut chunks = if object.file().is_small() { text } else { prefetch_chunks(text, threads) };
    let mut quotes = QuoteScanner::new(options).with_empty_line_count(names.len() == 1);
    let mut summary = CsvRecordSummary::with_columns(names.len());
    // The chunks that are not part of a block yet, and their total size.
    let (mut pending_chunks, mut pending_bytes) = (Vec::new(), 0);
    let (mut blocks, mut is_past_header, mut is_finished) = (Vec::new(), !is_first, false);
    // The positions at which the next block starts, and up to which the text has been received.
    let (mut block_start, mut position) = (start, start);
    while !is_finished {
        let chunk = chunks.next().await.transpose()?.map(|chunk| {
            let has_byte_order_mark = is_first && position == 0 && chunk.starts_with(BOM);
            position += chunk.len() as u64;
            if has_byte_order_mark { chunk.slice(BOM.len()..) } else { chunk }
        });
        match chunk {
            // The bytes after the last complete record belong to the next span.
            None if !is_last => is_finished = true,
            None => {
                (is_finished, pending_bytes) = (true, 0);
                quotes.finish();
                blocks.extend((block_start < position).then(|| (block_start..position, std::mem::take(&mut pending_chunks))));
            }
            Some(chunk) => match quotes.scan(&chunk) {
                Some(end) if pending_bytes + end >= MIN_BLOCK_BYTES => {
                    let next = chunk.slice(end + 1..);
                    pending_chunks.push(chunk.slice(..=end));
                    pending_bytes = next.len();
                    let block_end = position - next.len() as u64;
                    blocks.push((block_start..block_end, std::mem::replace(&mut pending_chunks, vec![next])));
                    block_start = block_end;
                }
                None if pending_bytes > MAX_BYTES_WITHOUT_BOUNDARY => return Ok(None),
                _ => {
                    pending_bytes += chunk.len();
                    pending_chunks.push(chunk);
                }
            },
        }
        let evidence = &quotes.evidence;
        let suggests_style = evidence.has_escaped_quotes || evidence.has_padded_quotes;
        if evidence.unterminated_field.is_some() || (detects_style && suggests_style) {
            return Ok(None);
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
    summary.quoting.evidence = quotes.evidence;
    Ok(Some((summary, pending_bytes)))
}

/// Prefetches up to `count` chunks in a background task.
fn prefetch_chunks(
    mut chunks: BoxStream<'static, Result<Bytes, DataError>>,
    count: usize,
) -> BoxStream<'static, Result<Bytes, DataError>> {
    let (sender, mut receiver) = tokio::sync::mpsc::channel(count);
    tokio::spawn(async move {
        while let Some(chunk) = chunks.next().await {
            // The receiver is dropped if the pass ends early.
            if sender.send(chunk).await.is_err() {
                break;
            }
        }
    });
    stream::poll_fn(move |context| receiver.poll_recv(context)).boxed()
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
            let Some(end) = QuoteScanner::new(&options).scan(&text.as_bytes()[..cut]) else { continue };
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

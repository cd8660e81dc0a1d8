//! Column alignment by name for CSV files. If a file lacks some of the table's columns or has them in another order,
//! its text is rewritten with the table's columns as it is read.

use std::collections::{BTreeMap, HashSet};

use arrow::array::{Array, AsArray, RecordBatch};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use sheaf_job::CsvOptions;
use sheaf_storage::error::DataError;
use sheaf_storage::pin::PinnedFile;
use sheaf_storage::read_transform::ColumnAlignment;

use super::{FieldDecoder, ParsedHeader, field_decoder, parse_error_message};

/// A backslash-escaped quote, which RFC 4180 does not allow and the rewrite does not support.
const ESCAPED_QUOTE: &[u8] = b"\\\"";

/// Returns, for each header, the alignment to the union of the columns of all headers.
///
/// A header that shares no name with the first one, or has different warnings, may really be a title or a data row. In
/// that case no columns are added, and reading the file fails later.
pub(super) fn align_headers(headers: &[ParsedHeader], options: &CsvOptions) -> Vec<Option<ColumnAlignment>> {
    let Some(first) = headers.first() else { return Vec::new() };
    let mut known: HashSet<&String> = first.names.iter().collect();
    let belongs =
        |header: &ParsedHeader| header.warnings == first.warnings && header.names.iter().any(|name| known.contains(name));
    if !headers.iter().all(belongs) {
        return headers.iter().map(|header| ColumnAlignment::for_permutation(&first.names, &header.names, options)).collect();
    }
    let mut all = first.names.clone();
    for name in headers[1..].iter().flat_map(|header| &header.names) {
        if known.insert(name) {
            all.push(name.clone());
        }
    }
    headers.iter().map(|header| ColumnAlignment::for_subset(&all, &header.names, options)).collect()
}

/// Returns a warning for each column that some files lack.
pub(super) fn missing_column_warnings(files: &[PinnedFile]) -> Vec<String> {
    let mut counts = BTreeMap::<&String, usize>::new();
    for name in files.iter().filter_map(|file| file.packing.as_ref()?.order.as_ref()).flat_map(|order| &order.absent) {
        *counts.entry(name).or_default() += 1;
    }
    let all = files.len();
    counts
        .iter()
        .map(|(name, count)| format!("column `{name}` is missing from {count} of {all} files; it is null in their rows"))
        .collect()
}

/// The state of a stream that rewrites CSV text with aligned columns.
struct AlignmentStream {
    text: BoxStream<'static, Result<Bytes, DataError>>,
    decoder: FieldDecoder,
    pending: Bytes,
    alignment: ColumnAlignment,
    file: PinnedFile,
    /// Whether the header has been written.
    wrote_header: bool,
    is_eof: bool,
}

/// Rewrites a stream of CSV text so that it has the table's columns, in the table's order.
pub(super) fn align_columns(
    text: BoxStream<'static, Result<Bytes, DataError>>,
    alignment: &ColumnAlignment,
    file: &PinnedFile,
) -> BoxStream<'static, Result<Bytes, DataError>> {
    let names: Vec<String> = (alignment.absent.len()..alignment.places.len()).map(|index| index.to_string()).collect();
    // The header is decoded as an ordinary record, so that it is reordered too.
    let decoder = field_decoder(&names, &alignment.csv, false);
    let state = AlignmentStream {
        text,
        decoder,
        pending: Bytes::new(),
        alignment: alignment.clone(),
        file: file.clone(),
        wrote_header: false,
        is_eof: false,
    };
    stream::try_unfold(state, |mut state| async move { Ok(state.next().await?.map(|piece| (piece, state))) }).boxed()
}

impl AlignmentStream {
    async fn next(&mut self) -> Result<Option<Bytes>, DataError> {
        while !self.is_eof {
            if self.pending.is_empty()
                && let Some(piece) = self.text.next().await.transpose()?
            {
                if memchr::memmem::find(&piece, ESCAPED_QUOTE).is_some() {
                    let message = "the file's columns differ from those of the other files, and cannot be aligned because it \
                         escapes quotes with backslashes; write all files with the same columns in the same order";
                    return Err(DataError::input(&self.file.location, message));
                }
                self.pending = piece;
            }
            self.is_eof = self.pending.is_empty();
            let failed =
                |error: String| DataError::input(&self.file.location, format!("not readable as delimited text: {error}"));
            let used = self.decoder.decode(&self.pending).map_err(|error| failed(error.to_string()))?;
            self.pending = self.pending.slice(used..);
            if self.decoder.capacity() == 0 || self.is_eof {
                let batch =
                    self.decoder.flush().map_err(|error| DataError::input(&self.file.location, parse_error_message(&error)))?;
                if let Some(batch) = batch {
                    let has_header = !std::mem::replace(&mut self.wrote_header, true);
                    return write_aligned(&self.alignment, &batch, has_header).map(Some).map_err(failed);
                }
            }
        }
        Ok(None)
    }
}

fn write_aligned(order: &ColumnAlignment, batch: &RecordBatch, has_header: bool) -> Result<Bytes, String> {
    let byte = |character: Option<char>, default: u8| character.map_or(default, |character| character as u8);
    let mut out = csv::WriterBuilder::new()
        .delimiter(byte(order.csv.delimiter, b','))
        .quote(byte(order.csv.quote, b'"'))
        .from_writer(Vec::new());
    let columns: Vec<_> = batch.columns().iter().map(|column| column.as_string::<i32>()).collect();
    for row in 0..batch.num_rows() {
        let fields = order.places.iter().map(|place| match columns.get(*place) {
            Some(column) if column.is_valid(row) => column.value(row),
            None if has_header && row == 0 => order.absent[*place - columns.len()].as_str(),
            _ => "",
        });
        out.write_record(fields).map_err(|error| error.to_string())?;
    }
    out.into_inner().map(Bytes::from).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permutation_requires_the_same_columns() {
        let names = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<_>>();
        let of = |first, own| {
            ColumnAlignment::for_permutation(&names(first), &names(own), &CsvOptions::default()).map(|order| order.places)
        };
        assert_eq!(of("a,b,c", "c,a,b"), Some(vec![1, 2, 0]));
        assert_eq!([of("a,b", "a,b"), of("a,b", "a,c"), of("a,b", "a"), of("a,b", "b,a,c")], [None, None, None, None]);
    }
}

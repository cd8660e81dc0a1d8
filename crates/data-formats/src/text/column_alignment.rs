//! Column alignment by name for CSV files. If a file lacks some of the table's columns or has them in another order,
//! its text is rewritten with the table's columns as it is read.

use std::collections::{BTreeMap, HashSet};

use arrow::array::{Array, AsArray, RecordBatch};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::PinnedFile;
use sheaf_data_storage::read_transform::ColumnAlignment;
use sheaf_table_spec::CsvOptions;

use super::{FieldDecoder, ParsedHeader, field_decoder, parse_error_message};

/// Returns, for each header, the alignment to the union of the columns of all headers.
///
/// A header that shares no name with the first one, or has different warnings, may really be a title or a data row. In
/// that case no columns are added, and reading the file fails later.
pub(super) fn align_headers(headers: &[ParsedHeader], options: &CsvOptions) -> Vec<Option<ColumnAlignment>> {
    let Some(first) = headers.first() else { return Vec::new() };
    let mut seen_names: HashSet<&String> = first.names.iter().collect();
    let is_compatible =
        |header: &ParsedHeader| header.warnings == first.warnings && header.names.iter().any(|name| seen_names.contains(name));
    if !headers.iter().all(is_compatible) {
        return headers.iter().map(|header| ColumnAlignment::for_permutation(&first.names, &header.names, options)).collect();
    }
    let mut table_columns = first.names.clone();
    for name in headers[1..].iter().flat_map(|header| &header.names) {
        if seen_names.insert(name) {
            table_columns.push(name.clone());
        }
    }
    headers.iter().map(|header| ColumnAlignment::for_subset(&table_columns, &header.names, options)).collect()
}

/// Returns a warning for each column that some files lack.
pub(super) fn missing_column_warnings(files: &[PinnedFile]) -> Vec<String> {
    let mut counts = BTreeMap::<&String, usize>::new();
    for name in files
        .iter()
        .filter_map(|file| file.decoding.as_ref()?.column_alignment.as_ref())
        .flat_map(|alignment| &alignment.missing_columns)
    {
        *counts.entry(name).or_default() += 1;
    }
    let file_count = files.len();
    counts
        .iter()
        .map(|(name, count)| format!("column `{name}` is missing from {count} of {file_count} files; it is null in their rows"))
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
    // The decoder needs only the number of columns that the file has, so they get placeholder names.
    let names: Vec<String> =
        (alignment.missing_columns.len()..alignment.positions.len()).map(|index| index.to_string()).collect();
    // The header is decoded as an ordinary record, so that it is reordered too.
    let decoder = field_decoder(&names, &alignment.csv, /* header */ false);
    let state = AlignmentStream {
        text,
        decoder,
        pending: Bytes::new(),
        alignment: alignment.clone(),
        file: file.clone(),
        wrote_header: false,
        is_eof: false,
    };
    stream::try_unfold(state, |mut state| async move { Ok(state.next().await?.map(|chunk| (chunk, state))) }).boxed()
}

impl AlignmentStream {
    async fn next(&mut self) -> Result<Option<Bytes>, DataError> {
        while !self.is_eof {
            if self.pending.is_empty()
                && let Some(chunk) = self.text.next().await.transpose()?
            {
                self.pending = chunk;
            }
            self.is_eof = self.pending.is_empty();
            let to_input_error =
                |error: String| DataError::input(&self.file.location, format!("not readable as delimited text: {error}"));
            let consumed = self.decoder.decode(&self.pending).map_err(|error| to_input_error(error.to_string()))?;
            self.pending = self.pending.slice(consumed..);
            if self.decoder.capacity() == 0 || self.is_eof {
                let batch =
                    self.decoder.flush().map_err(|error| DataError::input(&self.file.location, parse_error_message(&error)))?;
                if let Some(batch) = batch {
                    let has_header = !std::mem::replace(&mut self.wrote_header, true);
                    return write_aligned(&self.alignment, &batch, has_header).map(Some).map_err(to_input_error);
                }
            }
        }
        Ok(None)
    }
}

/// Formats a batch as CSV in the table's column order. Absent columns get their name in the header and are empty in the
/// data rows.
fn write_aligned(alignment: &ColumnAlignment, batch: &RecordBatch, has_header: bool) -> Result<Bytes, String> {
    let byte = |character: Option<char>, default: u8| character.map_or(default, |character| character as u8);
    let mut writer = csv::WriterBuilder::new()
        .delimiter(byte(alignment.csv.delimiter, b','))
        .quote(byte(alignment.csv.quote, b'"'))
        .from_writer(Vec::new());
    let columns: Vec<_> = batch.columns().iter().map(|column| column.as_string::<i32>()).collect();
    for row in 0..batch.num_rows() {
        // A position beyond the file's columns refers to an entry of `missing_columns`.
        let fields = alignment.positions.iter().map(|source_index| match columns.get(*source_index) {
            Some(column) if column.is_valid(row) => column.value(row),
            None if has_header && row == 0 => alignment.missing_columns[*source_index - columns.len()].as_str(),
            _ => "",
        });
        writer.write_record(fields).map_err(|error| error.to_string())?;
    }
    writer.into_inner().map(Bytes::from).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permutation_requires_the_same_columns() {
        let names = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<_>>();
        let positions = |first, other| {
            ColumnAlignment::for_permutation(&names(first), &names(other), &CsvOptions::default())
                .map(|alignment| alignment.positions)
        };
        assert_eq!(positions("a,b,c", "c,a,b"), Some(vec![1, 2, 0]));
        assert_eq!(
            [positions("a,b", "a,b"), positions("a,b", "a,c"), positions("a,b", "a"), positions("a,b", "b,a,c")],
            [None, None, None, None]
        );
    }
}

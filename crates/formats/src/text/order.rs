//! Files of a folder whose columns are others than the table's, or stand in another order: their text is written anew with its columns.

use std::collections::{BTreeMap, HashSet};

use arrow::array::{Array, AsArray, RecordBatch};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use sheaf_job::CsvOptions;

use super::{FieldDecoder, Names, decoder, unreadable};
use crate::error::DataError;
use crate::pin::PinnedFile;
use crate::read_transform::Order;

/// A backslash before a quote: the text is then not written as RFC 4180 has it.
const ESCAPED: &[u8] = b"\\\"";

/// For each header, what gives its files the columns of all. One that shares no name with the first, or is odd in a way of its own, may
/// be a title or a row: then no columns are added, and reading refuses its file.
pub(super) fn united(headers: &[Names], options: &CsvOptions) -> Vec<Option<Order>> {
    let Some(first) = headers.first() else { return Vec::new() };
    let mut known: HashSet<&String> = first.names.iter().collect();
    let belongs = |own: &Names| own.warnings == first.warnings && own.names.iter().any(|name| known.contains(name));
    if !headers.iter().all(belongs) {
        return headers.iter().map(|own| Order::of(&first.names, &own.names, options)).collect();
    }
    let mut all = first.names.clone();
    for name in headers[1..].iter().flat_map(|own| &own.names) {
        if known.insert(name) {
            all.push(name.clone());
        }
    }
    headers.iter().map(|own| Order::within(&all, &own.names, options)).collect()
}

/// What is to be said of columns that some files do not have.
pub(super) fn lacking(files: &[PinnedFile]) -> Vec<String> {
    let mut counts = BTreeMap::<&String, usize>::new();
    for name in files.iter().filter_map(|file| file.packing.as_ref()?.order.as_ref()).flat_map(|order| &order.absent) {
        *counts.entry(name).or_default() += 1;
    }
    let all = files.len();
    counts.iter().map(|(name, count)| format!("column `{name}` is not in {count} of {all} files: it is null there")).collect()
}

/// Text on its way.
struct Reordering {
    text: BoxStream<'static, Result<Bytes, DataError>>,
    decoder: FieldDecoder,
    pending: Bytes,
    order: Order,
    file: PinnedFile,
    /// Whether the header is written.
    begun: bool,
    ended: bool,
}

/// The text with the columns of the table.
pub(super) fn reordered(
    text: BoxStream<'static, Result<Bytes, DataError>>,
    order: &Order,
    file: &PinnedFile,
) -> BoxStream<'static, Result<Bytes, DataError>> {
    let names: Vec<String> = (order.absent.len()..order.places.len()).map(|at| at.to_string()).collect();
    // Names are a record like others.
    let decoder = decoder(&names, &order.csv, false);
    let state =
        Reordering { text, decoder, pending: Bytes::new(), order: order.clone(), file: file.clone(), begun: false, ended: false };
    stream::try_unfold(state, |mut state| async move { Ok(state.next().await?.map(|piece| (piece, state))) }).boxed()
}

impl Reordering {
    async fn next(&mut self) -> Result<Option<Bytes>, DataError> {
        while !self.ended {
            if self.pending.is_empty()
                && let Some(piece) = self.text.next().await.transpose()?
            {
                if memchr::memmem::find(&piece, ESCAPED).is_some() {
                    let message = "its columns are fewer or stand in another order than those of other files, and its quotes behind backslashes; write the same ones in one order";
                    return Err(DataError::input(&self.file.location, message));
                }
                self.pending = piece;
            }
            self.ended = self.pending.is_empty();
            let failed =
                |error: String| DataError::input(&self.file.location, format!("not readable as delimited text: {error}"));
            let used = self.decoder.decode(&self.pending).map_err(|error| failed(error.to_string()))?;
            self.pending = self.pending.slice(used..);
            if self.decoder.capacity() == 0 || self.ended {
                let batch = self.decoder.flush().map_err(|error| DataError::input(&self.file.location, unreadable(&error)))?;
                if let Some(batch) = batch {
                    let has_header = !std::mem::replace(&mut self.begun, true);
                    return written(&self.order, &batch, has_header).map(Some).map_err(failed);
                }
            }
        }
        Ok(None)
    }
}

fn written(order: &Order, batch: &RecordBatch, has_header: bool) -> Result<Bytes, String> {
    let byte = |sign: Option<char>, usual: u8| sign.map_or(usual, |sign| sign as u8);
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
    fn only_the_same_columns_have_another_order() {
        let names = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<_>>();
        let of = |first, own| Order::of(&names(first), &names(own), &CsvOptions::default()).map(|order| order.places);
        assert_eq!(of("a,b,c", "c,a,b"), Some(vec![1, 2, 0]));
        assert_eq!([of("a,b", "a,b"), of("a,b", "a,c"), of("a,b", "a"), of("a,b", "b,a,c")], [None, None, None, None]);
    }
}

//! ORC stripes: fetches the streams of the selected columns, checks the sizes in them, and decodes them.

use std::collections::HashMap;
use std::io::{self, Cursor};
use std::sync::Arc;

use bytes::Bytes;
use orc_rust::array_decoder::NaiveStripeDecoder;
use orc_rust::compression::{Compression, Decompressor};
use orc_rust::proto::column_encoding::Kind as EncodingKind;
use orc_rust::proto::stream::Kind as StreamKind;
use orc_rust::proto::r#type::Kind as TypeKind;
use orc_rust::proto::{Stream, StripeFooter, StripeInformation};
use orc_rust::reader::ChunkReader;
use orc_rust::schema::RootDataType;
use orc_rust::stripe::{Stripe, StripeMetadata};
use prost::Message;

use super::compression::{check_chunks, check_footer_length, decompress_footer, frame};
use super::footer::{OrcFooter, is_timestamp};
use super::read_error;
use super::run_length::RunLengthDecoder;
use super::temporal::TemporalDecoder;
use crate::formats::{BatchIterator, RangeReader, batch_rows};

/// The most list elements, map entries or dictionary entries that one column may have in one stripe.
const MAX_ELEMENTS: u64 = 1 << 28;

/// Returns the batches of the selected `columns` of a stripe.
pub(super) fn read_stripe(
    file: &mut RangeReader,
    footer: &OrcFooter,
    columns: &RootDataType,
    location: &StripeInformation,
) -> Result<BatchIterator, String> {
    let mut stripe = FetchedStripe::fetch(file, footer, columns, location)?;
    let rows = location.number_of_rows();
    let values_per_row = stripe.count_values(footer, columns, rows)? / rows.max(1);
    let mut temporal = TemporalDecoder::new(footer, columns);
    // orc-rust would panic on a time zone that it does not know.
    temporal.writer_zone = stripe.footer.writer_timezone.take();
    for id in (0..footer.types.len()).filter(|id| columns.contains_column_index(*id) && is_timestamp(&footer.types[*id])) {
        temporal.nanoseconds.insert(id, stripe.open_integers(id, StreamKind::Secondary));
    }
    let data_length = stripe.bytes.len() as u64;
    stripe.bytes.extend(frame(stripe.footer.encode_to_vec(), stripe.compression.is_some()));
    let location = StripeInformation {
        data_length: Some(data_length),
        footer_length: Some(stripe.bytes.len() as u64 - data_length),
        number_of_rows: Some(rows),
        ..StripeInformation::default()
    };
    let location = StripeMetadata::try_from(&location).map_err(read_error)?;
    let stripe = Stripe::new(&mut SharedBytes(stripe.bytes.into()), &footer.metadata, columns, &location).map_err(read_error)?;
    let schema = Arc::new(columns.create_arrow_schema(&HashMap::new()));
    let batches = NaiveStripeDecoder::new(stripe, schema, batch_rows(values_per_row as usize)).map_err(read_error)?;
    Ok(Box::new(batches.map(move |batch| temporal.convert_batch(&batch.map_err(read_error)?))))
}

/// A stripe in memory, without its indexes and without the columns that are not selected.
struct FetchedStripe {
    /// The streams that `footer` lists, one after the other.
    bytes: Vec<u8>,
    footer: StripeFooter,
    /// The position in `bytes` of each stream, by column id and kind.
    positions: HashMap<(usize, StreamKind), std::ops::Range<usize>>,
    compression: Option<Compression>,
}

impl FetchedStripe {
    fn fetch(
        file: &mut RangeReader,
        file_footer: &OrcFooter,
        columns: &RootDataType,
        location: &StripeInformation,
    ) -> Result<Self, String> {
        let compression = file_footer.metadata.compression();
        let length = location.index_length() + location.data_length();
        let footer = file.read(location.offset() + length, check_footer_length(location.footer_length())?)?;
        let mut footer = StripeFooter::decode(decompress_footer(footer, compression)?).map_err(read_error)?;
        let streams = std::mem::take(&mut footer.streams);
        if footer.columns.len() < file_footer.types.len()
            || streams.iter().map(Stream::length).fold(0, u64::saturating_add) != length
        {
            return Err(read_error("the footer of a stripe does not match the footer of the file"));
        }
        let (mut bytes, mut positions, mut offset) = (Vec::new(), HashMap::new(), location.offset());
        for stream in streams {
            let (id, length) = (stream.column() as usize, stream.length());
            let is_data = (0..StreamKind::RowIndex as i32).contains(&stream.kind.unwrap_or(0));
            if is_data && columns.contains_column_index(id) {
                let data = file.read(offset, length)?;
                check_chunks(&data, compression)?;
                positions.insert((id, stream.kind()), bytes.len()..bytes.len() + data.len());
                bytes.extend_from_slice(&data);
                footer.streams.push(stream);
            }
            offset += length;
        }
        Ok(Self { bytes, footer, positions, compression })
    }

    /// Opens a stream of unsigned integers. Writers omit streams that are empty.
    fn open_integers(&self, id: usize, kind: StreamKind) -> RunLengthDecoder {
        let stream = Bytes::copy_from_slice(&self.bytes[self.positions.get(&(id, kind)).cloned().unwrap_or_default()]);
        let is_version_2 = matches!(self.footer.columns[id].kind(), EncodingKind::DirectV2 | EncodingKind::DictionaryV2);
        RunLengthDecoder::new(Decompressor::new(stream, self.compression, Vec::new()), is_version_2)
    }

    /// Returns the mean length of a column's strings, or of those in its dictionary.
    fn mean_length(&self, id: usize) -> Result<u64, String> {
        let (mut lengths, mut total, mut count) = (self.open_integers(id, StreamKind::Length), 0_u64, 0_u64);
        while let Some(length) = lengths.next_value()? {
            total = total.saturating_add(length);
            count += 1;
        }
        Ok(total / count.max(1))
    }

    /// Returns the number of values in the selected columns, including nested ones and the bytes of strings. Fails if a
    /// column exceeds [`MAX_ELEMENTS`].
    fn count_values(&self, footer: &OrcFooter, columns: &RootDataType, rows: u64) -> Result<u64, String> {
        let mut counts = vec![0_u64; footer.types.len()];
        for column in columns.children() {
            let too_large = || {
                format!(
                    "column `{}` has more than {MAX_ELEMENTS} elements in one ORC stripe, which is the limit; if the file is not \
                     damaged, write it with smaller stripes",
                    column.name()
                )
            };
            counts[column.data_type().column_index()] = rows;
            // A parent comes before its children.
            for id in column.data_type().all_indices() {
                if u64::from(self.footer.columns[id].dictionary_size()) > MAX_ELEMENTS {
                    return Err(too_large());
                }
                if matches!(footer.types[id].kind(), TypeKind::String | TypeKind::Varchar | TypeKind::Char | TypeKind::Binary) {
                    counts[id] = counts[id].saturating_mul(self.mean_length(id)?.max(1));
                }
                let mut children = counts[id];
                if matches!(footer.types[id].kind(), TypeKind::List | TypeKind::Map) {
                    let mut lengths = self.open_integers(id, StreamKind::Length);
                    children = 0;
                    while let Some(length) = lengths.next_value()? {
                        children = length.checked_add(children).filter(|sum| *sum <= MAX_ELEMENTS).ok_or_else(too_large)?;
                    }
                }
                footer.types[id].subtypes.iter().for_each(|child| counts[*child as usize] = children);
            }
        }
        Ok(counts.into_iter().fold(0, u64::saturating_add))
    }
}

/// Gives orc-rust slices of a buffer. Its own reader for `Bytes` copies them.
struct SharedBytes(Bytes);

impl ChunkReader for SharedBytes {
    type T = Cursor<Bytes>;

    fn len(&self) -> u64 {
        self.0.len() as u64
    }

    fn get_read(&self, offset: u64) -> io::Result<Self::T> {
        Ok(Cursor::new(self.0.slice(offset as usize..)))
    }

    fn get_bytes(&self, offset: u64, length: u64) -> io::Result<Bytes> {
        Ok(self.0.slice(offset as usize..(offset + length) as usize))
    }
}

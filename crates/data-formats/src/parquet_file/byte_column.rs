//! Parquet decoder for columns of 8-bit integers, such as indicators.
//!
//! Parquet stores them as `INT32`, and Arrow's decoder expands every value to that width before it narrows it. This one
//! narrows the dictionary instead, and writes one byte per row.

use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int8Array, UInt8Array};
use arrow::buffer::{Buffer, NullBuffer};
use arrow::datatypes::DataType;
use bytes::Bytes;
use parquet::basic::{Encoding, Type as PhysicalType};
use parquet::column::page::{Page, PageReader};
use parquet::errors::ParquetError;
use parquet::file::metadata::ColumnChunkMetaData;

use super::run_length::RunDecoder;
use crate::columns::batches::BATCH_ROWS;

/// Reads one column chunk.
pub(super) struct ByteColumnReader {
    pages: Box<dyn PageReader>,
    is_signed: bool,
    is_nullable: bool,
    dictionary: Vec<u8>,
    /// The number of leading rows that remain to be skipped.
    skipped_rows: usize,
    /// The number of rows that are left in the current page.
    page_rows: usize,
    /// The definition levels of the page, which are 0 for nulls.
    levels: RunDecoder,
    values: PageValues,
}

enum PageValues {
    Indices(RunDecoder),
    Plain(Bytes),
}

pub(super) fn is_dictionary_encoding(encoding: Encoding) -> bool {
    matches!(encoding, Encoding::RLE_DICTIONARY | Encoding::PLAIN_DICTIONARY)
}

impl ByteColumnReader {
    /// Returns whether this decoder can read the chunk of a top-level column of this type.
    pub(super) fn supports(data_type: &DataType, chunk: &ColumnChunkMetaData) -> bool {
        matches!(data_type, DataType::Int8 | DataType::UInt8)
            && chunk.column_type() == PhysicalType::INT32
            && chunk.encodings().any(is_dictionary_encoding)
            && chunk.encodings().all(|used| is_dictionary_encoding(used) || matches!(used, Encoding::PLAIN | Encoding::RLE))
    }

    pub(super) fn new(data_type: &DataType, chunk: &ColumnChunkMetaData, pages: Box<dyn PageReader>, first_row: usize) -> Self {
        Self {
            pages,
            is_signed: *data_type == DataType::Int8,
            is_nullable: chunk.column_descr().max_def_level() > 0,
            dictionary: Vec::new(),
            skipped_rows: first_row,
            page_rows: 0,
            levels: RunDecoder::default(),
            values: PageValues::Plain(Bytes::new()),
        }
    }

    /// Returns the next rows.
    pub(super) fn read(&mut self, rows: usize) -> Result<ArrayRef, ParquetError> {
        while self.skipped_rows > 0 {
            let count = self.skipped_rows.min(BATCH_ROWS);
            self.decode(count)?;
            self.skipped_rows -= count;
        }
        let (values, levels) = self.decode(rows)?;
        let values = Buffer::from_vec(values);
        let nulls: Option<NullBuffer> = levels.contains(&0).then(|| levels.iter().map(|level| *level == 1).collect());
        if self.is_signed {
            return Ok(Arc::new(Int8Array::new(values.into(), nulls)));
        }
        Ok(Arc::new(UInt8Array::new(values.into(), nulls)))
    }

    /// Returns the values of the next rows and their levels, which may be empty if there are no nulls.
    fn decode(&mut self, rows: usize) -> Result<(Vec<u8>, Vec<u8>), ParquetError> {
        let corrupt = || ParquetError::General("a page of 8-bit integers is missing, truncated or corrupt".to_owned());
        let mut values = vec![0u8; rows];
        let mut levels = Vec::new();
        let mut start = 0;
        while start < rows {
            while self.page_rows == 0 {
                let page = self.pages.get_next_page()?.ok_or_else(corrupt)?;
                self.open_page(page).ok_or_else(corrupt)?;
            }
            let count = self.page_rows.min(rows - start);
            self.decode_within_page(start..start + count, &mut values, &mut levels).ok_or_else(corrupt)?;
            self.page_rows -= count;
            start += count;
        }
        Ok((values, levels))
    }

    fn open_page(&mut self, page: Page) -> Option<()> {
        let bytes = page.buffer();
        let levels = match &page {
            Page::DictionaryPage { num_values, .. } => {
                self.dictionary = bytes.get(..4 * *num_values as usize)?.iter().step_by(4).copied().collect();
                return Some(());
            }
            Page::DataPage { .. } if !self.is_nullable => 0..0,
            Page::DataPage { def_level_encoding: Encoding::RLE, .. } => {
                4..4 + u32::from_le_bytes(*bytes.first_chunk::<4>()?) as usize
            }
            Page::DataPage { .. } => return None,
            Page::DataPageV2 { rep_levels_byte_len: start, def_levels_byte_len: length, .. } => {
                *start as usize..*start as usize + *length as usize
            }
        };
        let values = bytes.slice_ref(bytes.get(levels.end..)?);
        self.levels = RunDecoder::new(bytes.slice(levels), 1)?;
        self.values = match (page.encoding(), values.first().copied()) {
            // A page of only nulls may lack the width of its indices.
            (Encoding::PLAIN, _) | (_, None) => PageValues::Plain(values),
            (encoding, Some(width)) if is_dictionary_encoding(encoding) => {
                PageValues::Indices(RunDecoder::new(values.slice(1..), width)?)
            }
            _ => return None,
        };
        self.page_rows = page.num_values() as usize;
        Some(())
    }

    fn decode_within_page(&mut self, rows: Range<usize>, values: &mut [u8], levels: &mut Vec<u8>) -> Option<()> {
        if !self.is_nullable || self.levels.skip_repeats(1, rows.len())? {
            return self.read_values(&mut values[rows]);
        }
        levels.resize(values.len(), 1);
        let levels = &mut levels[rows.clone()];
        let values = &mut values[rows];
        self.levels.read(&[0, 1], levels)?;
        let mut present: usize = levels.iter().map(|level| usize::from(*level)).sum();
        self.read_values(&mut values[..present])?;
        // Nulls have no stored values, so move the others to their rows, starting with the last.
        for (row, level) in levels.iter().enumerate().rev() {
            present -= usize::from(*level);
            values[row] = values[present] * *level;
        }
        Some(())
    }

    fn read_values(&mut self, out: &mut [u8]) -> Option<()> {
        match &mut self.values {
            PageValues::Indices(indices) => indices.read(&self.dictionary, out),
            PageValues::Plain(bytes) if bytes.len() < 4 * out.len() => None,
            PageValues::Plain(bytes) => {
                let stored = bytes.split_to(4 * out.len());
                out.iter_mut().zip(stored.iter().step_by(4)).for_each(|(out, byte)| *out = *byte);
                Some(())
            }
        }
    }
}

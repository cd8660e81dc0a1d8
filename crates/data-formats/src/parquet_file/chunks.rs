//! Column chunks in memory, which the Parquet decoders read by their offsets in the file.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use parquet::errors::ParquetError;
use parquet::file::metadata::ColumnChunkMetaData;
use parquet::file::page_index::offset_index::PageLocation;
use parquet::file::reader::{ChunkReader, Length};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::PinnedObject;

/// Returns the byte ranges of a chunk's dictionary and of the pages that hold some rows. Without the `pages` of an offset
/// index, that is the whole chunk.
pub(super) fn locate_rows(chunk: &ColumnChunkMetaData, pages: &[PageLocation], rows: &Range<u64>) -> Vec<Range<u64>> {
    let (start, length) = chunk.byte_range();
    let end = start + length;
    let offset = |page: usize| pages.get(page).map_or(end, |page| page.offset.unsigned_abs().clamp(start, end));
    let first_page = pages.partition_point(|page| page.first_row_index.unsigned_abs() <= rows.start).saturating_sub(1);
    let end_page = pages.partition_point(|page| page.first_row_index.unsigned_abs() < rows.end);
    let (dictionary_end, data_start) = if first_page == 0 { (start, start) } else { (offset(0), offset(first_page)) };
    [start..dictionary_end, data_start..offset(end_page)].into_iter().filter(|range| !range.is_empty()).collect()
}

/// Parts of chunks with their offsets, in ascending order. Clones share them.
#[derive(Clone)]
pub(super) struct FetchedChunks(Arc<[(u64, Bytes)]>);

impl FetchedChunks {
    pub(super) async fn fetch(object: &PinnedObject, mut ranges: Vec<Range<u64>>) -> Result<Self, DataError> {
        ranges.sort_unstable_by_key(|range| (range.start, range.end));
        let buffers = if ranges.is_empty() { Vec::new() } else { object.read_ranges(&ranges).await? };
        Ok(Self(ranges.iter().map(|range| range.start).zip(buffers).collect()))
    }

    /// Returns the rest of the chunk from an offset on, which must have at least `length` bytes.
    fn find(&self, offset: u64, length: usize) -> Result<Bytes, ParquetError> {
        match self.0[..self.0.partition_point(|(start, _)| *start <= offset)].last() {
            Some((start, bytes)) if (offset - start).saturating_add(length as u64) <= bytes.len() as u64 => {
                Ok(bytes.slice((offset - start) as usize..))
            }
            _ => Err(ParquetError::EOF(format!("the page at byte {offset} is outside its column chunk"))),
        }
    }
}

impl Length for FetchedChunks {
    fn len(&self) -> u64 {
        self.0.last().map_or(0, |(start, bytes)| start + bytes.len() as u64)
    }
}

impl ChunkReader for FetchedChunks {
    type T = bytes::buf::Reader<Bytes>;

    fn get_read(&self, start: u64) -> Result<Self::T, ParquetError> {
        Ok(self.find(start, 0)?.reader())
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes, ParquetError> {
        Ok(self.find(start, length)?.slice(..length))
    }
}

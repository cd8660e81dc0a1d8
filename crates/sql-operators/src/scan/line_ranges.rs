//! Splits of text files: a byte range stands for the lines that start within it.

#[cfg(test)]
mod tests;

use bytes::Bytes;
use datafusion::common::Result;
use datafusion::datasource::listing::PartitionedFile;
use datafusion::physical_plan::metrics::Count;
use futures::stream::BoxStream;
use object_store::{GetOptions, ObjectMeta, ObjectStore, ObjectStoreExt};
use sheaf_data_formats::pinned;

/// The number of bytes that are read at a time to find the end of a line.
const LINE_SEARCH_BYTES: u64 = 16 << 10;

/// Streams the text of a file or of its range. Returns `None` if no line starts in the range.
pub(super) async fn stream_lines(
    store: &dyn ObjectStore,
    file: &PartitionedFile,
    scanned_bytes: Count,
) -> Result<Option<BoxStream<'static, object_store::Result<Bytes>>>> {
    let mut request = GetOptions::default();
    if let Some(range) = &file.range {
        let align = |offset: i64| next_line_start(store, &file.object_meta, offset as u64);
        let (start, end) = futures::future::try_join(align(range.start), align(range.end)).await?;
        if start >= end {
            return Ok(None);
        }
        request.range = Some((start..end).into());
    }
    Ok(Some(pinned::stream_counted(store, &file.object_meta, request, scanned_bytes).await?))
}

/// Returns the first position at or after `offset` at which a line starts, or the size of the file if there is none.
async fn next_line_start(store: &dyn ObjectStore, file: &ObjectMeta, offset: u64) -> Result<u64> {
    if offset == 0 || offset >= file.size {
        return Ok(offset.min(file.size));
    }
    for start in (offset - 1..file.size).step_by(LINE_SEARCH_BYTES as usize) {
        let text = store.get_range(&file.location, start..file.size.min(start + LINE_SEARCH_BYTES)).await?;
        if let Some(position) = text.iter().position(|byte| *byte == b'\n') {
            return Ok(start + position as u64 + 1);
        }
    }
    Ok(file.size)
}

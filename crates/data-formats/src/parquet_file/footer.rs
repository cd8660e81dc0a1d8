//! Reads the footer of a Parquet file through the process's footer cache, which is keyed by the file's pinned
//! (recorded) version.
//!
//! The cache holds the encoded bytes, which take about a fifth of the memory of a decoded footer.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parquet::arrow::async_reader::MetadataFetch;
use parquet::errors::{ParquetError, Result};
use parquet::file::FOOTER_SIZE;
use parquet::file::metadata::{FooterTail, PageIndexPolicy, ParquetMetaData, ParquetMetaDataOptions, ParquetMetaDataReader};
use sheaf_data_storage::pin::PinnedObject;
use sheaf_data_storage::stores::metadata_cache::{ContentKey, EncodedFooter};

use super::shared_schema::find_parquet_schema;
use super::to_parquet_error;

/// The number of bytes read from the end of a file in the first request, which usually includes the whole footer.
pub(crate) const FOOTER_PREFETCH_BYTES: u64 = 64 << 10;

/// Serves the metadata decoder from bytes that are already in memory where possible, and records the ranges that it
/// requests.
struct FooterSource<'a> {
    object: &'a PinnedObject,
    available: &'a EncodedFooter,
    requested: &'a mut EncodedFooter,
}

impl MetadataFetch for FooterSource<'_> {
    fn fetch(&mut self, range: Range<u64>) -> BoxFuture<'_, Result<Bytes>> {
        async move {
            // A damaged footer can point anywhere. Report that as a corrupt file and not as a store error.
            let size = self.object.file().size;
            if range.start > range.end || range.end > size {
                return Err(ParquetError::EOF(format!("the footer refers to bytes {range:?} of a file of {size} bytes")));
            }
            let bytes = match self.available.find(&range) {
                Some(bytes) => bytes,
                None => self.object.read(range.clone()).await.map_err(to_parquet_error)?,
            };
            self.requested.0.push((range.start, bytes.clone()));
            Ok(bytes)
        }
        .boxed()
    }
}

/// Returns the encoded footer of a file, if it is small and has been read. The decoder reports an invalid one.
fn find_small_footer(available: &EncodedFooter, size: u64) -> Option<Bytes> {
    let end = size.checked_sub(FOOTER_SIZE as u64)?;
    let length = FooterTail::try_from(&available.find(&(end..size))?[..]).ok()?.metadata_length() as u64;
    available.find(&(end.checked_sub(length)?..end)).filter(|_| length <= FOOTER_PREFETCH_BYTES)
}

/// Returns the decoded footer, with the offset index if the file has one.
pub(super) async fn load(object: &PinnedObject) -> Result<ParquetMetaData> {
    let size = object.file().size;
    let cache = object.footer_cache().zip(ContentKey::from_files(std::slice::from_ref(object.file())));
    let available = match cache.and_then(|(cache, key)| cache.get(key)) {
        Some(cached) => cached,
        None => {
            let start = size.saturating_sub(FOOTER_PREFETCH_BYTES);
            Arc::new(EncodedFooter(vec![(start, object.read(start..size).await.map_err(to_parquet_error)?)]))
        }
    };
    let mut requested = EncodedFooter::default();
    let source = FooterSource { object, available: &available, requested: &mut requested };
    let schema = find_small_footer(&available, size).and_then(|encoded| find_parquet_schema(&encoded));
    let options = schema.map(|schema| ParquetMetaDataOptions::new().with_schema(schema));
    let reader = ParquetMetaDataReader::new().with_metadata_options(options).with_offset_index_policy(PageIndexPolicy::Optional);
    let footer = reader.load_and_finish(source, size).await?;
    if let Some((cache, key)) = cache {
        // A file that has been read whole is kept whole, so that a scan in this process needs no request.
        let is_whole = object.cache_limit() == 0 && available.find(&(0..size)).is_some();
        // Copy the bytes, because a slice would keep the whole prefetched range in memory.
        let copies: Vec<_> = if is_whole { &available.0 } else { &requested.0 }
            .iter()
            .map(|(start, bytes)| (*start, Bytes::copy_from_slice(bytes)))
            .collect();
        let bytes = copies.iter().map(|(_, bytes)| bytes.len()).sum();
        cache.insert(key, Arc::new(EncodedFooter(copies)), bytes);
    }
    Ok(footer)
}

//! Pinned file paths: encodes the version of each file in the path that a DataFusion plan refers to.
//!
//! A file is *pinned* when a job first sees it, by recording its size, modification time and ETag. These values, the
//! *pin*, form the first segment of the path. A read-only `ObjectStore` resolves such paths, and either reads that
//! version or fails. A serialized plan therefore reads the same bytes in every process.

mod read_ahead;

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use async_trait::async_trait;
use bytes::Bytes;
use chrono::DateTime;
use datafusion::execution::object_store::ObjectStoreUrl;
use datafusion::physical_plan::metrics::Count;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    Attributes, CopyOptions, Error, Extensions, GetOptions, GetRange, GetResult, GetResultPayload, ListResult, MultipartUpload,
    ObjectMeta, ObjectStore, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use roaring::RoaringTreemap;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::{PinnedFile, PinnedObject};
use sheaf_data_storage::read_transform::{FileDecoding, ParquetRewrite, from_hex};
use sheaf_data_storage::stores::metadata_cache::{EncodedFooter, MetadataCache};
use sheaf_data_storage::stores::{StoreRegistry, bucket_root, canonical_location};
use url::Position;

use crate::lake::deleted_rows::DeletedRows;
use crate::lake::parquet_conversion::convert_to_ipc;
use crate::text;
pub use read_ahead::{ReadAhead, ReadAheadGuard, ScannedFiles};

/// The prefix of the URL scheme of a store of pinned files.
const PINNED_SCHEME_PREFIX: &str = "pinned-";

/// Returns whether a URL scheme is that of a store of pinned files.
pub fn is_pinned_scheme(scheme: &str) -> bool {
    scheme.starts_with(PINNED_SCHEME_PREFIX)
}

/// Returns the store of pinned files for a URL from [`store_url`], or `None` if the underlying store is not configured.
pub fn pinned_store(stores: &StoreRegistry, url: &url::Url, read_ahead: Option<Arc<ReadAhead>>) -> Option<Arc<dyn ObjectStore>> {
    let root = format!("{}/", url[..Position::BeforePath].strip_prefix(PINNED_SCHEME_PREFIX)?);
    let inner = stores.store_for_url(&url::Url::parse(&root).ok()?)?;
    Some(Arc::new(PinnedStore {
        inner,
        root,
        bytes_read: stores.byte_counter(),
        footer_cache: stores.footer_cache(),
        read_ahead,
    }))
}

/// Returns whether a store has the pinned files of an object store.
pub fn is_remote_store(url: &ObjectStoreUrl) -> bool {
    url.as_str().strip_prefix(PINNED_SCHEME_PREFIX).is_some_and(|root| !root.starts_with("file:"))
}

/// Returns the URL of the store that serves a pinned file.
pub fn store_url(file: &PinnedFile) -> std::result::Result<ObjectStoreUrl, DataError> {
    let root = bucket_root(&file.location).unwrap_or_else(|| "file://".to_owned());
    ObjectStoreUrl::parse(format!("{PINNED_SCHEME_PREFIX}{root}/")).map_err(|e| DataError::internal(&file.location, e))
}

/// Converts a path in a store of pinned files back to the location of the file.
pub fn original_location(store: &ObjectStoreUrl, path: &Path) -> String {
    canonical_location(store.as_str().trim_start_matches(PINNED_SCHEME_PREFIX), &Path::from_iter(path.parts().skip(1)))
}

/// Returns the metadata by which DataFusion refers to a pinned file. Its path starts with the pin.
pub fn pinned_object_meta(stores: &StoreRegistry, file: &PinnedFile) -> std::result::Result<ObjectMeta, DataError> {
    let (_, path) = stores.resolve(&file.location)?;
    let location = Path::parse(format!("{}/{path}", format_pin(file))).map_err(|e| DataError::internal(&file.location, e))?;
    let last_modified = DateTime::from_timestamp_nanos(file.modified_ns);
    Ok(ObjectMeta { location, last_modified, size: file.size, e_tag: file.etag.clone(), version: None })
}

/// Formats a pin as `SIZE.TIME.TAG`. `TAG` is `t` followed by the ETag in hexadecimal, or `n` if there is no ETag. If
/// the file must be decoded, its decoding follows after another dot.
fn format_pin(file: &PinnedFile) -> String {
    let hex = |tag: &String| {
        tag.bytes().flat_map(|b| [b >> 4, b & 15]).filter_map(|digit| char::from_digit(digit.into(), 16)).collect::<String>()
    };
    let tag = file.etag.as_ref().map_or_else(|| "n".to_owned(), |tag| format!("t{}", hex(tag)));
    let decoding = file.decoding.as_ref().map_or_else(String::new, |decoding| format!(".{decoding}"));
    format!("{}.{}.{tag}{decoding}", file.size, file.modified_ns)
}

/// Removes a file's pin from the text of a plan, for display.
pub fn without_pin(text: &str, file: &PinnedFile) -> String {
    text.replace(&format!("{}/", format_pin(file)), "/")
}

/// Streams a pinned file, or a range of it, and counts the stored bytes. A file that is decoded counts as a whole.
pub async fn stream_counted(
    store: &dyn ObjectStore,
    file: &ObjectMeta,
    request: GetOptions,
    scanned_bytes: Count,
) -> Result<BoxStream<'static, Result<Bytes>>> {
    let chunks = store.get_opts(&file.location, request).await?.into_stream();
    if parse_decoding(&file.location).is_some_and(|decoding| decoding.converts_bytes()) {
        scanned_bytes.add(file.size as usize);
        return Ok(chunks);
    }
    Ok(chunks.inspect_ok(move |chunk| scanned_bytes.add(chunk.len())).boxed())
}

/// Returns the decoding of the file behind a pinned path.
pub(crate) fn parse_decoding(path: &Path) -> Option<FileDecoding> {
    parse_pin(path.as_ref().split_once('/')?.0)?.decoding
}

/// For a Parquet file whose readers must apply changes, returns the pinned path of its stored bytes, and the changes.
pub fn split_rewrite(path: &Path) -> Option<(Path, ParquetRewrite)> {
    let (pin, key) = path.as_ref().split_once('/')?;
    let mut file = parse_pin(pin)?;
    let rewrite = file.decoding.take()?.parquet_rewrite.filter(|rewrite| rewrite.is_in_place)?;
    Some((Path::parse(format!("{}/{key}", format_pin(&file))).ok()?, rewrite))
}

/// Returns whether a pinned path is that of a Parquet file from which its table has deleted rows.
pub fn has_deleted_rows(path: &Path) -> bool {
    let file = path.as_ref().split_once('/').and_then(|(pin, _)| parse_pin(pin));
    file.is_some_and(|file| file.parquet_rewrite().is_some_and(ParquetRewrite::has_deletes))
}

/// Returns the pinned path of a file's stored bytes, without its decoding.
fn stored_path(path: &Path) -> Path {
    let without_decoding = path.as_ref().split_once('/').and_then(|(pin, key)| {
        let (end, _) = pin.match_indices('.').nth(2)?;
        Path::parse(format!("{}/{key}", &pin[..end])).ok()
    });
    without_decoding.unwrap_or_else(|| path.clone())
}

/// The extension of a request that asks for the bitmap of a file's deleted rows, instead of its content.
#[derive(Clone)]
struct DeletedRowsRequest;

/// Reads the deleted rows of a file through a store of pinned files, which is the only store that a scan has.
pub async fn read_deleted_rows(store: &dyn ObjectStore, path: &Path) -> Result<DeletedRows> {
    let mut request = GetOptions::default();
    request.extensions.insert(DeletedRowsRequest);
    let bitmap = store.get_opts(path, request).await?.bytes().await?;
    RoaringTreemap::deserialize_from(&bitmap[..]).map(DeletedRows).map_err(bitmap_error)
}

fn bitmap_error(error: std::io::Error) -> Error {
    store_error(DataError::internal("deleted rows", error))
}

/// Parses a pin. The path and the location of the result are empty.
fn parse_pin(text: &str) -> Option<PinnedFile> {
    let (size, rest) = text.split_once('.')?;
    let (time, rest) = rest.split_once('.')?;
    let (tag, decoding) = match rest.split_once('.') {
        Some((tag, decoding)) => (tag, Some(decoding.parse().ok()?)),
        None => (rest, None),
    };
    let etag = match tag.strip_prefix('t') {
        None if tag == "n" => None,
        None => return None,
        Some(hex) => Some(from_hex(hex)?),
    };
    let (size, modified_ns) = (size.parse().ok()?, time.parse().ok()?);
    Some(PinnedFile { path: String::new(), location: String::new(), size, etag, modified_ns, decoding })
}

/// A read-only object store whose paths start with a pin. It checks the version of a file on every read.
#[derive(Debug)]
struct PinnedStore {
    inner: Arc<dyn ObjectStore>,
    /// The root URL of the underlying store, such as `file:///` or `s3://BUCKET/`.
    root: String,
    /// Counter of the bytes that are read through the store.
    bytes_read: Arc<AtomicU64>,
    footer_cache: Arc<MetadataCache<EncodedFooter>>,
    read_ahead: Option<Arc<ReadAhead>>,
}

impl fmt::Display for PinnedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "pinned {}", self.inner)
    }
}

impl PinnedStore {
    fn open(&self, location: &Path) -> Result<PinnedObject> {
        let open_next = |path: &Path| Some(self.open_alone(path).ok()?.with_footer_cache(Arc::clone(&self.footer_cache)));
        let prefetched = self.read_ahead.as_ref().and_then(|read_ahead| read_ahead.advance(location, open_next));
        Ok(self.open_alone(location)?.with_prefetched(prefetched))
    }

    fn open_alone(&self, location: &Path) -> Result<PinnedObject> {
        let not_pinned_error = || Error::NotFound {
            path: location.to_string(),
            source: "the path does not start with a pinned file version".into(),
        };
        let (pin, path) = location.as_ref().split_once('/').ok_or_else(not_pinned_error)?;
        let file = parse_pin(pin).ok_or_else(not_pinned_error)?;
        let path = Path::parse(path).map_err(|source| Error::InvalidPath { source })?;
        let file = PinnedFile { location: canonical_location(&self.root, &path), ..file };
        Ok(file.open_in(Arc::clone(&self.inner), path, Arc::clone(&self.bytes_read)))
    }
}

/// Converts an error to an object store error. The message of a changed input is preserved.
fn store_error(error: DataError) -> Error {
    let changed_path = match &error {
        DataError::InputChanged { file } => Some(file.clone()),
        _ => None,
    };
    match (error, changed_path) {
        (DataError::Store { source, .. }, _) => source,
        (error, Some(path)) => Error::Precondition { path, source: Box::new(error) },
        (error, None) => Error::Generic { store: "pinned", source: Box::new(error) },
    }
}

fn read_only_error(operation: &str) -> Error {
    Error::NotSupported { source: format!("unsupported operation on read-only pinned files: {operation}").into() }
}

fn clamp_range(range: Option<&GetRange>, size: u64) -> Range<u64> {
    match range {
        None => 0..size,
        Some(GetRange::Bounded(range)) => range.start.min(size)..range.end.min(size),
        Some(GetRange::Offset(from)) => (*from).min(size)..size,
        Some(GetRange::Suffix(last)) => size.saturating_sub(*last)..size,
    }
}

#[async_trait]
impl ObjectStore for PinnedStore {
    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let object = self.open(location)?;
        let file = object.file();
        let last_modified = DateTime::from_timestamp_nanos(file.modified_ns);
        let (size, e_tag) = (file.size, file.etag.clone());
        let meta = ObjectMeta { location: location.clone(), last_modified, size, e_tag, version: None };
        if options.extensions.get::<DeletedRowsRequest>().is_some() {
            let mut bitmap = Vec::new();
            DeletedRows::read(&object).await.map_err(store_error)?.0.serialize_into(&mut bitmap).map_err(bitmap_error)?;
            let range = 0..bitmap.len() as u64;
            let payload = GetResultPayload::Stream(stream::iter([Ok(Bytes::from(bitmap))]).boxed());
            return Ok(GetResult { payload, meta, range, attributes: Attributes::default(), extensions: Extensions::new() });
        }
        let range = if options.head { 0..0 } else { clamp_range(options.range.as_ref(), size) };
        let bytes = match file.decoding.as_ref().filter(|decoding| decoding.converts_bytes()) {
            // Offsets in the decoded content cannot be mapped to offsets in the stored file.
            Some(_) if options.range.is_some() => return Err(read_only_error("range read of a file that must be decoded")),
            Some(FileDecoding { parquet_rewrite: Some(_), .. }) if !options.head => convert_to_ipc(object.clone()),
            Some(decoding) if !options.head => text::decoded_text(&object, decoding),
            _ => object.stream_range(range.clone()),
        };
        let payload = GetResultPayload::Stream(bytes.map_err(store_error).boxed());
        Ok(GetResult { payload, meta, range, attributes: Attributes::default(), extensions: Extensions::new() })
    }

    async fn get_ranges(&self, location: &Path, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        let object = self.open(location)?;
        if object.file().parquet_rewrite().is_some() {
            return Err(read_only_error("range read of a file that must be decoded"));
        }
        object.read_ranges(ranges).await.map_err(store_error)
    }

    async fn put_opts(&self, _: &Path, _: PutPayload, _: PutOptions) -> Result<PutResult> {
        Err(read_only_error("put"))
    }

    async fn put_multipart_opts(&self, _: &Path, _: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        Err(read_only_error("put"))
    }

    fn delete_stream(&self, _: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        stream::once(async { Err(read_only_error("delete")) }).boxed()
    }

    fn list(&self, _: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        stream::once(async { Err(read_only_error("list")) }).boxed()
    }

    async fn list_with_delimiter(&self, _: Option<&Path>) -> Result<ListResult> {
        Err(read_only_error("list"))
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        Err(read_only_error("copy"))
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn file(etag: Option<&str>, modified_ns: i64) -> PinnedFile {
        PinnedFile {
            path: String::new(),
            location: String::new(),
            size: 17,
            etag: etag.map(str::to_owned),
            modified_ns,
            decoding: None,
        }
    }

    #[test]
    fn pins_round_trip() {
        for file in [file(None, 5), file(Some("W/\"a b/c\""), -7), file(Some(""), 0), file(Some("é"), i64::MAX)] {
            let text = format_pin(&file);
            assert!(Path::parse(&text).is_ok() && !text.contains('/'), "{text}");
            assert_eq!(parse_pin(&text).unwrap(), file);
        }
        let compressed = PinnedFile { decoding: Some("gzip+windows-1252+2".parse().unwrap()), ..file(None, 3) };
        assert_eq!(parse_pin(&format_pin(&compressed)).unwrap(), compressed);
        for invalid_pin in ["1.2.n.tar", "", "1", "1.2", "1.2.x", "1.2.t0", "1.2.tzz", "x.2.n", "1.2.3.n"] {
            assert_eq!(parse_pin(invalid_pin), None, "{invalid_pin}");
        }
    }

    #[test]
    fn ranges_stay_inside_the_file() {
        let clamp = |range| clamp_range(Some(&range), 10);
        assert_eq!(clamp_range(None, 10), 0..10);
        assert_eq!(clamp(GetRange::Bounded(2..5)), 2..5);
        assert_eq!(clamp(GetRange::Bounded(8..50)), 8..10);
        assert_eq!(clamp(GetRange::Offset(12)), 10..10);
        assert_eq!(clamp(GetRange::Suffix(3)), 7..10);
        assert_eq!(clamp(GetRange::Suffix(30)), 0..10);
    }
}

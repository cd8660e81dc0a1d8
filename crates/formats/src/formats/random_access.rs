//! Sequential and random access to the bytes of an input file. Most row formats read a stream. A format whose index is
//! in a footer reads byte ranges.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, TryStreamExt};
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use sheaf_storage::error::DataError;
use sheaf_storage::pin::PinnedObject;
use tokio::runtime::Handle;

use crate::{pinned, text};

/// The minimum number of bytes that one request fetches, so that a file of many small batches needs few requests.
const READ_AHEAD: u64 = 1 << 20;

type ByteStream = BoxStream<'static, Result<Bytes, DataError>>;
type FetchRange = Box<dyn Fn(Range<u64>) -> BoxFuture<'static, Result<Bytes, DataError>> + Send>;

/// A file that has not been read yet.
pub struct FileBytes {
    /// The content from its start, decompressed and decoded to UTF-8 where that applies.
    stream: ByteStream,
    /// The size, and a function that fetches a range. The size is absent where the content differs from the stored bytes.
    size: Option<u64>,
    fetch: FetchRange,
}

impl FileBytes {
    /// Opens a pinned file.
    pub(super) fn from_pinned(object: PinnedObject) -> Self {
        let stream = text::decoded_text(&object, &object.file().packing.clone().unwrap_or_default());
        let size = object.file().packing.is_none().then_some(object.file().size);
        let fetch = move |range: Range<u64>| {
            let object = object.clone();
            async move { object.read(range).await }.boxed()
        };
        Self { stream, size, fetch: Box::new(fetch) }
    }

    /// Opens a range of a plain pinned file as a file of its own that begins with `header`.
    pub(super) fn from_range(object: PinnedObject, header: Bytes, range: Range<u64>) -> Self {
        let stream = stream::iter([Ok(header)]).chain(object.clone().stream_range(range)).boxed();
        Self { stream, size: None, ..Self::from_pinned(object) }
    }

    /// Opens an object of the store of pinned files. Errors name it as `location`.
    pub async fn from_object(store: Arc<dyn ObjectStore>, meta: ObjectMeta, location: String) -> object_store::Result<Self> {
        let failed = move |error: object_store::Error| DataError::store("read", &location, error);
        let stream = store.get(&meta.location).await?.into_stream().map_err(failed.clone()).boxed();
        let size = (!pinned::is_converted(&meta.location)).then_some(meta.size);
        let fetch = move |range: Range<u64>| {
            let (store, path, failed) = (Arc::clone(&store), meta.location.clone(), failed.clone());
            async move { store.get_range(&path, range).await.map_err(failed) }.boxed()
        };
        Ok(Self { stream, size, fetch: Box::new(fetch) })
    }

    /// Returns the stream and, if the file allows it, a blocking reader of ranges, whose errors pass through `failed`.
    pub(super) fn split(
        self,
        runtime: Handle,
        failed: impl Fn(DataError) -> io::Error + 'static,
    ) -> (ByteStream, Option<RangeReader>) {
        let Self { stream, size, fetch } = self;
        let fetch = move |range: Range<u64>| runtime.block_on(fetch(range)).map_err(&failed);
        (stream, size.map(|size| RangeReader { size, fetch: Box::new(fetch), start: 0, window: Bytes::new() }))
    }
}

/// Reads ranges of a file on a thread that may block.
pub struct RangeReader {
    size: u64,
    fetch: Box<dyn Fn(Range<u64>) -> io::Result<Bytes>>,
    /// The bytes that were fetched last, and their offset in the file.
    window: Bytes,
    start: u64,
}

impl RangeReader {
    /// Returns the size of the file in bytes.
    pub(super) fn size(&self) -> u64 {
        self.size
    }

    /// Returns `length` bytes from `offset` on. A range outside the file is an error, and allocates nothing.
    pub(super) fn read(&mut self, offset: u64, length: u64) -> Result<Bytes, String> {
        let outside = || format!("{length} bytes at offset {offset} lie outside the file of {} bytes", self.size);
        let end = offset.checked_add(length).filter(|end| *end <= self.size).ok_or_else(outside)?;
        if offset < self.start || end > self.start + self.window.len() as u64 {
            let ahead = end.max(offset + READ_AHEAD).min(self.size);
            self.window = (self.fetch)(offset..ahead).map_err(|error| error.to_string())?;
            self.start = offset;
        }
        Ok(self.window.slice((offset - self.start) as usize..(end - self.start) as usize))
    }
}

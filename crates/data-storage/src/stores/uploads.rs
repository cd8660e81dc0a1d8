//! Multipart uploads of files and large objects.
//!
//! An upload can stay *pending*: its parts are in the store, but the object appears only when some process completes the
//! upload. Output commits use this to publish files without copying them, as Hadoop's S3A committers do. In HDFS, a
//! pending upload is a hidden file, which is renamed.

use std::io::Cursor;
use std::path::Path as FsPath;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::FuturesOrdered;
use futures::{StreamExt as _, TryStreamExt as _};
use object_store::ObjectStoreExt as _;
use object_store::buffered::BufWriter;
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use serde::{Deserialize, Serialize};
use sheaf_errors::DiagnosticCode;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio_util::io::InspectReader;

use super::hdfs_store::locate_pending;
use super::{StoreRegistry, azure, bucket_root, is_remote};
use crate::error::DataError;
use crate::{durable, sandbox};

/// The part size of a multipart upload.
pub(super) const UPLOAD_PART_BYTES: usize = 8 << 20;
/// The size of the reads that copy a file to a local store.
const FILE_READ_BYTES: usize = 2 << 20;
/// The number of parts of one upload that are in flight at the same time.
pub(super) const MAX_CONCURRENT_PARTS: usize = 4;

/// A multipart upload that has all of its parts and has not been completed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagedUpload {
    /// The store's ID of the upload. It is empty on Azure.
    pub id: String,
    pub(super) parts: Vec<String>,
    /// The size of the object.
    pub bytes: u64,
    pub(super) crc32: u32,
}

pub(super) fn read_error(source: std::io::Error) -> DataError {
    DataError::Spill { action: "read rows", source }
}

impl StoreRegistry {
    /// Writes a local file as an object, replacing any existing one.
    pub async fn put_file(&self, location: &str, file: &FsPath) -> Result<(), DataError> {
        if !is_remote(location) {
            let (source, target) = (file.to_owned(), self.resolve_local_path(location)?);
            self.check_write_fence(location).await?;
            let copy = move || {
                let mut source = std::fs::File::open(source)?;
                durable::write_file(&target, /* may_replace */ true, |file| std::io::copy(&mut source, file).map(drop))
            };
            let result = tokio::task::spawn_blocking(copy).await.map_err(|e| DataError::store("write", location, e.into()))?;
            return result.map_err(|e| DataError::store("write", location, sandbox::local_store_error(e)));
        }
        let reader = tokio::fs::File::open(file).await.map_err(read_error)?;
        match reader.metadata().await.map_err(read_error)?.len() <= UPLOAD_PART_BYTES as u64 {
            true => self.put_atomic(location, tokio::fs::read(file).await.map_err(read_error)?.into()).await,
            false => self.put_in_parts(location, reader).await,
        }
    }

    /// Writes a content-addressed object unless it exists. A large remote object uses a multipart upload, whose parts
    /// are retried individually.
    pub async fn put_content_addressed(&self, location: &str, bytes: Bytes) -> Result<(), DataError> {
        if !is_remote(location) || bytes.len() <= UPLOAD_PART_BYTES {
            self.try_create(location, bytes).await?;
        } else if self.size(location).await?.is_none() {
            self.put_in_parts(location, Cursor::new(bytes)).await?;
        }
        Ok(())
    }

    /// Writes the contents of `reader` as an object. A local one is not synced, so it must be intermediate data.
    pub(super) async fn put_in_parts(&self, location: &str, reader: impl AsyncRead + Unpin) -> Result<(), DataError> {
        if !is_remote(location) || self.renames_uploads(location) {
            return self.put_in_sequence(location, reader).await;
        }
        let id = self.start_upload(location).await?;
        let upload = self.upload_parts(location, &id, reader).await;
        self.end_upload(location, &id, upload).await
    }

    /// Writes the contents of `reader` to a file system.
    async fn put_in_sequence(&self, location: &str, mut reader: impl AsyncRead + Unpin) -> Result<(), DataError> {
        let (store, path) = self.resolve(location)?;
        let mut writer = BufWriter::with_capacity(store, path, UPLOAD_PART_BYTES).with_max_concurrency(MAX_CONCURRENT_PARTS);
        let copy = async {
            // Each read of a file is a call on a blocking thread, so the default of 8 KiB would be slow.
            tokio::io::copy_buf(&mut BufReader::with_capacity(FILE_READ_BYTES, &mut reader), &mut writer).await?;
            writer.shutdown().await
        };
        copy.await.map_err(|e| DataError::store("write", location, sandbox::local_store_error(e)))
    }

    fn renames_uploads(&self, location: &str) -> bool {
        self.find_bucket(location).is_some_and(|bucket| bucket.client.hdfs.is_some())
    }

    /// Completes an upload that has got its parts, and aborts it after any failure.
    pub(super) async fn end_upload(
        &self,
        location: &str,
        id: &str,
        upload: Result<StagedUpload, DataError>,
    ) -> Result<(), DataError> {
        let result = async {
            let upload = upload?;
            let Err(error) = self.complete_upload(location, &upload).await else { return Ok(()) };
            // If the reply was lost, the client has repeated the request, and the store no longer knows the upload.
            if self.has_content(location, &upload).await.unwrap_or(false) { Ok(()) } else { Err(error) }
        };
        let result = result.await;
        if result.is_err()
            && let Err(error) = self.abort_upload(location, id).await
        {
            tracing::warn!(code = %DiagnosticCode::CleanupFailed, location, %error, "failed to abort a multipart upload; its parts remain in the object store");
        }
        result
    }

    /// Starts a multipart upload, and returns its ID. Its parts are billed until it is completed or aborted.
    pub async fn start_upload(&self, location: &str) -> Result<String, DataError> {
        if self.renames_uploads(location) {
            return self.resolve(location).map(|_| ulid::Ulid::generate().to_string());
        }
        let (client, path) = self.resolve_upload(location)?;
        self.check_write_fence(location).await?;
        self.meter().scope(client.create_multipart(&path)).await.map_err(|e| DataError::store("write", location, e))
    }

    /// Uploads the contents of `reader` as the parts of an upload.
    pub async fn upload_parts(
        &self,
        location: &str,
        id: &str,
        mut reader: impl AsyncRead + Unpin,
    ) -> Result<StagedUpload, DataError> {
        if self.renames_uploads(location) {
            let (mut bytes, mut hasher) = (0, crc32fast::Hasher::new());
            let observed = InspectReader::new(reader, |content| {
                bytes += content.len() as u64;
                hasher.update(content);
            });
            self.put_in_sequence(&locate_pending(location, id), observed).await?;
            return Ok(StagedUpload { id: id.to_owned(), parts: Vec::new(), bytes, crc32: hasher.finalize() });
        }
        let (client, path) = &self.resolve_upload(location)?;
        let id = &id.to_owned();
        let put_part = |index: usize, part: Bytes| async move {
            let uploaded = self.meter().scope(client.put_part(path, id, index, part.into())).await;
            uploaded.map(|part| part.content_id).map_err(|e| DataError::store("write", location, e))
        };
        let (mut in_flight, mut parts) = (FuturesOrdered::new(), Vec::new());
        let (mut bytes, mut hasher) = (0, crc32fast::Hasher::new());
        for index in 0.. {
            let mut part = Vec::new();
            (&mut reader).take(UPLOAD_PART_BYTES as u64).read_to_end(&mut part).await.map_err(read_error)?;
            if part.is_empty() && index > 0 {
                break;
            }
            bytes += part.len() as u64;
            hasher.update(&part);
            in_flight.push_back(put_part(index, part.into()));
            if in_flight.len() >= MAX_CONCURRENT_PARTS {
                parts.extend(in_flight.next().await.transpose()?);
            }
        }
        parts.extend(in_flight.try_collect::<Vec<_>>().await?);
        Ok(StagedUpload { id: id.clone(), parts, bytes, crc32: hasher.finalize() })
    }

    /// Completes an upload, which atomically replaces any existing object. After an error, it may still have been
    /// completed.
    pub async fn complete_upload(&self, location: &str, upload: &StagedUpload) -> Result<(), DataError> {
        if self.renames_uploads(location) {
            let (store, path) = self.resolve(location)?;
            let (_, pending) = self.resolve(&locate_pending(location, &upload.id))?;
            return store.rename(&pending, &path).await.map_err(|e| DataError::store("write", location, e));
        }
        let (client, path) = self.resolve_upload(location)?;
        self.check_write_fence(location).await?;
        let parts = upload.parts.iter().map(|part| PartId { content_id: part.clone() }).collect();
        self.meter()
            .scope(client.complete_multipart(&path, &upload.id, parts))
            .await
            .map(drop)
            .map_err(|e| DataError::store("write", location, e))
    }

    /// Discards the parts of an upload, unless it has been completed. Azure cannot do this, and discards them after a week.
    pub async fn abort_upload(&self, location: &str, id: &str) -> Result<(), DataError> {
        if self.renames_uploads(location) {
            return self.delete(&locate_pending(location, id)).await;
        }
        let (client, path) = self.resolve_upload(location)?;
        self.check_write_fence(location).await?;
        match self.meter().scope(client.abort_multipart(&path, &id.to_owned())).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(DataError::store("delete", location, error)),
        }
    }

    /// Reads an object, and returns whether it has the content of an upload.
    pub async fn has_content(&self, location: &str, upload: &StagedUpload) -> Result<bool, DataError> {
        let (store, path) = self.resolve(location)?;
        let compare = async {
            let response = store.get(&path).await?;
            if response.meta.size != upload.bytes {
                return Ok(false);
            }
            let (mut chunks, mut hasher) = (response.into_stream(), crc32fast::Hasher::new());
            while let Some(chunk) = chunks.try_next().await? {
                hasher.update(&chunk);
            }
            Ok(hasher.finalize() == upload.crc32)
        };
        match compare.await {
            Err(object_store::Error::NotFound { .. }) => Ok(false),
            result => result.map_err(|e| DataError::store("read", location, e)),
        }
    }

    /// Returns whether replacing or deleting an object discards the pending uploads to its name, as it does on Azure.
    pub fn writes_discard_uploads(location: &str) -> bool {
        bucket_root(location).is_some_and(|root| root.split(':').next() == Some(azure::BACKEND.scheme))
    }

    /// Checks that a location is allowed, and returns the client for uploads to it.
    pub(super) fn resolve_upload(&self, location: &str) -> Result<(Arc<dyn MultipartStore>, Path), DataError> {
        let (_, path) = self.resolve(location)?;
        let client = self.find_bucket(location).and_then(|bucket| bucket.client.uploads.clone());
        Ok((client.ok_or_else(|| DataError::denied(location, "this location does not support uploads"))?, path))
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use tokio::io::ReadBuf;

    use super::*;
    use crate::stores::StoreOptions;

    struct CountingReader<'a> {
        content: &'a [u8],
        reads: usize,
    }

    impl AsyncRead for CountingReader<'_> {
        fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<std::io::Result<()>> {
            self.reads += 1;
            Pin::new(&mut self.content).poll_read(cx, buffer)
        }
    }

    /// Regression test: a file was read 8 KiB at a time, each on a blocking thread.
    #[tokio::test]
    async fn a_copy_to_a_local_store_takes_less_than_one_read_per_mebibyte() {
        let directory = tempfile::tempdir().unwrap();
        let options = StoreOptions { local_roots: vec![directory.path().to_owned()], ..StoreOptions::default() };
        let stores = StoreRegistry::new(options).unwrap();
        let location = directory.path().join("replica").display().to_string();
        for mebibytes in [10, 40] {
            let content: Vec<u8> = (0..=250).cycle().take(mebibytes << 20).collect();
            let mut reader = CountingReader { content: &content, reads: 0 };
            stores.put_in_parts(&location, &mut reader).await.unwrap();
            assert!(reader.reads < mebibytes, "{} reads for {mebibytes} MiB", reader.reads);
            assert!(stores.get(&location).await.unwrap() == content);
        }
    }
}

//! Write fencing: an `ObjectStore` wrapper that asks for permission before every change.
//!
//! A coordinator uses it so that a leader that has lost its lease no longer writes or deletes anything. The check and
//! the change are not atomic, so the caller must also make sure that one late change does no harm.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, PutMultipartOptions, PutOptions,
    PutPayload, PutResult, RenameOptions, Result, UploadPart,
};

use crate::error::FenceError;

/// Decides whether this process may still change its stores.
pub trait WriteFence: fmt::Debug + Send + Sync + 'static {
    /// Succeeds if one change may be made now.
    fn check(&self) -> BoxFuture<'_, Result<(), FenceError>>;
}

/// An object store that checks a fence before every put, multipart completion, copy, rename and delete.
#[derive(Debug)]
pub(crate) struct FencedStore {
    pub(crate) inner: Arc<dyn ObjectStore>,
    pub(crate) fence: Arc<dyn WriteFence>,
}

impl fmt::Display for FencedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "fenced {}", self.inner)
    }
}

/// Checks the fence, and reports a refusal as an error that [`crate::error::DataError::store`] recognizes.
async fn check_fence(fence: &dyn WriteFence) -> Result<()> {
    fence.check().await.map_err(|refusal| object_store::Error::Generic { store: "fenced", source: Box::new(refusal) })
}

#[async_trait]
impl ObjectStore for FencedStore {
    async fn put_opts(&self, location: &Path, payload: PutPayload, opts: PutOptions) -> Result<PutResult> {
        check_fence(&*self.fence).await?;
        self.inner.put_opts(location, payload, opts).await
    }

    async fn put_multipart_opts(&self, location: &Path, opts: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        check_fence(&*self.fence).await?;
        let inner = self.inner.put_multipart_opts(location, opts).await?;
        Ok(Box::new(FencedUpload { inner, fence: Arc::clone(&self.fence) }))
    }

    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        self.inner.get_opts(location, options).await
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let fence = Arc::clone(&self.fence);
        let checked = locations.and_then(move |location| {
            let fence = Arc::clone(&fence);
            async move { check_fence(&*fence).await.map(|()| location) }
        });
        self.inner.delete_stream(checked.boxed())
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list(prefix)
    }

    fn list_with_offset(&self, prefix: Option<&Path>, offset: &Path) -> BoxStream<'static, Result<ObjectMeta>> {
        self.inner.list_with_offset(prefix, offset)
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.inner.list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        check_fence(&*self.fence).await?;
        self.inner.copy_opts(from, to, options).await
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        check_fence(&*self.fence).await?;
        self.inner.rename_opts(from, to, options).await
    }
}

/// A multipart upload whose completion is fenced. Its parts are invisible until then, and aborting removes only them.
#[derive(Debug)]
struct FencedUpload {
    inner: Box<dyn MultipartUpload>,
    fence: Arc<dyn WriteFence>,
}

#[async_trait]
impl MultipartUpload for FencedUpload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        self.inner.put_part(data)
    }

    async fn complete(&mut self) -> Result<PutResult> {
        check_fence(&*self.fence).await?;
        self.inner.complete().await
    }

    async fn abort(&mut self) -> Result<()> {
        self.inner.abort().await
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use bytes::Bytes;
    use object_store::ObjectStoreExt;

    use super::*;
    use crate::error::DataError;
    use crate::stores::{StoreOptions, StoreRegistry};

    #[derive(Debug, Default)]
    struct TestFence {
        is_closed: AtomicBool,
    }

    impl WriteFence for TestFence {
        fn check(&self) -> BoxFuture<'_, Result<(), FenceError>> {
            let is_closed = self.is_closed.load(Ordering::Relaxed);
            Box::pin(async move { if is_closed { Err(FenceError("the lease has expired".to_owned())) } else { Ok(()) } })
        }
    }

    #[tokio::test]
    async fn a_closed_fence_refuses_every_change_and_allows_reads() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        let at = |name: &str| root.join(name).to_str().unwrap().to_owned();
        let fence = Arc::new(TestFence::default());
        let stores = StoreRegistry::new(StoreOptions { local_roots: vec![root.clone()], ..StoreOptions::default() }).unwrap();
        let stores = stores.with_write_fence(fence.clone()).with_new_counters();
        stores.put_atomic(&at("a"), Bytes::from_static(b"first")).await.unwrap();
        std::fs::create_dir(root.join("interrupted")).unwrap();
        std::fs::write(root.join("interrupted/b#1"), "staged").unwrap();
        let (store, path) = stores.resolve(&at("uploaded")).unwrap();
        let mut upload = store.put_multipart(&path).await.unwrap();
        upload.put_part(Bytes::from_static(b"part").into()).await.unwrap();

        fence.is_closed.store(true, Ordering::Relaxed);
        let (source, by_url) = (stores.resolve(&at("a")).unwrap().1, stores.store_for_url(&"file:///".parse().unwrap()).unwrap());
        let to_data_error = |error| DataError::store("write", "x", error);
        let results = [
            stores.put_atomic(&at("a"), Bytes::new()).await,
            stores.put_if_absent(&at("b"), Bytes::new()).await.map(drop),
            stores.put_file(&at("b"), &root.join("a")).await,
            stores.delete(&at("a")).await,
            stores.delete_directory(&at("interrupted")).await.map(drop),
            stores.check_write_fence(&at("a")).await,
            upload.complete().await.map(drop).map_err(to_data_error),
            by_url.copy(&source, &path).await.map_err(to_data_error),
            by_url.rename(&source, &path).await.map_err(to_data_error),
        ];
        for (index, result) in results.into_iter().enumerate() {
            let error = result.unwrap_err();
            assert!(matches!(error, DataError::Fenced { .. }) && !error.is_retryable(), "change {index}: {error:?}");
        }
        assert_eq!(stores.list(&at("")).await.unwrap(), [at("a")]);
        assert_eq!(stores.get(&at("a")).await.unwrap(), "first");
        assert!(root.join("interrupted/b#1").exists());
    }
}

//! HDFS as an object store.
//!
//! A file is written under a temporary name and then renamed, which the NameNode does atomically, and on request only if the
//! name is free. Listings leave the temporary files out. A pending upload is such a file too.

use std::fmt;

use async_trait::async_trait;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use hdfs_native::{Client, HdfsError};
use hdfs_native_object_store::HdfsObjectStore;
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, GetResultPayload, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, RenameOptions, Result,
};

/// The number of times that a file is opened again because it was replaced meanwhile.
const MAX_REOPENS: u32 = 10;

/// Returns the location of the file that is renamed when a pending upload is completed.
pub(super) fn locate_pending(location: &str, upload_id: &str) -> String {
    let (directory, name) = location.rsplit_once('/').unwrap_or_default();
    format!("{directory}/.{name}.{upload_id}.tmp.0")
}

/// Returns whether a file has a name such as `.rows.parquet.tmp.1`.
fn is_temporary(file: &ObjectMeta) -> bool {
    let number = file.location.filename().and_then(|name| name.strip_prefix('.')?.rsplit_once(".tmp."));
    number.is_some_and(|(_, digits)| digits.parse::<u32>().is_ok())
}

/// Returns the message of an error, without the server's stack trace.
pub(super) fn describe(error: &HdfsError) -> String {
    let detail = match error {
        HdfsError::RPCError(class, text) | HdfsError::FatalRPCError(class, text) => format!("{class}: {text}"),
        HdfsError::PermissionDenied(text) | HdfsError::InvalidArgument(text) | HdfsError::InvalidPath(text) => text.clone(),
        HdfsError::IOError(cause) => cause.to_string(),
        other => format!("{other:?}"),
    };
    detail.lines().next().unwrap_or_default().to_owned()
}

/// Tells the errors that another attempt cannot help from those of the network.
fn convert_error(path: &Path, error: HdfsError) -> Error {
    let message = describe(&error);
    let path = format!("/{path}");
    match error {
        HdfsError::FileNotFound(_) => Error::NotFound { path, source: message.into() },
        // An object store has nothing below an object either.
        _ if message.contains("is not a directory") => Error::NotFound { path, source: message.into() },
        HdfsError::PermissionDenied(_) => Error::PermissionDenied { path, source: message.into() },
        HdfsError::SASLError(_) | HdfsError::GSSAPIError(..) | HdfsError::NoSASLMechanism => {
            Error::Unauthenticated { path, source: message.into() }
        }
        _ => Error::Generic { store: "HDFS", source: message.into() },
    }
}

/// Applies [`convert_error`] to an error of the inner store.
fn refine_error(path: &Path, error: Error) -> Error {
    let Error::Generic { store, source } = error else { return error };
    source.downcast::<HdfsError>().map_or_else(|source| Error::Generic { store, source }, |cause| convert_error(path, *cause))
}

/// The files of one file system.
#[derive(Debug)]
pub(super) struct HdfsStore {
    inner: HdfsObjectStore,
    client: Client,
}

impl fmt::Display for HdfsStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HDFS")
    }
}

impl HdfsStore {
    pub(super) fn new(client: Client) -> Self {
        Self { inner: HdfsObjectStore::new(client.clone()), client }
    }

    /// Deletes a directory with its subdirectories and its temporary files.
    pub(super) async fn remove_tree(&self, directory: &Path) -> Result<()> {
        let path = format!("/{directory}");
        match self.client.get_file_info(&path).await.map_err(|error| convert_error(directory, error)) {
            Ok(status) if status.isdir => {
                self.client.delete(&path, /* recursive */ true).await.map(drop).map_err(|error| convert_error(directory, error))
            }
            Ok(_) | Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

#[async_trait]
impl ObjectStore for HdfsStore {
    async fn put_opts(&self, location: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        self.inner.put_opts(location, payload, options).await.map_err(|error| refine_error(location, error))
    }

    async fn put_multipart_opts(&self, location: &Path, options: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        self.inner.put_multipart_opts(location, options).await.map_err(|error| refine_error(location, error))
    }

    /// The inner store takes the size first, and so truncates a file that is replaced before it is opened.
    async fn get_opts(&self, location: &Path, options: GetOptions) -> Result<GetResult> {
        let describe_file = async || {
            let head = GetOptions { head: true, ..options.clone() };
            self.inner.get_opts(location, head).await.map_err(|error| refine_error(location, error))
        };
        if options.head {
            return describe_file().await;
        }
        for _ in 0..MAX_REOPENS {
            let reader = self.client.read(&format!("/{location}")).await;
            let file = describe_file().await?;
            let reader = reader.map_err(|error| convert_error(location, error))?;
            if reader.file_length() as u64 != file.meta.size {
                continue;
            }
            let range = options.range.as_ref().map_or(Ok(0..file.meta.size), |range| range.as_range(file.meta.size));
            let range = range.map_err(|error| Error::Generic { store: "HDFS", source: error.into() })?;
            let path = location.clone();
            let chunks = reader.read_range_stream(range.start as usize, (range.end - range.start) as usize);
            let payload = GetResultPayload::Stream(chunks.map_err(move |error| convert_error(&path, error)).boxed());
            return Ok(GetResult { payload, range, ..file });
        }
        Err(Error::Generic { store: "HDFS", source: format!("/{location} keeps changing its size").into() })
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.inner.delete_stream(locations).map_err(|error| refine_error(&Path::default(), error)).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let directory = prefix.cloned().unwrap_or_default();
        let files = self.inner.list(prefix).map_err(move |error| refine_error(&directory, error));
        let is_listed = |file: &Result<ObjectMeta>| match file {
            Ok(file) => !is_temporary(file),
            Err(error) => !matches!(error, Error::NotFound { .. }),
        };
        files.filter(move |file| std::future::ready(is_listed(file))).boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let listing = self.inner.list_with_delimiter(prefix).await;
        let mut listing = listing.map_err(|error| refine_error(&prefix.cloned().unwrap_or_default(), error))?;
        listing.objects.retain(|file| !is_temporary(file));
        Ok(listing)
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.inner.copy_opts(from, to, options).await.map_err(|error| refine_error(to, error))
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        self.inner.rename_opts(from, to, options).await.map_err(|error| refine_error(to, error))
    }
}

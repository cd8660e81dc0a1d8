//! The object stores of a process. Only what the operator configured resolves: local folders, and prefixes of object stores
//! with the access to them. Nothing else exists, for jobs as for SQL.

mod azure;
mod dated;
mod federation;
mod gcs;
mod kinds;
mod location;
pub mod metadata_cache;
mod patience;
mod profile;
mod s3;
pub mod schema_workers;
mod unsigned;
mod web;

use std::any::Any;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::path::{Component, Path as FsPath, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{
    CopyMode, CopyOptions, GetOptions, GetRange, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, WriteMultipart,
};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use url::Position;

use self::schema_workers::SchemaWorkers;
use crate::confine::{self, Confined};
use crate::error::DataError;
pub use dated::Dated;
pub use kinds::Access;
pub use location::{is_remote, locate, root};
use metadata_cache::{EncodedFooter, MetadataCache};

/// Bytes of a file that are sent at once, and pieces on their way at the same time.
const PIECE: usize = 8 << 20;
const PIECES: usize = 4;

/// How long a writer waits whom the store refused for another one's sake: first, and at most.
const CONFLICT_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_CONFLICT: Duration = Duration::from_secs(3);

/// The size of the cache of encoded Parquet footers: about 5,000 files of 30 columns and one row group.
const FOOTER_CACHE_BYTES: usize = 32 << 20;
/// The size of the cache of table summaries, which only processes that plan queries fill.
const SUMMARY_CACHE_BYTES: usize = 64 << 20;

/// The result of listing a folder.
#[derive(Debug, Default)]
pub struct FolderListing {
    /// The canonical locations of the files, in byte order.
    pub files: Vec<String>,
    /// Symlinks that lead out of the allowed folders, each with whether it leads to a folder.
    pub leaving: Vec<(String, bool)>,
    /// The metadata of the files by location. It is empty for a local folder.
    pub objects: HashMap<String, ObjectMeta>,
}

/// Which locations a process may read and write.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct StoreOptions {
    /// Local folders; symlinks that lead out of them are refused.
    pub local_roots: Vec<PathBuf>,
    /// Prefixes of object stores with the access to them.
    pub remotes: Vec<Remote>,
    /// How this process is made to allow more, for people whose location is refused; may be empty.
    pub remedy: String,
}

/// A prefix of an object store, as `s3://bucket/path`, and the access to it. Serialising it writes secrets: keep such a file
/// private.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Remote {
    /// `SCHEME://PLACE` or `SCHEME://PLACE/PATH`.
    pub prefix: String,
    /// Settings of the access; none: what is there for everybody.
    #[serde(flatten)]
    pub access: Access,
}

impl Remote {
    /// A prefix whose access stands in the environment of the process, as the tools of its cloud read it.
    pub fn of_environment(prefix: &str) -> Self {
        let is_web = location::parse(prefix).is_ok_and(|remote| remote.kind.is_web);
        let access = if is_web { Access::default() } else { Access::of_environment() };
        Self { prefix: prefix.to_owned(), access }
    }

    /// Whether it covers everything that another prefix does.
    pub fn covers(&self, other: &str) -> bool {
        let (Ok(own), Ok(other)) = (location::parse(&self.prefix), location::parse(other)) else { return false };
        own.root == other.root && other.path.prefix_matches(&own.path)
    }

    /// Whether another prefix lies in the same bucket.
    pub fn is_beside(&self, other: &str) -> bool {
        root(&self.prefix).is_some_and(|own| root(other) == Some(own))
    }
}

/// The stores of a process; cheap to clone.
#[derive(Debug, Clone)]
pub struct Stores {
    inner: Arc<Inner>,
    /// Bytes of pinned input read through this handle and its clones.
    read: Arc<AtomicU64>,
    /// The workers that read large inputs for schema inference. Only a coordinator has them.
    schema_workers: Option<Arc<dyn SchemaWorkers>>,
}

#[derive(Debug)]
struct Inner {
    roots: Vec<PathBuf>,
    remedy: String,
    local: Arc<dyn ObjectStore>,
    /// By canonical scheme and place.
    remotes: BTreeMap<String, Bucket>,
    footers: Arc<MetadataCache<EncodedFooter>>,
    summaries: MetadataCache<dyn Any + Send + Sync>,
}

#[derive(Debug)]
struct Bucket {
    store: Arc<dyn ObjectStore>,
    prefixes: Vec<Path>,
}

impl Stores {
    /// Opens the stores. Local roots must exist; two prefixes of one bucket must agree in everything else.
    pub fn new(options: StoreOptions) -> Result<Self, DataError> {
        let roots = options.local_roots.iter().map(|root| canonical_root(root)).collect::<Result<Vec<_>, _>>()?;
        let mut grouped: BTreeMap<String, (location::Remote, Remote, Vec<Path>)> = BTreeMap::new();
        for entry in options.remotes {
            let found = location::parse(&entry.prefix).map_err(|reason| option_error(&entry.prefix, &reason))?;
            let (root, path) = (found.root.clone(), found.path.clone());
            let group = grouped.entry(root).or_insert_with(|| (found, entry.clone(), Vec::new()));
            if group.1.access != entry.access {
                return Err(option_error(&entry.prefix, "another prefix of this bucket has other settings"));
            }
            group.2.push(path);
        }
        let environment = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let mut remotes = BTreeMap::new();
        for (root, (found, entry, prefixes)) in grouped {
            let place = root.split_once("://").map_or(root.as_str(), |(_, place)| place);
            let opened = (found.kind.open)(place, &entry.access, &environment);
            let opened = opened.map_err(|reason| option_error(&entry.prefix, &reason))?;
            let store: Arc<dyn ObjectStore> = Arc::new(Confined::bucket(opened, prefixes.clone()));
            remotes.insert(root, Bucket { store, prefixes });
        }
        let local: Arc<dyn ObjectStore> = Arc::new(Confined::local(roots.clone()));
        let (footers, summaries) = (Arc::new(MetadataCache::new(FOOTER_CACHE_BYTES)), MetadataCache::new(SUMMARY_CACHE_BYTES));
        Ok(Self {
            inner: Arc::new(Inner { roots, remedy: options.remedy, local, remotes, footers, summaries }),
            read: Arc::default(),
            schema_workers: None,
        })
    }

    /// The same stores with a meter of their own.
    pub fn metered(&self) -> Self {
        Self { read: Arc::default(), ..self.clone() }
    }

    /// Returns these stores with workers that infer the schemas of large tables.
    #[must_use]
    pub fn with_schema_workers(self, workers: Arc<dyn SchemaWorkers>) -> Self {
        Self { schema_workers: Some(workers), ..self }
    }

    /// Returns the workers that infer the schemas of large tables.
    pub fn schema_workers(&self) -> Option<Arc<dyn SchemaWorkers>> {
        self.schema_workers.clone()
    }

    /// Bytes of pinned input read through this handle and its clones since this was last asked.
    pub fn take_bytes_read(&self) -> u64 {
        self.read.swap(0, Ordering::Relaxed)
    }

    /// Where reads of pinned input are counted.
    pub fn meter(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.read)
    }

    /// Returns the cache of the footers of remote Parquet files.
    pub fn footer_cache(&self) -> Arc<MetadataCache<EncodedFooter>> {
        Arc::clone(&self.inner.footers)
    }

    /// Returns the cache of the footer summaries of remote Parquet tables.
    ///
    /// `sheaf-formats` defines the type of the values, and downcasts them.
    pub fn summary_cache(&self) -> &MetadataCache<dyn Any + Send + Sync> {
        &self.inner.summaries
    }

    /// Store and path of a location: an absolute path, a `file://` URL or the URL of an object store. Symlinks of a local
    /// path are followed first; what lies outside the configured folders and prefixes is refused.
    pub fn resolve(&self, location: &str) -> Result<(Arc<dyn ObjectStore>, Path), DataError> {
        if is_remote(location) {
            plain_text(location)?;
            return self.resolve_remote(location);
        }
        let real = self.folder(location)?;
        let path = Path::from_absolute_path(&real).map_err(|e| DataError::denied(location, e.to_string()))?;
        Ok((Arc::clone(&self.inner.local), path))
    }

    /// What a location means on this machine, symlinks followed as far as it exists: a place inside the configured
    /// folders. Object stores have none.
    pub fn folder(&self, location: &str) -> Result<PathBuf, DataError> {
        plain_text(location)?;
        match location.split_once("://") {
            None => self.confined(location, FsPath::new(location)),
            Some(("file", rest)) => {
                let path = Path::from_url_path(rest).map_err(|e| DataError::denied(location, e.to_string()))?;
                match rest.starts_with('/') {
                    true => self.confined(location, &FsPath::new("/").join(path.as_ref())),
                    false => Err(DataError::denied(location, "a file URL must not name a host")),
                }
            }
            Some(_) => Err(DataError::denied(location, "not a folder of this machine")),
        }
    }

    fn confined(&self, location: &str, path: &FsPath) -> Result<PathBuf, DataError> {
        if !path.is_absolute() {
            return Err(DataError::denied(location, "not an absolute path or URL"));
        }
        if path.components().any(|c| matches!(c, Component::ParentDir)) {
            return Err(DataError::denied(location, "`..` is not allowed"));
        }
        confine::within(&self.inner.roots, path)
            .ok_or_else(|| DataError::not_allowed(location, "outside the allowed folders", &self.inner.remedy))
    }

    fn resolve_remote(&self, location: &str) -> Result<(Arc<dyn ObjectStore>, Path), DataError> {
        let remote = location::parse(location).map_err(|reason| DataError::denied(location, reason))?;
        let found = self.inner.remotes.get(&remote.root);
        match found.filter(|bucket| bucket.prefixes.iter().any(|prefix| remote.path.prefix_matches(prefix))) {
            Some(bucket) => Ok((Arc::clone(&bucket.store), remote.path)),
            None => {
                let reason = "no configured prefix covers this bucket and path";
                Err(DataError::not_allowed(location, reason, &self.inner.remedy))
            }
        }
    }

    /// Refuses places that are only read, whoever asks.
    pub fn check_written(&self, location: &str) -> Result<(), DataError> {
        match is_remote(location) && location::parse(location).is_ok_and(|remote| remote.kind.is_web) {
            true => Err(DataError::denied(location, "a web server is only read")),
            false => Ok(()),
        }
    }

    /// How this process is made to allow more; empty if nobody said.
    pub fn remedy(&self) -> &str {
        &self.inner.remedy
    }

    /// The canonical form of a location, which resolves to the same object: an absolute path or the URL of an object store.
    pub fn canonical(&self, location: &str) -> Result<String, DataError> {
        let (_, path) = self.resolve(location)?;
        Ok(locate(location, &path))
    }

    /// The store of a scheme and host, for engines that ask by URL; it stays confined.
    pub fn by_url(&self, url: &url::Url) -> Option<Arc<dyn ObjectStore>> {
        match url.scheme() {
            "file" => Some(Arc::clone(&self.inner.local)),
            _ => self.inner.remotes.get(&url[..Position::BeforePath]).map(|bucket| Arc::clone(&bucket.store)),
        }
    }

    /// The whole object.
    pub async fn get(&self, location: &str) -> Result<Bytes, DataError> {
        let (store, path) = self.resolve(location)?;
        let read = async { store.get(&path).await?.bytes().await };
        read.await.map_err(|e| DataError::store("read", location, e))
    }

    /// Bytes of an object in a range, as far as there are any, and the size of all of it.
    pub async fn get_range(&self, location: &str, range: Range<u64>) -> Result<(Bytes, u64), DataError> {
        let (store, path) = self.resolve(location)?;
        let read = async {
            let options = GetOptions { range: Some(GetRange::Bounded(range)), ..GetOptions::default() };
            let found = store.get_opts(&path, options).await?;
            let size = found.meta.size;
            Ok((found.bytes().await?, size))
        };
        read.await.map_err(|e| DataError::store("read", location, e))
    }

    /// Size of the object in bytes; `None` where there is none.
    pub async fn size(&self, location: &str) -> Result<Option<u64>, DataError> {
        let (store, path) = self.resolve(location)?;
        match store.head(&path).await {
            Ok(meta) => Ok(Some(meta.size)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(e) => Err(DataError::store("read", location, e)),
        }
    }

    /// Writes the object unless one is there; says whether it wrote. Readers see all of it or nothing.
    pub async fn put_if_absent(&self, location: &str, bytes: Bytes) -> Result<bool, DataError> {
        let (store, path) = self.resolve(location)?;
        let mut pause = CONFLICT_PAUSE;
        loop {
            match store.put_opts(&path, bytes.clone().into(), PutMode::Create.into()).await {
                Ok(_) => return Ok(true),
                Err(object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }) => {}
                Err(e) => return Err(DataError::store("write", location, e)),
            }
            // Stores also refuse who writes while another one does, and that one may not succeed.
            if !is_remote(location) || pause > LONGEST_CONFLICT || self.size(location).await?.is_some() {
                return Ok(false);
            }
            tokio::time::sleep(pause).await;
            pause *= 2;
        }
    }

    /// Makes sure that the store which holds `folder` creates an object only once, as publishing and much else rests on. It
    /// leaves a small object there.
    pub async fn check_conditions(&self, folder: &str) -> Result<(), DataError> {
        let probe = format!("{}/created-once", folder.trim_end_matches('/'));
        let text = Bytes::from_static(b"Whoever creates this object again is refused.\n");
        if is_remote(folder) && self.put_if_absent(&probe, text.clone()).await? && self.put_if_absent(&probe, text).await? {
            let message = "this store lets an object be created twice (it ignores If-None-Match), so that two jobs could publish one \
                           version; name a store that refuses the second, or a newer version of its server";
            return Err(option_error(folder, message));
        }
        Ok(())
    }

    /// Writes the object, replacing one that is there. Readers see the old one or the new one.
    pub async fn put_atomic(&self, location: &str, bytes: Bytes) -> Result<(), DataError> {
        let (store, path) = self.resolve(location)?;
        store
            .put_opts(&path, bytes.into(), PutMode::Overwrite.into())
            .await
            .map_err(|e| DataError::store("write", location, e))?;
        Ok(())
    }

    /// Writes a file of this machine as an object, replacing one that is there.
    pub async fn put_file(&self, location: &str, file: &FsPath) -> Result<(), DataError> {
        let from = tokio::fs::File::open(file).await.map_err(|source| DataError::Spill { action: "read rows", source })?;
        self.put_pieces(location, from).await
    }

    /// Writes an object whose name says what is in it, unless it is there. A large one is sent in pieces, each tried again by
    /// itself.
    pub async fn put_content(&self, location: &str, bytes: Bytes) -> Result<(), DataError> {
        if !is_remote(location) || bytes.len() <= PIECE {
            self.put_if_absent(location, bytes).await?;
        } else if self.size(location).await?.is_none() {
            self.put_pieces(location, std::io::Cursor::new(bytes)).await?;
        }
        Ok(())
    }

    async fn put_pieces(&self, location: &str, mut from: impl AsyncRead + Unpin) -> Result<(), DataError> {
        let (store, path) = self.resolve(location)?;
        let failed = |e| DataError::store("write", location, e);
        let mut upload = WriteMultipart::new_with_chunk_size(store.put_multipart(&path).await.map_err(failed)?, PIECE);
        let sent: Result<(), DataError> = async {
            let mut piece = BytesMut::with_capacity(PIECE);
            loop {
                piece.reserve(PIECE);
                let read = from.read_buf(&mut piece).await.map_err(|source| DataError::Spill { action: "read rows", source })?;
                if read == 0 {
                    return upload.wait_for_capacity(0).await.map_err(failed);
                }
                upload.wait_for_capacity(PIECES).await.map_err(failed)?;
                upload.put(piece.split().freeze());
            }
        }
        .await;
        if let Err(error) = sent {
            // What came to an object store would stay there, unseen and paid for. On this machine it goes with its folder.
            if let Err(left) = upload.abort().await
                && is_remote(location)
            {
                tracing::warn!(location, error = %left, "pieces of an upload that broke off are left in the store");
            }
            return Err(error);
        }
        upload.finish().await.map_err(failed)?;
        Ok(())
    }

    /// Copies an object within its store, replacing one that is there.
    pub async fn copy(&self, from: &str, to: &str) -> Result<(), DataError> {
        let ((store, source), (_, target)) = (self.resolve(from)?, self.resolve(to)?);
        if root(from) != root(to) {
            return Err(DataError::internal(to, format!("{from} lies in another store")));
        }
        let options = CopyOptions { mode: CopyMode::Overwrite, ..CopyOptions::default() };
        store.copy_opts(&source, &target, options).await.map_err(|e| DataError::store("write", to, e))
    }

    /// Brings an object into a file of this machine, of which others see all or nothing.
    pub async fn get_file(&self, location: &str, file: &FsPath) -> Result<(), DataError> {
        let (store, path) = self.resolve(location)?;
        let failed = |e| DataError::store("read", location, e);
        let spilled = |source| DataError::Spill { action: "write rows", source };
        let folder = file.parent().unwrap_or(FsPath::new("/"));
        tokio::fs::create_dir_all(folder).await.map_err(spilled)?;
        let mut pieces = store.get(&path).await.map_err(failed)?.into_stream();
        let part = file.with_extension("part");
        let mut out = tokio::fs::File::create(&part).await.map_err(spilled)?;
        while let Some(piece) = pieces.try_next().await.map_err(failed)? {
            out.write_all(&piece).await.map_err(spilled)?;
        }
        out.flush().await.map_err(spilled)?;
        tokio::fs::rename(&part, file).await.map_err(spilled)
    }

    /// Canonical locations of all objects below a folder, in byte order; empty where there is no such folder.
    pub async fn list(&self, folder: &str) -> Result<Vec<String>, DataError> {
        Ok(self.list_objects(folder).await?.into_iter().map(|(location, _)| location).collect())
    }

    /// Returns the locations of [`Stores::list`] with their metadata.
    async fn list_objects(&self, folder: &str) -> Result<Vec<(String, ObjectMeta)>, DataError> {
        let (store, path) = self.resolve(folder)?;
        let metas: Vec<_> = store.list(Some(&path)).try_collect().await.map_err(|e| DataError::store("list", folder, e))?;
        let mut found: Vec<_> = metas.into_iter().map(|meta| (locate(folder, &meta.location), meta)).collect();
        found.sort_by(|(a, a_meta), (b, b_meta)| (a, a_meta.size).cmp(&(b, b_meta.size)));
        // Hadoop leaves an empty object in the place of a folder.
        let is_folder = |at: usize| {
            let (name, meta) = &found[at];
            let below = format!("{name}/");
            meta.size == 0
                && (found[at + 1..]
                    .iter()
                    .take_while(|(other, _)| other.starts_with(name.as_str()))
                    .any(|(other, _)| other.starts_with(&below))
                    || name == folder.trim_end_matches('/'))
        };
        let folders: Vec<bool> = (0..found.len()).map(is_folder).collect();
        let mut files = Vec::new();
        for ((name, meta), is_folder) in found.into_iter().zip(folders) {
            // The name of such an object ends with a slash, which is not listed: there is no object without it. Notes of tools,
            // such as `_SUCCESS`, are as empty, and one stands in each folder.
            let may_be =
                !is_folder && meta.size == 0 && is_remote(&name) && !name.rsplit('/').next().is_some_and(|n| n.starts_with('_'));
            let is_marker = is_folder || may_be && self.size(&name).await?.is_none();
            files.extend((!is_marker).then_some((name, meta)));
        }
        Ok(files)
    }

    /// Lists the files of a table's folder. The caller decides whether symlinks that leave the allowed folders matter.
    pub async fn list_with_leaving(&self, folder: &str) -> Result<FolderListing, DataError> {
        let Some(walked) = self.walk(folder).await? else {
            let objects = self.list_objects(folder).await?;
            let files = objects.iter().map(|(location, _)| location.clone()).collect();
            return Ok(FolderListing { files, leaving: Vec::new(), objects: objects.into_iter().collect() });
        };
        let mut files: Vec<_> = walked.files.iter().map(|file| locate(folder, file)).collect();
        files.sort();
        let leaving = walked.leaving.iter().map(|(link, is_folder)| (locate(folder, link), *is_folder));
        Ok(FolderListing { files, leaving: leaving.collect(), objects: HashMap::new() })
    }

    /// What lies below a folder of this machine; nothing for other stores.
    async fn walk(&self, folder: &str) -> Result<Option<confine::Walked>, DataError> {
        let (_, path) = self.resolve(folder)?;
        if is_remote(folder) {
            return Ok(None);
        }
        let roots = self.inner.roots.clone();
        let walk = tokio::task::spawn_blocking(move || confine::walk(&roots, &path)).await;
        let walked = walk.map_err(|e| DataError::internal("listing", e))?;
        walked.map(Some).map_err(|e| DataError::store("list", folder, e))
    }

    /// Removes the object; one that is not there is as good as removed.
    pub async fn delete(&self, location: &str) -> Result<(), DataError> {
        let (store, path) = self.resolve(location)?;
        match store.delete(&path).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(e) => Err(DataError::store("delete", location, e)),
        }
    }

    /// Removes all objects below a folder, and what is left of those that somebody was killed while writing; says how
    /// many objects there were. Nobody may be writing there.
    pub async fn delete_folder(&self, folder: &str) -> Result<usize, DataError> {
        for file in self.walk(folder).await?.into_iter().flat_map(|walked| walked.unfinished) {
            match tokio::fs::remove_file(&file).await {
                Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                    let source = object_store::Error::Generic { store: "LocalFileSystem", source: Box::new(e) };
                    return Err(DataError::store("delete", &file.display().to_string(), source));
                }
                _ => {}
            }
        }
        let found = self.list(folder).await?;
        for location in &found {
            self.delete(location).await?;
        }
        Ok(found.len())
    }
}

/// Refuses characters that make a location read as another one.
fn plain_text(location: &str) -> Result<(), DataError> {
    if location.chars().any(char::is_control) {
        return Err(DataError::denied(location.escape_default().to_string(), "control characters are not allowed"));
    }
    // Folders of partitions hold escaped separators: a value with a `/` in it. Whoever resolves them once more must stay where he is.
    let lower = location.to_ascii_lowercase();
    let resolved = lower.replace("%2f", "/").replace("%5c", "/");
    let leads_up =
        resolved != lower && (lower.starts_with("file://") || resolved.split('/').any(|name| matches!(name, "." | "..")));
    match leads_up || ["%2e", "%00"].iter().any(|escape| lower.contains(escape)) {
        true => Err(DataError::denied(location, "escaped separators and dots are not allowed")),
        false => Ok(()),
    }
}

fn canonical_root(root: &FsPath) -> Result<PathBuf, DataError> {
    let found = std::fs::canonicalize(root).map_err(|e| option_error(&root.display().to_string(), &e.to_string()))?;
    match found.is_dir() {
        true => Ok(found),
        false => Err(option_error(&root.display().to_string(), "not a folder")),
    }
}

fn option_error(option: &str, message: &str) -> DataError {
    DataError::Options { option: option.to_owned(), message: message.to_owned() }
}

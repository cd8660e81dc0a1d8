//! Object store registry: resolves locations to `object_store` clients, and provides reads, atomic writes and listings.
//!
//! Only the local directories and the bucket prefixes that the operator configured can be resolved. This allow list
//! applies to jobs and to SQL alike.
//!
//! *Pinned input* means the input files of a job, which are read through [`crate::pin`] at the version that the job
//! first saw.

mod ancestors;
mod aws_profile;
mod azure;
mod backends;
mod checksummed;
mod connection_access;
mod deletion;
mod federation;
mod gcs;
mod grants;
mod hdfs;
mod hdfs_store;
mod idle_timeout;
mod listing;
mod location;
pub mod metadata_cache;
pub mod meter;
mod narrowing;
mod object_entries;
mod read_cache;
mod retry;
mod s3;
mod s3_copy;
mod spliced;
mod unsigned;
mod uploads;
pub mod vended;
mod web;

use std::any::Any;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Component, Path as FsPath, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStore, ObjectStoreExt, PutMode, PutOptions};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use url::Position;

use crate::connections::ConnectionConfig;
use crate::error::DataError;
use crate::fence::{FencedStore, WriteFence};
use crate::sandbox::{self, SandboxedStore};
pub use backends::StoreSettings;
pub use grants::GrantedTable;
pub use listing::TableFileListing;
pub use location::{bucket_root, canonical_location, is_remote};
use metadata_cache::{EncodedFooter, InputCache, MetadataCache};
use meter::{MeteredStore, RequestMeter};
pub use object_entries::{ObjectEntry, ObjectVersion};
use retry::{DEADLINE_VARIABLE, DEFAULT_DEADLINE, RepeatFlag};
pub use s3::open_signed_bucket;
pub use spliced::{MIN_PART_BYTES, SplicedRanges, StoredRange};
pub use uploads::StagedUpload;

/// The initial backoff after a conditional write conflicts with another writer. It doubles until it exceeds
/// [`MAX_CONFLICT_BACKOFF`].
const INITIAL_CONFLICT_BACKOFF: Duration = Duration::from_millis(50);
/// The backoff beyond which a conflicting write is no longer retried.
const MAX_CONFLICT_BACKOFF: Duration = Duration::from_secs(3);

/// The size of the cache of encoded Parquet footers: about 5,000 files of 30 columns and one row group.
const FOOTER_CACHE_BYTES: usize = 32 << 20;
/// The size of the cache of decoded metadata: table summaries in planners, and footer segments in workers.
const SUMMARY_CACHE_BYTES: usize = 64 << 20;
/// The size of the input cache in a process that does not give it a share of a memory budget.
const INPUT_CACHE_BYTES: usize = 64 << 20;

/// The outcome of a conditional write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CreateOutcome {
    Created,
    /// Another writer has created the object.
    Existed,
    /// The object exists, perhaps through an earlier attempt of this write whose reply was lost.
    Uncertain,
}

/// The locations that a process may read and write.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct StoreOptions {
    /// The allowed local directories. Symlinks that point outside them are rejected.
    pub local_roots: Vec<PathBuf>,
    /// The allowed object store prefixes, with their connection settings.
    pub remotes: Vec<RemoteStoreConfig>,
    /// The databases and table catalogs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub connections: Vec<ConnectionConfig>,
    /// The [source of secrets](crate::secrets), unless it is the default one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secrets: Option<PathBuf>,
    /// Instructions for allowing more locations, which are added to the error for a rejected one. It may be empty.
    pub remedy: String,
    /// Whether the object stores are known to be reachable, so that even a first request is repeated until the usual
    /// deadline.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub are_reachable: bool,
}

/// An object store prefix, such as `s3://bucket/path`, and its connection settings. The serialized form contains
/// secrets, so a file that holds it must be private.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoteStoreConfig {
    /// `SCHEME://BUCKET` or `SCHEME://BUCKET/PATH`.
    pub prefix: String,
    /// The connection settings and credentials. If they are empty, access is anonymous.
    #[serde(flatten)]
    pub settings: StoreSettings,
}

impl RemoteStoreConfig {
    /// Returns the configuration of a prefix whose credentials come from the environment, as for the cloud provider's
    /// own tools. Web servers are accessed anonymously.
    pub fn from_environment(prefix: &str) -> Self {
        let is_web = location::parse(prefix).is_ok_and(|remote| remote.backend.is_web);
        let settings = if is_web { StoreSettings::default() } else { StoreSettings::from_environment() };
        Self { prefix: prefix.to_owned(), settings }
    }

    /// Returns whether this prefix contains the prefix `other`.
    pub fn covers(&self, other: &str) -> bool {
        let (Ok(prefix), Ok(other)) = (location::parse(&self.prefix), location::parse(other)) else { return false };
        prefix.root == other.root && other.path.prefix_matches(&prefix.path)
    }

    /// Returns whether the prefix `other` is in the same bucket.
    pub fn is_in_same_bucket(&self, other: &str) -> bool {
        bucket_root(&self.prefix).is_some_and(|root| bucket_root(other) == Some(root))
    }
}

/// The object stores that a process may access. It is cheap to clone.
#[derive(Debug, Clone)]
pub struct StoreRegistry {
    inner: Arc<RegistryState>,
    /// The number of bytes of pinned input that were read through this handle and its clones.
    bytes_read: Arc<AtomicU64>,
    /// The check that precedes every change made through this handle and its clones. Only a coordinator has one.
    write_fence: Option<Arc<dyn WriteFence>>,
    /// Whether files that are opened through this handle use the input cache.
    caches_input: bool,
    /// The results of earlier reads, if this handle and its clones keep them.
    reads: Option<Arc<read_cache::ReadCache>>,
    /// The counter of the requests that are sent through this handle and its clones.
    meter: Option<RequestMeter>,
    connections: Arc<[ConnectionConfig]>,
    /// Whether a connection may be sent a user's own SQL.
    may_send_sql: bool,
    /// The source of secrets.
    secrets: Arc<FsPath>,
    /// The names of the connections that this handle may use, unless it may use all.
    allowed_connections: Option<Arc<[String]>>,
    /// The tables of other namespaces that this handle may read.
    grants: Option<Arc<grants::GrantedAccess>>,
}

#[derive(Debug)]
struct RegistryState {
    /// The allowed local directories, as canonical paths.
    roots: Vec<PathBuf>,
    /// Instructions for allowing more locations, which are added to the error for a rejected one.
    remedy: String,
    local: Arc<dyn ObjectStore>,
    /// The remote stores, keyed by canonical `SCHEME://BUCKET`.
    remotes: BTreeMap<String, RemoteBucket>,
    footer_cache: Arc<MetadataCache<EncodedFooter>>,
    summary_cache: Arc<MetadataCache<dyn Any + Send + Sync>>,
    input_cache: Arc<InputCache>,
    /// Whether this state was derived from another one by [`StoreRegistry::narrow_to`].
    is_narrowed: bool,
}

/// The sandboxed client of one bucket, and the key prefixes that are allowed in it.
#[derive(Debug)]
struct RemoteBucket {
    store: Arc<dyn ObjectStore>,
    prefixes: Vec<Path>,
    client: backends::BucketClient,
}

impl StoreRegistry {
    /// Opens the stores. Local roots must exist, and all prefixes of one bucket must have the same settings.
    pub fn new(options: StoreOptions) -> Result<Self, DataError> {
        let roots = options.local_roots.iter().map(|root| canonical_root(root)).collect::<Result<Vec<_>, _>>()?;
        // Group the prefixes by bucket, because each bucket has one client. A group holds the parsed location and the
        // configuration of its first prefix, and the paths of all its prefixes.
        let mut buckets: BTreeMap<String, (location::RemoteLocation, RemoteStoreConfig, Vec<Path>)> = BTreeMap::new();
        for entry in options.remotes {
            let parsed = location::parse(&entry.prefix).map_err(|reason| option_error(&entry.prefix, &reason))?;
            let (root, path) = (parsed.root.clone(), parsed.path.clone());
            let group = buckets.entry(root).or_insert_with(|| (parsed, entry.clone(), Vec::new()));
            if group.1.settings != entry.settings {
                return Err(option_error(
                    &entry.prefix,
                    "another prefix of this bucket has different settings; all prefixes of a bucket must use the same ones",
                ));
            }
            group.2.push(path);
        }
        let deadline = options.are_reachable.then(|| DEFAULT_DEADLINE.as_secs().to_string());
        let environment = |name: &str| {
            let value = std::env::var(name).ok().filter(|value| !value.is_empty());
            value.or_else(|| deadline.clone().filter(|_| name == DEADLINE_VARIABLE))
        };
        let mut remotes = BTreeMap::new();
        for (root, (parsed, entry, prefixes)) in buckets {
            let bucket = root.split_once("://").map_or(root.as_str(), |(_, bucket)| bucket);
            let client = (parsed.backend.open)(bucket, &entry.settings, &environment);
            let client = client.map_err(|reason| option_error(&entry.prefix, &reason))?;
            let store: Arc<dyn ObjectStore> = Arc::new(SandboxedStore::bucket(Arc::clone(&client.objects), prefixes.clone()));
            remotes.insert(root, RemoteBucket { store, prefixes, client });
        }
        let local: Arc<dyn ObjectStore> = Arc::new(SandboxedStore::local(roots.clone()));
        let (footer_cache, summary_cache) =
            (Arc::new(MetadataCache::new(FOOTER_CACHE_BYTES)), Arc::new(MetadataCache::new(SUMMARY_CACHE_BYTES)));
        let remedy = options.remedy;
        let input_cache = Arc::new(MetadataCache::new(INPUT_CACHE_BYTES));
        Ok(Self {
            inner: Arc::new(RegistryState {
                roots,
                remedy,
                local,
                remotes,
                footer_cache,
                summary_cache,
                input_cache,
                is_narrowed: false,
            }),
            bytes_read: Arc::default(),
            write_fence: None,
            caches_input: false,
            reads: None,
            meter: None,
            connections: options.connections.into(),
            secrets: options.secrets.unwrap_or_else(|| crate::secrets::DEFAULT_SOURCE.into()).into(),
            allowed_connections: None,
            may_send_sql: true,
            grants: None,
        })
    }

    /// Returns a handle through which small files are read whole and kept in the input cache. It is for tables that
    /// this process is likely to read again.
    #[must_use]
    pub fn with_input_caching(&self) -> Self {
        Self { caches_input: true, ..self.clone() }
    }

    /// Returns whether this handle comes from [`Self::with_input_caching`].
    pub fn caches_input(&self) -> bool {
        self.caches_input
    }

    /// Returns the input cache, which all handles share.
    pub fn input_cache(&self) -> &Arc<InputCache> {
        &self.inner.input_cache
    }

    /// Returns a handle to the same stores with its own counters of requests and of bytes read.
    pub fn with_new_counters(&self) -> Self {
        Self { bytes_read: Arc::default(), meter: Some(RequestMeter::default()), ..self.clone() }
    }

    /// Returns a handle whose requests count for a meter.
    #[must_use]
    pub fn with_meter(&self, meter: RequestMeter) -> Self {
        Self { meter: Some(meter), ..self.clone() }
    }

    /// Returns the meter for which this handle's requests count.
    pub fn meter(&self) -> RequestMeter {
        self.meter.clone().unwrap_or_else(RequestMeter::current)
    }

    /// Returns these stores with a fence that is checked before every put, multipart completion, copy, rename and
    /// delete.
    #[must_use]
    pub fn with_write_fence(self, fence: Arc<dyn WriteFence>) -> Self {
        Self { write_fence: Some(fence), ..self }
    }

    /// Checks the write fence, if there is one. Code that changes a local path directly must call this first.
    pub async fn check_write_fence(&self, location: &str) -> Result<(), DataError> {
        let Some(fence) = &self.write_fence else { return Ok(()) };
        fence.check().await.map_err(|refusal| DataError::Fenced { location: location.to_owned(), reason: refusal.0 })
    }

    /// Returns a store behind the write fence, if there is one.
    fn apply_fence(&self, store: &Arc<dyn ObjectStore>) -> Arc<dyn ObjectStore> {
        match &self.write_fence {
            Some(fence) => Arc::new(FencedStore { inner: Arc::clone(store), fence: Arc::clone(fence) }),
            None => Arc::clone(store),
        }
    }

    /// Returns a remote store behind the write fence and the meter, if there are any.
    fn wrap_remote(&self, store: &Arc<dyn ObjectStore>) -> Arc<dyn ObjectStore> {
        match &self.meter {
            Some(meter) => Arc::new(MeteredStore { inner: self.apply_fence(store), meter: meter.clone() }),
            None => self.apply_fence(store),
        }
    }

    /// Returns the number of bytes of pinned input that were read through this handle and its clones, and resets the
    /// counter.
    pub fn take_bytes_read(&self) -> u64 {
        self.bytes_read.swap(0, Ordering::Relaxed)
    }

    /// Returns the counter of bytes of pinned input that were read.
    pub fn byte_counter(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.bytes_read)
    }

    /// Returns the cache of the footers of remote Parquet files.
    pub fn footer_cache(&self) -> Arc<MetadataCache<EncodedFooter>> {
        Arc::clone(&self.inner.footer_cache)
    }

    /// Returns the cache of the footer summaries of remote Parquet tables, and of the segments of large footers.
    ///
    /// `sheaf-data-formats` defines the type of the values, and downcasts them.
    pub fn summary_cache(&self) -> &MetadataCache<dyn Any + Send + Sync> {
        &self.inner.summary_cache
    }

    /// Returns the store and the path for a location: an absolute path, a `file://` URL or an object store URL.
    ///
    /// Symlinks in a local path are resolved first. A location outside the configured directories and prefixes is
    /// rejected.
    pub fn resolve(&self, location: &str) -> Result<(Arc<dyn ObjectStore>, Path), DataError> {
        if is_remote(location) {
            reject_unsafe_characters(location)?;
            return self.resolve_remote(location);
        }
        let local_path = self.resolve_local_path(location)?;
        let path = sandbox::store_path(&local_path).map_err(|e| DataError::denied(location, e.to_string()))?;
        Ok((self.apply_fence(&self.inner.local), path))
    }

    /// Resolves a location to a canonical local path inside the allowed directories. The path does not have to exist.
    /// An object store URL is an error.
    pub fn resolve_local_path(&self, location: &str) -> Result<PathBuf, DataError> {
        reject_unsafe_characters(location)?;
        match location.split_once("://") {
            None => self.check_local_path(location, FsPath::new(location)),
            Some(("file", rest)) => {
                let path = Path::from_url_path(rest).map_err(|e| DataError::denied(location, e.to_string()))?;
                match rest.starts_with('/') {
                    true => self.check_local_path(location, &FsPath::new("/").join(path.as_ref())),
                    false => Err(DataError::denied(location, "a file URL must not include a host")),
                }
            }
            Some(_) => Err(DataError::denied(location, "not a local path")),
        }
    }

    fn check_local_path(&self, location: &str, path: &FsPath) -> Result<PathBuf, DataError> {
        if !path.is_absolute() {
            return Err(DataError::denied(location, "not an absolute path or URL"));
        }
        if path.components().any(|c| matches!(c, Component::ParentDir)) {
            return Err(DataError::denied(location, "`..` is not allowed"));
        }
        sandbox::resolve_within(&self.inner.roots, path)
            .ok_or_else(|| DataError::not_allowed(location, "outside the allowed folders", &self.inner.remedy))
    }

    fn resolve_remote(&self, location: &str) -> Result<(Arc<dyn ObjectStore>, Path), DataError> {
        let remote = location::parse(location).map_err(|reason| DataError::denied(location, reason))?;
        let candidate_bucket = self.inner.remotes.get(&remote.root);
        match candidate_bucket.filter(|bucket| bucket.prefixes.iter().any(|prefix| remote.path.prefix_matches(prefix))) {
            Some(bucket) => Ok((self.wrap_remote(&bucket.store), remote.path)),
            None => {
                let reason = "no configured object store prefix covers this bucket and path";
                Err(DataError::not_allowed(location, reason, &self.inner.remedy))
            }
        }
    }

    /// Rejects locations that are always read-only, which are those on web servers and those of granted tables.
    pub fn check_writable(&self, location: &str) -> Result<(), DataError> {
        if self.grants.is_some() {
            self.without_grants().resolve(location)?;
        }
        match is_remote(location) && location::parse(location).is_ok_and(|remote| remote.backend.is_web) {
            true => Err(DataError::denied(location, "HTTP and HTTPS locations are read-only")),
            false => Ok(()),
        }
    }

    /// Returns the instructions for allowing more locations, which may be empty.
    pub fn remedy(&self) -> &str {
        &self.inner.remedy
    }

    /// Returns the canonical form of a location: an absolute path or an object store URL that resolves to the same
    /// object.
    pub fn canonical(&self, location: &str) -> Result<String, DataError> {
        let (_, path) = self.resolve(location)?;
        Ok(canonical_location(location, &path))
    }

    /// Returns the sandboxed store for the scheme and host of a URL, as DataFusion requests it.
    pub fn store_for_url(&self, url: &url::Url) -> Option<Arc<dyn ObjectStore>> {
        match url.scheme() {
            "file" => Some(self.apply_fence(&self.inner.local)),
            _ => self.inner.remotes.get(&url[..Position::BeforePath]).map(|bucket| self.wrap_remote(&bucket.store)),
        }
    }

    /// Reads a whole object.
    pub async fn get(&self, location: &str) -> Result<Bytes, DataError> {
        let (store, path) = self.resolve(location)?;
        let read = async { store.get(&path).await?.bytes().await };
        read.await.map_err(|e| DataError::store("read", location, e))
    }

    /// Reads the part of a byte range that exists, and returns it with the size of the whole object.
    pub async fn get_range(&self, location: &str, range: Range<u64>) -> Result<(Bytes, u64), DataError> {
        let (store, path) = self.resolve(location)?;
        let read = async {
            let options = GetOptions { range: Some(GetRange::Bounded(range)), ..GetOptions::default() };
            let response = store.get_opts(&path, options).await?;
            let size = response.meta.size;
            Ok((response.bytes().await?, size))
        };
        read.await.map_err(|e| DataError::store("read", location, e))
    }

    /// Returns the size of an object in bytes, or `None` if it does not exist.
    pub async fn size(&self, location: &str) -> Result<Option<u64>, DataError> {
        Ok(self.find_version(location).await?.map(|version| version.bytes))
    }

    /// Atomically creates an object unless it exists, and returns whether it was created.
    ///
    /// If a reply was lost, an object with the same content counts as created. Writers that must be told apart therefore
    /// need different contents.
    pub async fn put_if_absent(&self, location: &str, bytes: Bytes) -> Result<bool, DataError> {
        match self.try_create(location, bytes.clone()).await? {
            CreateOutcome::Created => Ok(true),
            CreateOutcome::Existed => Ok(false),
            CreateOutcome::Uncertain => match self.get(location).await {
                Err(DataError::NotFound { .. }) => Ok(false),
                stored => Ok(stored? == bytes),
            },
        }
    }

    /// Atomically creates an object unless it exists or another writer is creating it. Returns whether it was created for
    /// certain.
    pub(crate) async fn try_create_once(&self, location: &str, bytes: Bytes) -> Result<bool, DataError> {
        let (store, path) = self.resolve(location)?;
        match store.put_opts(&path, bytes.into(), PutMode::Create.into()).await {
            Ok(_) => Ok(true),
            Err(object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }) => Ok(false),
            Err(error) => Err(DataError::store("write", location, error)),
        }
    }

    /// Atomically creates an object unless it exists.
    async fn try_create(&self, location: &str, bytes: Bytes) -> Result<CreateOutcome, DataError> {
        let (store, path) = self.resolve(location)?;
        let was_repeated = RepeatFlag::default();
        let mut options = PutOptions::from(PutMode::Create);
        options.extensions.insert(was_repeated.clone());

        let mut backoff = INITIAL_CONFLICT_BACKOFF;
        loop {
            match store.put_opts(&path, bytes.clone().into(), options.clone()).await {
                Ok(_) => return Ok(CreateOutcome::Created),
                Err(object_store::Error::AlreadyExists { .. } | object_store::Error::Precondition { .. }) => {}
                Err(e) => return Err(DataError::store("write", location, e)),
            }
            // A store also reports a conflict while another write is in progress, and that write may still fail. Retry
            // until the object exists.
            if !is_remote(location) || backoff > MAX_CONFLICT_BACKOFF || self.size(location).await?.is_some() {
                return Ok(if was_repeated.is_set() { CreateOutcome::Uncertain } else { CreateOutcome::Existed });
            }
            tokio::time::sleep(backoff).await;
            backoff *= 2;
        }
    }

    /// Checks that the store of `directory` supports conditional writes, which publishing a model and other commits
    /// rely on. It leaves a small probe object there.
    pub async fn check_conditional_writes(&self, directory: &str) -> Result<(), DataError> {
        let probe = format!("{}/created-once", directory.trim_end_matches('/'));
        let contents = Bytes::from_static(b"Whoever creates this object again is refused.\n");
        if is_remote(directory) && self.try_create(&probe, contents.clone()).await? == CreateOutcome::Existed {
            self.remember_conditional_writes(directory);
            return Ok(());
        }
        self.probe_conditional_writes(&probe, contents).await
    }

    /// Like [`Self::check_conditional_writes`], with an object that the caller has written with these contents. A bucket
    /// that has passed is not probed again.
    pub async fn probe_conditional_writes(&self, existing: &str, contents: Bytes) -> Result<(), DataError> {
        if self.find_bucket(existing).is_none_or(|bucket| bucket.client.has_conditional_writes.load(Ordering::Relaxed)) {
            return Ok(());
        }
        if self.try_create_once(existing, contents).await? {
            let message = "this object store does not support conditional writes (it ignores If-None-Match), so two writers \
                 could commit the same version of a model or a Delta table; use a store that supports them, or upgrade its server";
            return Err(option_error(existing.rsplit_once('/').map_or(existing, |(directory, _)| directory), message));
        }
        self.remember_conditional_writes(existing);
        Ok(())
    }

    fn remember_conditional_writes(&self, location: &str) {
        self.find_bucket(location).inspect(|bucket| bucket.client.has_conditional_writes.store(true, Ordering::Relaxed));
    }

    fn find_bucket(&self, location: &str) -> Option<&RemoteBucket> {
        self.inner.remotes.get(&bucket_root(location)?)
    }

    /// Atomically writes an object, replacing any existing one.
    pub async fn put_atomic(&self, location: &str, bytes: Bytes) -> Result<(), DataError> {
        let (store, path) = self.resolve(location)?;
        store
            .put_opts(&path, bytes.into(), PutMode::Overwrite.into())
            .await
            .map_err(|e| DataError::store("write", location, e))?;
        Ok(())
    }

    /// Downloads an object to a local file, which appears atomically.
    pub async fn get_file(&self, location: &str, file: &FsPath) -> Result<(), DataError> {
        let (store, path) = self.resolve(location)?;
        let to_read_error = |e| DataError::store("read", location, e);
        let directory = file.parent().unwrap_or(FsPath::new("/"));
        let local_error = |source| DataError::spill("write rows", directory, &source);
        tokio::fs::create_dir_all(directory).await.map_err(local_error)?;
        let mut chunks = store.get(&path).await.map_err(to_read_error)?.into_stream();
        let temp_path = file.with_extension("part");
        let mut temp_file = tokio::fs::File::create(&temp_path).await.map_err(local_error)?;
        while let Some(chunk) = chunks.try_next().await.map_err(to_read_error)? {
            temp_file.write_all(&chunk).await.map_err(local_error)?;
        }
        temp_file.flush().await.map_err(local_error)?;
        tokio::fs::rename(&temp_path, file).await.map_err(local_error)
    }
}

/// Rejects control characters and percent-escapes that could make a location resolve to a different one.
fn reject_unsafe_characters(location: &str) -> Result<(), DataError> {
    if location.chars().any(char::is_control) {
        return Err(DataError::denied(location.escape_default().to_string(), "control characters are not allowed"));
    }
    if !location.contains('%') {
        return Ok(());
    }
    // A partition directory may contain an escaped `/` as part of its value. That is allowed only if unescaping it
    // cannot cause path traversal.
    let lowercase = location.to_ascii_lowercase();
    let unescaped = lowercase.replace("%2f", "/").replace("%5c", "/");
    let is_traversal = unescaped != lowercase
        && (lowercase.starts_with("file://") || unescaped.split('/').any(|name| matches!(name, "." | "..")));
    match is_traversal || ["%2e", "%00"].iter().any(|escape| lowercase.contains(escape)) {
        true => Err(DataError::denied(location, "percent-encoded path separators and dots are not allowed")),
        false => Ok(()),
    }
}

fn canonical_root(root: &FsPath) -> Result<PathBuf, DataError> {
    let canonical = std::fs::canonicalize(root).map_err(|e| option_error(&root.display().to_string(), &e.to_string()))?;
    match canonical.is_dir() {
        true => Ok(canonical),
        false => Err(option_error(&root.display().to_string(), "not a directory")),
    }
}

fn option_error(option: &str, message: &str) -> DataError {
    DataError::Options { option: option.to_owned(), message: message.to_owned() }
}

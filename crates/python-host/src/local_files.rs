//! The local cache of the runner package and of unpacked bundles, in a scratch directory.
//!
//! A bundle stays as long as a subprocess that has used it, and for a while longer unless its disk space is needed. A
//! model is therefore fetched once, although its subprocesses crash, expire or take turns on a GPU.

use std::collections::{HashMap, VecDeque};
use std::fs::{self, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::{Buf as _, Bytes};
use sheaf_data_storage::documents::DocumentStore;
use sheaf_data_storage::scratch::{ScratchDir, default_temp_dir};
use sheaf_errors::{ExecutionError, UserCodeError};
use sheaf_model_spec::user_code::{FileBundle, UserCodeScope};
use tempfile::TempDir;
use tokio::task::JoinHandle;

use crate::store::BlockingStores;
use crate::{bundle, lock};

/// The name and the source of each file of the runner package.
const RUNNER_FILES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/runner_files.rs"));

/// The time for which a bundle stays after its last subprocess has ended.
const UNUSED_BUNDLE_TIMEOUT: Duration = Duration::from_secs(3600);
/// That time, if less than [`MIN_FREE_BYTES`] of the disk are free.
const SHORT_BUNDLE_TIMEOUT: Duration = Duration::from_secs(300);
const MIN_FREE_BYTES: u64 = 10 << 30;
/// The number of parts that a download requests at once.
const CONCURRENT_PARTS: usize = 3;

/// A cache entry, which is locked while its bundle is downloaded.
type BundleEntry = Arc<Mutex<Option<CachedBundle>>>;

struct CachedBundle {
    directory: Arc<TempDir>,
    last_used: Instant,
}

/// The files of one host.
pub(crate) struct LocalFiles {
    scratch: ScratchDir,
    /// The bundles by namespace. Knowing a hash must not give access to the files of another namespace.
    bundles: Mutex<HashMap<(String, FileBundle), BundleEntry>>,
}

impl LocalFiles {
    /// Writes the runner package. A wrapper may change the user, who can then enter the directory but not list it.
    pub(crate) fn create(has_wrapper: bool) -> io::Result<Self> {
        let files = Self { scratch: ScratchDir::new(None, "sheaf-user-code-")?, bundles: Mutex::default() };
        let package = files.runner_directory().join("sheaf_runner");
        fs::create_dir_all(&package)?;
        for (name, source) in RUNNER_FILES {
            fs::write(package.join(name), source)?;
        }
        if has_wrapper {
            fs::set_permissions(files.scratch.path(), Permissions::from_mode(0o711))?;
        }
        Ok(files)
    }

    /// Returns the directory that contains the runner package.
    pub(crate) fn runner_directory(&self) -> PathBuf {
        self.scratch.path().join("runner")
    }

    /// Creates an empty directory for one call. The user of a wrapper may write to it, if it knows the name.
    pub(crate) fn create_work_directory(&self, has_wrapper: bool) -> io::Result<TempDir> {
        let directory = tempfile::Builder::new().prefix("work-").rand_bytes(16).tempdir_in(self.scratch.path())?;
        if has_wrapper {
            fs::set_permissions(directory.path(), Permissions::from_mode(0o777))?;
        }
        Ok(directory)
    }

    /// Returns the directory with the files of a bundle, and downloads them if necessary.
    pub(crate) fn fetch(
        &self,
        stores: &BlockingStores,
        scope: &UserCodeScope,
        bundle: &FileBundle,
    ) -> Result<Arc<TempDir>, UserCodeError> {
        let entry = Arc::clone(lock(&self.bundles).entry((scope.namespace.clone(), bundle.clone())).or_default());
        let mut cached = lock(&entry);
        let directory = match cached.take() {
            Some(cached) => cached.directory,
            None => {
                self.remove_unused(bundle.parts.len() as u64 * bundle::MAX_PART_BYTES as u64);
                Arc::new(download(stores, &scope.store, bundle, self.scratch.path())?)
            }
        };
        *cached = Some(CachedBundle { directory: Arc::clone(&directory), last_used: Instant::now() });
        Ok(directory)
    }

    /// Removes the unused bundles that have expired, or all of them if the disk has no room for `needed_bytes`.
    pub(crate) fn remove_unused(&self, needed_bytes: u64) {
        let free_bytes = rustix::fs::statvfs(self.scratch.path()).map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        let is_short_of_space = free_bytes < MIN_FREE_BYTES + needed_bytes;
        let is_removable = |_: &(String, FileBundle), entry: &mut BundleEntry| {
            // An entry without other references is not locked, so this does not wait for a download.
            if Arc::strong_count(entry) > 1 {
                return false;
            }
            let mut cached = lock(entry);
            let Some(cached) = cached.as_mut() else { return true };
            if Arc::strong_count(&cached.directory) > 1 {
                cached.last_used = Instant::now();
                return false;
            }
            // On a small disk, a bundle still outlasts the replacement of its subprocess.
            let timeout = if is_short_of_space { SHORT_BUNDLE_TIMEOUT } else { UNUSED_BUNDLE_TIMEOUT };
            cached.last_used.elapsed() > timeout || free_bytes < needed_bytes
        };
        let removed: Vec<_> = lock(&self.bundles).extract_if(is_removable).collect();
        // The files are deleted outside the lock.
        drop(removed);
    }
}

fn download(stores: &BlockingStores, store: &str, files: &FileBundle, parent: &Path) -> Result<TempDir, UserCodeError> {
    let directory = tempfile::Builder::new().prefix("bundle-").rand_bytes(16).tempdir_in(parent).map_err(describe_file_error)?;
    let documents = DocumentStore::new(stores.registry.clone(), store);
    let archive = PartReader { stores, documents, hashes: files.parts.iter(), requests: VecDeque::new(), part: Bytes::new() };
    bundle::unpack(archive, directory.path())
        .map_err(|error| error.downcast::<UserCodeError>().unwrap_or_else(describe_file_error))?;
    Ok(directory)
}

/// Reads the archive of a bundle from the store. Its errors hold a [`UserCodeError`].
struct PartReader<'a> {
    stores: &'a BlockingStores,
    documents: DocumentStore,
    /// The parts that have not been requested yet.
    hashes: std::slice::Iter<'a, String>,
    requests: VecDeque<JoinHandle<Result<Bytes, ExecutionError>>>,
    /// The unread rest of the current part.
    part: Bytes,
}

impl Read for PartReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.part.is_empty() {
            for hash in self.hashes.by_ref().take(CONCURRENT_PARTS - self.requests.len()) {
                let documents = self.documents.clone();
                let hash = hash.clone();
                self.requests.push_back(self.stores.runtime.spawn(async move { documents.get_bytes(&hash).await }));
            }
            let Some(request) = self.requests.pop_front() else { break };
            let part = self.stores.wait_for(async move { request.await.map_err(ExecutionError::internal)? });
            self.part = part.map_err(io::Error::other)?;
        }
        (&mut self.part).reader().read(buffer)
    }
}

/// Converts an error of the local disk, which another worker may not have, or of an archive.
pub(crate) fn describe_file_error(error: io::Error) -> UserCodeError {
    match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::Other | io::ErrorKind::AlreadyExists => {
            UserCodeError::Failed(format!("invalid bundle of Python files: {error}"))
        }
        _ => UserCodeError::DiskFailed(format!(
            "failed to write Python files to {}: {error}; free disk space, or set TMPDIR",
            default_temp_dir().display()
        )),
    }
}

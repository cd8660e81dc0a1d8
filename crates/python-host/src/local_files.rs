//! The local cache of the runner package and of unpacked bundles, in a scratch directory.
//!
//! A bundle stays as long as a subprocess that has used it, so the cache needs no eviction policy of its own.

use std::collections::HashMap;
use std::fs::{self, Permissions};
use std::io::{self, BufReader, Seek, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Weak};

use sheaf_data_storage::documents::DocumentStore;
use sheaf_data_storage::scratch::{ScratchDir, default_temp_dir};
use sheaf_errors::UserCodeError;
use sheaf_model_spec::user_code::{FileBundle, UserCodeScope};
use tempfile::TempDir;

use crate::store::BlockingStores;
use crate::{bundle, lock};

/// The name and the source of each file of the runner package.
const RUNNER_FILES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/runner_files.rs"));

/// A cache entry, which is locked while its bundle is downloaded.
type BundleEntry = Arc<Mutex<Weak<TempDir>>>;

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

    /// Returns the directory with the files of a bundle, and downloads them if necessary.
    pub(crate) fn fetch(
        &self,
        stores: &BlockingStores,
        scope: &UserCodeScope,
        bundle: &FileBundle,
    ) -> Result<Arc<TempDir>, UserCodeError> {
        let entry = {
            let mut bundles = lock(&self.bundles);
            // An entry without other references is not locked, so this does not wait for a download.
            bundles.retain(|_, entry| Arc::strong_count(entry) > 1 || lock(entry).strong_count() > 0);
            Arc::clone(bundles.entry((scope.namespace.clone(), bundle.clone())).or_default())
        };
        let mut cached = lock(&entry);
        if let Some(directory) = cached.upgrade() {
            return Ok(directory);
        }
        let directory = Arc::new(download(stores, &scope.store, bundle, self.scratch.path())?);
        *cached = Arc::downgrade(&directory);
        Ok(directory)
    }
}

fn download(stores: &BlockingStores, store: &str, files: &FileBundle, parent: &Path) -> Result<TempDir, UserCodeError> {
    let mut archive = tempfile::tempfile_in(parent).map_err(describe_file_error)?;
    for hash in &files.parts {
        let (documents, hash) = (DocumentStore::new(stores.registry.clone(), store), hash.clone());
        let part = stores.wait_for(async move { documents.get_bytes(&hash).await })?;
        archive.write_all(&part).map_err(describe_file_error)?;
    }
    archive.rewind().map_err(describe_file_error)?;
    let directory = tempfile::Builder::new().prefix("bundle-").rand_bytes(16).tempdir_in(parent).map_err(describe_file_error)?;
    bundle::unpack(BufReader::new(archive), directory.path()).map_err(describe_file_error)?;
    Ok(directory)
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

//! Scratch directories: temporary directories that are cleaned up even if their process is killed.
//!
//! Each directory holds an owner file that its process keeps locked. The operating system releases the lock however the
//! process ends. The next process that creates a directory with the same prefix removes those whose owner file is
//! unlocked. It never touches a directory without an owner file, or one that belongs to another user.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use sheaf_errors::DiagnosticCode;
use tracing::{debug, info, warn};

/// The name of the file that stays locked while the directory is in use.
const OWNER_FILE: &str = "owner";
/// The name of the owner file until it is locked, so that a directory that is still being created is not mistaken for a
/// stale one.
const UNLOCKED_OWNER_FILE: &str = "owner.new";

/// The standard directory for large temporary files (see file-hierarchy(7)).
const LARGE_TEMP_DIR: &str = "/var/tmp";

/// A temporary directory that is private to this process. It is removed when dropped or, after a crash, by the next
/// process that uses the same prefix.
#[derive(Debug)]
pub struct ScratchDir {
    path: PathBuf,
    /// The locked owner file. It is `None` if the file system has no locks; the directory of a killed process is then
    /// never removed.
    _owner: Option<File>,
    /// A lock on the directory itself, which makes systemd-tmpfiles skip it (see tmpfiles.d(5)).
    _directory_lock: Option<File>,
}

impl ScratchDir {
    /// Creates a directory in `parent`, or in the system's temporary directory, and removes stale ones with the same
    /// prefix.
    ///
    /// Each use needs its own prefix, and no prefix may be the beginning of another.
    pub fn new(parent: Option<&Path>, prefix: &str) -> io::Result<Self> {
        let parent = parent.map_or_else(default_temp_dir, Path::to_owned);
        // Clean up first, which may free space on a full disk.
        remove_stale_dirs(&parent, prefix);
        let directory = tempfile::Builder::new().prefix(prefix).permissions(Permissions::from_mode(0o700)).tempdir_in(&parent)?;
        let owner = lock_owner_file(directory.path())?;
        let directory_lock = File::open(directory.path()).ok().filter(|directory| directory.try_lock().is_ok());
        Ok(Self { path: directory.keep(), _owner: owner, _directory_lock: directory_lock })
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        match remove_scratch_dir(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                debug!(%error, directory = %self.path.display(), "failed to remove a scratch directory; the next process will remove it");
            }
            _ => {}
        }
    }
}

/// Returns `TMPDIR` if it is set. Otherwise prefers a directory on disk to a tmpfs, because scratch files often hold
/// data that did not fit in memory.
pub fn default_temp_dir() -> PathBuf {
    match std::env::var_os("TMPDIR") {
        Some(_) => std::env::temp_dir(),
        None => prefer_disk(&std::env::temp_dir(), Path::new(LARGE_TEMP_DIR)).to_owned(),
    }
}

/// Returns `default`, unless it is on a tmpfs and `fallback` is a writable directory that is not.
fn prefer_disk<'p>(default: &'p Path, fallback: &'p Path) -> &'p Path {
    // `TMPFS_MAGIC` from statfs(2). It is a literal because its type differs between systems.
    let in_memory = |directory: &Path| rustix::fs::statfs(directory).is_ok_and(|stats| stats.f_type == 0x0102_1994);
    let use_fallback =
        in_memory(default) && !in_memory(fallback) && rustix::fs::access(fallback, rustix::fs::Access::WRITE_OK).is_ok();
    if use_fallback { fallback } else { default }
}

/// Creates and locks the owner file of a new directory. The file gets its final name only after it is locked.
fn lock_owner_file(directory: &Path) -> io::Result<Option<File>> {
    let unlocked_path = directory.join(UNLOCKED_OWNER_FILE);
    let owner = File::create_new(&unlocked_path)?;
    match owner.try_lock() {
        Ok(()) => {
            fs::rename(&unlocked_path, directory.join(OWNER_FILE))?;
            Ok(Some(owner))
        }
        Err(error) => {
            debug!(%error, directory = %directory.display(), "the file system does not support file locks");
            Ok(None)
        }
    }
}

/// Removes the scratch directories of killed processes. Failures are not fatal.
fn remove_stale_dirs(parent: &Path, prefix: &str) {
    // If the parent is unusable, creating the new directory reports the error.
    let Ok(entries) = fs::read_dir(parent) else { return };
    let has_prefix = |name: &OsStr| name.as_encoded_bytes().starts_with(prefix.as_bytes());
    for directory in entries.flatten().filter(|entry| has_prefix(&entry.file_name())).map(|entry| entry.path()) {
        // The lock is held until the directory is gone, so that only one of several processes removes it.
        let Some(_lock) = lock_if_stale(&directory) else { continue };
        match remove_scratch_dir(&directory) {
            Ok(()) => info!(directory = %directory.display(), "removed the stale scratch directory of a killed process"),
            // Another process finished removing it just before this one took the lock.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                warn!(code = %DiagnosticCode::CleanupFailed, %error, directory = %directory.display(), "failed to remove the stale scratch directory of a killed process")
            }
        }
    }
}

/// Locks and returns the owner file if the directory belongs to this user and its process has ended.
fn lock_if_stale(directory: &Path) -> Option<File> {
    let (metadata, owner) = (fs::symlink_metadata(directory).ok()?, directory.join(OWNER_FILE));
    if !metadata.is_dir() || metadata.uid() != rustix::process::geteuid().as_raw() {
        return None;
    }
    // Opening anything but a regular file, such as a FIFO, may block forever.
    fs::symlink_metadata(&owner).ok().filter(fs::Metadata::is_file)?;
    // Open for writing, which a network file system requires for an exclusive lock.
    let owner = File::options().read(true).write(true).open(owner).ok()?;
    match owner.try_lock() {
        Ok(()) => Some(owner),
        Err(TryLockError::WouldBlock) => None,
        Err(TryLockError::Error(error)) => {
            debug!(%error, directory = %directory.display(), "cannot determine whether the scratch directory is in use");
            None
        }
    }
}

/// Removes a directory, deleting the owner file last, so that an interrupted removal is finished by the next process.
fn remove_scratch_dir(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name() == OWNER_FILE {
            continue;
        }
        match entry.file_type()?.is_dir() {
            true => fs::remove_dir_all(entry.path())?,
            false => fs::remove_file(entry.path())?,
        }
    }
    fs::remove_dir_all(directory)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    const PREFIX: &str = "sheaf-test-";

    /// systemd-tmpfiles skips a directory that it cannot lock (see tmpfiles.d(5)).
    #[test]
    fn directory_itself_is_locked() {
        let parent = tempfile::tempdir().unwrap();
        let scratch = create_scratch(parent.path());
        assert!(File::open(scratch.path()).unwrap().try_lock().is_err());
    }

    /// Creates a scratch directory with some content.
    fn create_scratch(parent: &Path) -> ScratchDir {
        let scratch = ScratchDir::new(Some(parent), PREFIX).unwrap();
        fs::create_dir(scratch.path().join("below")).unwrap();
        fs::write(scratch.path().join("below/file"), "rows").unwrap();
        symlink("nowhere", scratch.path().join("link")).unwrap();
        scratch
    }

    /// Creates a directory as a killed process leaves it: the lock is released, but the directory still exists.
    fn create_stale(parent: &Path) -> PathBuf {
        let mut scratch = create_scratch(parent);
        // Redirect the drop to a path that does not exist, so that it only releases the locks.
        let path = std::mem::replace(&mut scratch.path, parent.join("none"));
        assert!(path.join(OWNER_FILE).exists());
        path
    }

    #[test]
    fn directory_is_private_and_removed_on_drop() {
        let parent = tempfile::tempdir().unwrap();
        let scratch = create_scratch(parent.path());
        let metadata = fs::metadata(scratch.path()).unwrap();
        assert_eq!(metadata.mode() & 0o777, 0o700);
        assert!(scratch.path().file_name().unwrap().to_str().unwrap().starts_with(PREFIX));
        drop(scratch);
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
    }

    #[test]
    fn stale_directories_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let (first, second) = (create_stale(parent.path()), parent.path().join("sheaf-test-empty"));
        fs::create_dir(&second).unwrap();
        fs::write(second.join(OWNER_FILE), "").unwrap();
        let _scratch = create_scratch(parent.path());
        assert!(!first.exists() && !second.exists());
    }

    #[test]
    fn directories_in_use_are_not_removed() {
        let parent = tempfile::tempdir().unwrap();
        let (first, second) = (create_scratch(parent.path()), create_scratch(parent.path()));
        for scratch in [&first, &second] {
            assert_eq!(fs::read_to_string(scratch.path().join("below/file")).unwrap(), "rows");
        }
    }

    #[test]
    fn unrelated_entries_are_not_removed() {
        let parent = tempfile::tempdir().unwrap();
        let other_parent = tempfile::tempdir().unwrap();
        let target = create_stale(other_parent.path());
        let entry_path = |name: &str| parent.path().join(name);
        symlink(&target, entry_path("sheaf-test-link")).unwrap();
        fs::write(entry_path("sheaf-test-file"), "").unwrap();
        // Directories that are still being created, or that Sheaf did not create.
        fs::create_dir(entry_path("sheaf-test-young")).unwrap();
        fs::write(entry_path("sheaf-test-young").join(UNLOCKED_OWNER_FILE), "").unwrap();
        fs::create_dir_all(entry_path("sheaf-test-odd").join(OWNER_FILE)).unwrap();
        // A different prefix.
        fs::create_dir(entry_path("sheaf-other-1")).unwrap();
        fs::write(entry_path("sheaf-other-1").join(OWNER_FILE), "").unwrap();
        drop(create_scratch(parent.path()));
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 5);
        assert!(target.join("below/file").exists());
    }

    #[test]
    fn concurrent_cleanups_are_safe() {
        let parent = tempfile::tempdir().unwrap();
        let stale: Vec<PathBuf> = (0..20).map(|_| create_stale(parent.path())).collect();
        let start = std::sync::Barrier::new(4);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    start.wait();
                    for _ in 0..10 {
                        let scratch = create_scratch(parent.path());
                        assert!(scratch.path().join("below/file").exists());
                    }
                });
            }
        });
        assert!(stale.iter().all(|directory| !directory.exists()));
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
    }

    #[test]
    fn missing_parent_is_an_error() {
        let parent = tempfile::tempdir().unwrap();
        assert!(ScratchDir::new(Some(&parent.path().join("none")), PREFIX).is_err());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn disk_is_preferred_to_tmpfs() {
        let (memory, disk) = (Path::new("/dev/shm"), Path::new(LARGE_TEMP_DIR));
        assert_eq!(prefer_disk(memory, disk), disk);
        assert_eq!(prefer_disk(disk, memory), disk);
        assert_eq!(prefer_disk(memory, &disk.join("sheaf-test-none")), memory);
    }
}

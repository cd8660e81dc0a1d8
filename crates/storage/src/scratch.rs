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

use tracing::{debug, info, warn};

/// The name of the file that stays locked while the directory is in use.
const OWNER: &str = "owner";
/// The name of the owner file until it is locked, so that a directory that is still being created is not mistaken for a
/// stale one.
const UNLOCKED: &str = "owner.new";

/// The standard directory for large temporary files (see file-hierarchy(7)).
const LARGER: &str = "/var/tmp";

/// A temporary directory that is private to this process. It is removed when dropped or, after a crash, by the next
/// process that uses the same prefix.
#[derive(Debug)]
pub struct Scratch {
    path: PathBuf,
    /// The locked owner file. It is `None` if the file system has no locks; the directory of a killed process is then
    /// never removed.
    _owner: Option<File>,
    /// A lock on the directory itself, which makes systemd-tmpfiles skip it (see tmpfiles.d(5)).
    _kept: Option<File>,
}

impl Scratch {
    /// Creates a directory in `parent`, or in the system's temporary directory, and removes stale ones with the same
    /// prefix.
    ///
    /// Each use needs its own prefix, and no prefix may be the beginning of another.
    pub fn new(parent: Option<&Path>, prefix: &str) -> io::Result<Self> {
        let parent = parent.map_or_else(temporary, Path::to_owned);
        // Clean up first, which may free space on a full disk.
        sweep(&parent, prefix);
        let folder = tempfile::Builder::new().prefix(prefix).permissions(Permissions::from_mode(0o700)).tempdir_in(&parent)?;
        let owner = own(folder.path())?;
        let kept = File::open(folder.path()).ok().filter(|folder| folder.try_lock().is_ok());
        Ok(Self { path: folder.keep(), _owner: owner, _kept: kept })
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        match remove(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                debug!(%error, folder = %self.path.display(), "failed to remove a scratch directory; the next process will remove it");
            }
            _ => {}
        }
    }
}

/// Returns `TMPDIR` if it is set. Otherwise prefers a directory on disk to a tmpfs, because scratch files often hold
/// data that did not fit in memory.
fn temporary() -> PathBuf {
    match std::env::var_os("TMPDIR") {
        Some(_) => std::env::temp_dir(),
        None => on_disk(&std::env::temp_dir(), Path::new(LARGER)).to_owned(),
    }
}

/// Returns `default`, unless it is on a tmpfs and `fallback` is a writable directory that is not.
fn on_disk<'p>(usual: &'p Path, other: &'p Path) -> &'p Path {
    // `TMPFS_MAGIC` from statfs(2). It is a literal because its type differs between systems.
    let in_memory = |folder: &Path| rustix::fs::statfs(folder).is_ok_and(|facts| facts.f_type == 0x0102_1994);
    let better = in_memory(usual) && !in_memory(other) && rustix::fs::access(other, rustix::fs::Access::WRITE_OK).is_ok();
    if better { other } else { usual }
}

/// Creates and locks the owner file of a new directory. The file gets its final name only after it is locked.
fn own(folder: &Path) -> io::Result<Option<File>> {
    let unlocked = folder.join(UNLOCKED);
    let owner = File::create_new(&unlocked)?;
    match owner.try_lock() {
        Ok(()) => {
            fs::rename(&unlocked, folder.join(OWNER))?;
            Ok(Some(owner))
        }
        Err(error) => {
            debug!(%error, folder = %folder.display(), "the file system does not support file locks");
            Ok(None)
        }
    }
}

/// Removes the scratch directories of killed processes. Failures are not fatal.
fn sweep(parent: &Path, prefix: &str) {
    // If the parent is unusable, creating the new directory reports the error.
    let Ok(entries) = fs::read_dir(parent) else { return };
    let alike = |name: &OsStr| name.as_encoded_bytes().starts_with(prefix.as_bytes());
    for folder in entries.flatten().filter(|entry| alike(&entry.file_name())).map(|entry| entry.path()) {
        // The lock is held until the directory is gone, so that only one of several processes removes it.
        let Some(_lock) = left(&folder) else { continue };
        match remove(&folder) {
            Ok(()) => info!(folder = %folder.display(), "removed the stale scratch directory of a killed process"),
            // Another process finished removing it just before this one took the lock.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => warn!(%error, folder = %folder.display(), "failed to remove the stale scratch directory of a killed process"),
        }
    }
}

/// Locks and returns the owner file if the directory belongs to this user and its process has ended.
fn left(folder: &Path) -> Option<File> {
    let (facts, owner) = (fs::symlink_metadata(folder).ok()?, folder.join(OWNER));
    if !facts.is_dir() || facts.uid() != rustix::process::geteuid().as_raw() {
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
            debug!(%error, folder = %folder.display(), "cannot determine whether the scratch directory is in use");
            None
        }
    }
}

/// Removes a directory, deleting the owner file last, so that an interrupted removal is finished by the next process.
fn remove(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_name() == OWNER {
            continue;
        }
        match entry.file_type()?.is_dir() {
            true => fs::remove_dir_all(entry.path())?,
            false => fs::remove_file(entry.path())?,
        }
    }
    fs::remove_dir_all(folder)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    const PREFIX: &str = "sheaf-test-";

    /// systemd-tmpfiles skips a directory that it cannot lock (see tmpfiles.d(5)).
    #[test]
    fn the_folder_itself_is_locked() {
        let parent = tempfile::tempdir().unwrap();
        let scratch = made(parent.path());
        assert!(File::open(scratch.path()).unwrap().try_lock().is_err());
    }

    /// Creates a scratch directory with some content.
    fn made(parent: &Path) -> Scratch {
        let scratch = Scratch::new(Some(parent), PREFIX).unwrap();
        fs::create_dir(scratch.path().join("below")).unwrap();
        fs::write(scratch.path().join("below/file"), "rows").unwrap();
        symlink("nowhere", scratch.path().join("link")).unwrap();
        scratch
    }

    /// Creates a directory as a killed process leaves it: the lock is released, but the directory still exists.
    fn killed(parent: &Path) -> PathBuf {
        let mut scratch = made(parent);
        // Redirect the drop to a path that does not exist, so that it only releases the locks.
        let path = std::mem::replace(&mut scratch.path, parent.join("none"));
        assert!(path.join(OWNER).exists());
        path
    }

    #[test]
    fn a_folder_is_private_and_goes_with_its_owner() {
        let parent = tempfile::tempdir().unwrap();
        let scratch = made(parent.path());
        let facts = fs::metadata(scratch.path()).unwrap();
        assert_eq!(facts.mode() & 0o777, 0o700);
        assert!(scratch.path().file_name().unwrap().to_str().unwrap().starts_with(PREFIX));
        drop(scratch);
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
    }

    #[test]
    fn what_a_killed_process_left_is_removed() {
        let parent = tempfile::tempdir().unwrap();
        let (first, second) = (killed(parent.path()), parent.path().join("sheaf-test-empty"));
        fs::create_dir(&second).unwrap();
        fs::write(second.join(OWNER), "").unwrap();
        let _scratch = made(parent.path());
        assert!(!first.exists() && !second.exists());
    }

    #[test]
    fn a_folder_in_use_stays() {
        let parent = tempfile::tempdir().unwrap();
        let (first, second) = (made(parent.path()), made(parent.path()));
        for scratch in [&first, &second] {
            assert_eq!(fs::read_to_string(scratch.path().join("below/file")).unwrap(), "rows");
        }
    }

    #[test]
    fn what_is_not_like_it_stays() {
        let parent = tempfile::tempdir().unwrap();
        let elsewhere = tempfile::tempdir().unwrap();
        let target = killed(elsewhere.path());
        let at = |name: &str| parent.path().join(name);
        symlink(&target, at("sheaf-test-link")).unwrap();
        fs::write(at("sheaf-test-file"), "").unwrap();
        // Directories that are still being created, or that Sheaf did not create.
        fs::create_dir(at("sheaf-test-young")).unwrap();
        fs::write(at("sheaf-test-young").join(UNLOCKED), "").unwrap();
        fs::create_dir_all(at("sheaf-test-odd").join(OWNER)).unwrap();
        // A different prefix.
        fs::create_dir(at("sheaf-other-1")).unwrap();
        fs::write(at("sheaf-other-1").join(OWNER), "").unwrap();
        drop(made(parent.path()));
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 5);
        assert!(target.join("below/file").exists());
    }

    #[test]
    fn several_may_sweep_at_once() {
        let parent = tempfile::tempdir().unwrap();
        let left: Vec<PathBuf> = (0..20).map(|_| killed(parent.path())).collect();
        let start = std::sync::Barrier::new(4);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| {
                    start.wait();
                    for _ in 0..10 {
                        let scratch = made(parent.path());
                        assert!(scratch.path().join("below/file").exists());
                    }
                });
            }
        });
        assert!(left.iter().all(|folder| !folder.exists()));
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_place_that_is_not_there_is_an_error() {
        let parent = tempfile::tempdir().unwrap();
        assert!(Scratch::new(Some(&parent.path().join("none")), PREFIX).is_err());
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn a_disk_goes_before_memory() {
        let (memory, disk) = (Path::new("/dev/shm"), Path::new(LARGER));
        assert_eq!(on_disk(memory, disk), disk);
        assert_eq!(on_disk(disk, memory), disk);
        assert_eq!(on_disk(memory, &disk.join("sheaf-test-none")), memory);
    }
}

//! Atomic replacement of a file that the user has named, as with `--to` or `--out`.
//!
//! The content is staged without an extension in a scratch directory beside the file. If the process is killed, the next
//! one that writes a file there removes it.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use sheaf_data_storage::scratch::ScratchDir;

const CONTENT_FILE: &str = "content";

/// A replacement that has not been committed. Dropping it leaves the destination unchanged.
pub struct PendingFile {
    /// The destination.
    pub path: PathBuf,
    staging: ScratchDir,
}

impl PendingFile {
    /// Begins to replace `path`, and returns the file to which the content is written.
    pub fn create(path: &Path) -> io::Result<(Self, File)> {
        check_replaceable(path)?;
        let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let staging = ScratchDir::new(Some(directory), ".sheaf-file-")?;
        let file = File::create_new(staging.path().join(CONTENT_FILE))?;
        Ok((Self { path: path.to_owned(), staging }, file))
    }

    /// Syncs the content and moves it to the destination.
    pub fn commit(&self, file: File) -> io::Result<()> {
        file.sync_all()?;
        std::fs::rename(self.staging.path().join(CONTENT_FILE), &self.path)
    }
}

/// Replaces a file with `bytes`.
pub fn write_atomically(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let (pending, mut file) = PendingFile::create(path)?;
    file.write_all(bytes)?;
    pending.commit(file)
}

/// Rejects a device, pipe or socket, which a rename would replace instead of writing to it.
pub fn check_replaceable(path: &Path) -> io::Result<()> {
    // `/dev/stdout` leads to a regular file if the output is redirected.
    match path.metadata().is_ok_and(|metadata| !metadata.is_file()) || path.parent() == Some(Path::new("/dev")) {
        true => Err(io::Error::other("it is not a regular file")),
        false => Ok(()),
    }
}

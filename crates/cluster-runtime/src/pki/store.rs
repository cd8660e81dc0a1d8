//! File I/O for keys and certificates, with restricted permissions and atomic replacement.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use super::PkiError;

/// Creates a directory with mode 0700. An existing directory is left unchanged.
pub(crate) fn create_private_dir(path: &Path) -> Result<(), PkiError> {
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(|e| write_error(path, &e))
}

/// Writes a new file with the given mode. Fails if the file exists.
pub fn write_new(path: &Path, mode: u32, text: &str) -> Result<(), PkiError> {
    let file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    let mut file = file.map_err(|e| match e.kind() {
        std::io::ErrorKind::AlreadyExists => PkiError::Exists { path: path.to_owned() },
        _ => write_error(path, &e),
    })?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(|e| write_error(path, &e))
}

/// Replaces a file atomically, so that readers see either the old or the new content.
pub fn write_atomically(path: &Path, mode: u32, text: &str) -> Result<(), PkiError> {
    let mut name = path.as_os_str().to_owned();
    name.push(".new");
    let temporary = Path::new(&name);
    match std::fs::remove_file(temporary) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(write_error(temporary, &error)),
        // The file did not exist, or was left behind by a killed process and is now removed.
        _ => {}
    }
    write_new(temporary, mode, text)?;
    std::fs::rename(temporary, path).map_err(|e| write_error(path, &e))
}

fn write_error(path: &Path, error: &std::io::Error) -> PkiError {
    PkiError::Write { path: path.to_owned(), reason: error.to_string() }
}

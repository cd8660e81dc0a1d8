//! A folder of this machine that appears at once: written beside its place, then moved there. A folder that we did not write
//! is never replaced.

use std::path::{Path, PathBuf};

use sheaf_dataflow::stores::Stores;

use super::{MARKER, Marker, Target, is_marker, not_replaced, refused};
use crate::fault::{Fault, Kind};

/// A folder being written.
#[derive(Debug)]
pub struct Folder {
    target: PathBuf,
    staging: PathBuf,
    writer: String,
    token: String,
}

pub(super) fn check(stores: &Stores, target: &Target) -> Result<(), Fault> {
    let folder = stores.folder(&target.to).map_err(refused)?;
    staging(stores, &folder, "check")?;
    check_replaceable(&folder, &target.writer)
}

pub(super) fn written(stores: &Stores, target: &Target) -> Result<Option<(String, u64)>, Fault> {
    let folder = stores.folder(&target.to).map_err(refused)?;
    let marker =
        read_marker(&folder.join(MARKER)).filter(|marker| marker.writer == target.writer && marker.token == target.token);
    Ok(marker.map(|marker| (folder.to_string_lossy().into_owned(), marker.rows)))
}

impl Folder {
    pub(super) fn open(stores: &Stores, target: &Target) -> Result<Self, Fault> {
        let folder = stores.folder(&target.to).map_err(refused)?;
        check_replaceable(&folder, &target.writer)?;
        let staging = staging(stores, &folder, &target.token)?;
        std::fs::create_dir_all(&staging).map_err(|e| Fault::new(Kind::Job, format!("create {}: {e}", staging.display())))?;
        Ok(Self { target: folder, staging, writer: target.writer.clone(), token: target.token.clone() })
    }

    /// Folder that the files are written to before they appear.
    pub fn staging(&self) -> &Path {
        &self.staging
    }

    /// Removes what a killed worker left half-written.
    fn sweep(&self, files: &[String]) -> Result<(), Fault> {
        let at = |e: std::io::Error| Fault::internal(format!("clean {}: {e}", self.staging.display()));
        for entry in std::fs::read_dir(&self.staging).map_err(at)? {
            let entry = entry.map_err(at)?;
            if !files.iter().any(|file| entry.file_name() == file.as_str()) {
                let folder = entry.file_type().map_err(at)?.is_dir();
                let removed = if folder { std::fs::remove_dir_all(entry.path()) } else { std::fs::remove_file(entry.path()) };
                removed.map_err(at)?;
            }
        }
        Ok(())
    }

    /// Makes the files appear. What was there before is gone only once they have.
    pub fn commit(self, rows: u64, files: Vec<String>) -> Result<PathBuf, Fault> {
        self.sweep(&files)?;
        let marker = Marker { writer: self.writer.clone(), token: self.token.clone(), rows, files };
        let text = serde_json::to_vec_pretty(&marker).map_err(Fault::internal)?;
        let at = |path: &Path, e: std::io::Error| Fault::internal(format!("write {}: {e}", path.display()));
        std::fs::write(self.staging.join(MARKER), text).map_err(|e| at(&self.staging, e))?;
        check_replaceable(&self.target, &self.writer)?;
        let old = self.staging.with_extension("old");
        if self.target.exists() {
            remove_if_there(&old)?;
            std::fs::rename(&self.target, &old).map_err(|e| at(&old, e))?;
            if let Err(error) = std::fs::rename(&self.staging, &self.target) {
                std::fs::rename(&old, &self.target).map_err(|e| at(&self.target, e))?;
                return Err(at(&self.target, error));
            }
        } else {
            std::fs::rename(&self.staging, &self.target).map_err(|e| at(&self.target, e))?;
        }
        // Moved aside just now, or by a run of this job that was killed between the two moves.
        remove_if_there(&old)?;
        Ok(self.target.clone())
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        // After a commit there is nothing here; after a failure this is rubbish that nobody refers to.
        if self.staging.exists()
            && let Err(error) = std::fs::remove_dir_all(&self.staging)
        {
            tracing::warn!(folder = %self.staging.display(), %error, "temporary results not removed");
        }
    }
}

/// Where the files are gathered: beside the folder, so that one move makes them appear.
fn staging(stores: &Stores, target: &Path, token: &str) -> Result<PathBuf, Fault> {
    let refused = || Fault::new(Kind::Job, format!("{} is not a folder that can be written", target.display()));
    let name = target.file_name().ok_or_else(refused)?;
    let staging = target.with_file_name(format!(".{}.{token}.tmp", name.to_string_lossy()));
    // A root itself cannot be replaced: its neighbours are outside.
    stores.folder(&staging.to_string_lossy()).map_err(|_| {
        let message = format!("{} is the allowed folder itself, which is not replaced; name a folder in it", target.display());
        Fault::new(Kind::Job, message)
    })
}

fn read_marker(file: &Path) -> Option<Marker> {
    std::fs::read(file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok())
}

fn remove_if_there(folder: &Path) -> Result<(), Fault> {
    match std::fs::remove_dir_all(folder) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(Fault::internal(format!("remove {}: {error}", folder.display())))
        }
        _ => Ok(()),
    }
}

fn check_replaceable(target: &Path, writer: &str) -> Result<(), Fault> {
    let refuse = |why: String| Err(not_replaced(&target.display().to_string(), &why));
    let names: Vec<_> = match std::fs::read_dir(target) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Err(e) => return refuse(e.to_string()),
        Ok(entries) => entries.filter_map(|entry| Some(entry.ok()?.file_name())).collect(),
    };
    let markers = names.iter().filter(|name| is_marker(&name.to_string_lossy()));
    let writers: Vec<_> = markers.filter_map(|name| Some(read_marker(&target.join(name))?.writer)).collect();
    match writers.iter().find(|other| *other != writer) {
        Some(other) => refuse(format!("it was written by `{other}`")),
        None if writers.is_empty() && !names.is_empty() => refuse("it holds files that no such job wrote".to_owned()),
        None => Ok(()),
    }
}

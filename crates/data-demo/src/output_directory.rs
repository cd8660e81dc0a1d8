//! The output directory of a table that `sheaf data generate` writes.
//!
//! The marker file `_sheaf_generated.json` lists the generated files, and is written before them. This ensures that
//! unrelated files are never modified, and that an interrupted run can be repeated.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use serde::{Deserialize, Serialize};
use sheaf_errors::record_format;

use super::GenerateOptions;

/// Name of the marker file. Table readers skip names that start with `_` or `.`.
const MARKER: &str = "_sheaf_generated.json";

/// Contents of the marker file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Marker {
    name: String,
    rows: u64,
    seed: u64,
    /// True once every file has been renamed to its final name.
    complete: bool,
    /// Files that this run, or an earlier interrupted one, may have written.
    files: BTreeSet<String>,
}

/// A directory that has been claimed for generated files.
#[derive(Debug)]
pub struct OutputDirectory {
    path: PathBuf,
    marker: Marker,
    /// File names, indexed by file number.
    names: Vec<String>,
}

impl OutputDirectory {
    /// Creates the directory, or takes over one from an earlier run and deletes that run's files.
    pub fn claim(options: &GenerateOptions, path: &Path, names: Vec<String>) -> anyhow::Result<Self> {
        let path = path.to_owned();
        fs::create_dir_all(&path).with_context(|| format!("create directory `{}`", path.display()))?;
        let previous_marker = read_marker(&path)?;
        let existing = list_file_names(&path)?;
        reject_unrelated_files(&path, &existing, previous_marker.as_ref())?;
        let mut marker = Marker {
            name: options.name.clone(),
            rows: options.rows,
            seed: options.seed,
            complete: false,
            files: names.iter().cloned().collect(),
        };
        let planned = marker.files.clone();
        // List the old files in the marker until they are deleted, so that an interruption leaves no unlisted files.
        marker.files.extend(existing.iter().filter_map(|name| Some(final_name(name)?.to_owned())));
        let mut directory = Self { path, marker, names };
        directory.write_marker()?;
        for name in existing.iter().filter(|name| *name != MARKER) {
            let file = directory.path.join(name);
            fs::remove_file(&file).with_context(|| format!("remove `{}` of an earlier run", file.display()))?;
        }
        directory.marker.files = planned;
        Ok(directory)
    }

    /// Returns the temporary path to which a file is written.
    pub fn temporary_path(&self, file: u32) -> PathBuf {
        self.path.join(temporary_name(self.name(file)))
    }

    /// Renames a completed file to its final name.
    pub fn publish(&self, file: u32) -> anyhow::Result<()> {
        let (from, to) = (self.temporary_path(file), self.path.join(self.name(file)));
        fs::rename(&from, &to).with_context(|| format!("rename `{}` to `{}`", from.display(), to.display()))
    }

    /// Marks the directory as complete.
    pub fn finish(mut self) -> anyhow::Result<()> {
        self.marker.complete = true;
        self.write_marker()
    }

    fn name(&self, file: u32) -> &str {
        &self.names[file as usize]
    }

    fn write_marker(&self) -> anyhow::Result<()> {
        let (temporary, path) = (self.path.join(temporary_name(MARKER)), self.path.join(MARKER));
        let text = record_format::encode_pretty(&self.marker)?;
        fs::write(&temporary, text).with_context(|| format!("write `{}`", temporary.display()))?;
        fs::rename(&temporary, &path).with_context(|| format!("write `{}`", path.display()))
    }
}

fn temporary_name(name: &str) -> String {
    format!(".{name}.tmp")
}

/// Returns the final name for a temporary or final file name, or `None` for the marker.
fn final_name(name: &str) -> Option<&str> {
    let name = name.strip_prefix('.').and_then(|n| n.strip_suffix(".tmp")).unwrap_or(name);
    (name != MARKER).then_some(name)
}

/// Reads the marker of an earlier run. Returns `None` if there is none.
fn read_marker(directory: &Path) -> anyhow::Result<Option<Marker>> {
    let path = directory.join(MARKER);
    let text = match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        other => other.with_context(|| format!("read `{}`", path.display()))?,
    };
    record_format::check_version(&path.to_string_lossy(), text.as_bytes())?;
    let marker = serde_json::from_str(&text).with_context(|| {
        format!("`{}` is not a valid marker file for generated data; remove the directory or choose another", path.display())
    })?;
    Ok(Some(marker))
}

fn list_file_names(directory: &Path) -> anyhow::Result<BTreeSet<String>> {
    let list = fs::read_dir(directory).with_context(|| format!("list directory `{}`", directory.display()))?;
    let names = list.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    names.collect::<std::io::Result<_>>().with_context(|| format!("list directory `{}`", directory.display()))
}

/// Fails if the directory contains a file that the earlier marker does not list.
fn reject_unrelated_files(directory: &Path, existing: &BTreeSet<String>, previous_marker: Option<&Marker>) -> anyhow::Result<()> {
    let is_generated = |name: &String| match final_name(name) {
        None => true,
        Some(file_name) => previous_marker.is_some_and(|marker| marker.files.contains(file_name)),
    };
    let Some(unrelated) = existing.iter().find(|name| !is_generated(name)) else { return Ok(()) };
    bail!(
        "directory `{}` contains `{unrelated}`, which was not written by `sheaf data generate`; choose an empty directory \
         with --out",
        directory.display()
    )
}

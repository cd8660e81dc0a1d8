//! Staged file names, which keep uncommitted and replaced files on a local disk out of other tools' glob patterns.
//!
//! A hidden directory is not enough, because `**` enters it in DuckDB and Polars.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use sheaf_data_storage::durable;

const SUFFIX: &str = ".staged";

/// Returns the path that a file has in a local staging directory. It matches neither `*.parquet*` nor `part-*`.
pub fn staged_name(name: &str) -> String {
    let (partition, file) = name.split_at(name.rfind('/').map_or(0, |slash| slash + 1));
    format!("{partition}_{}{SUFFIX}", file.replace('.', "-"))
}

/// Returns whether a file name is that of a file that a task has staged or is still writing.
pub(crate) fn is_task_file(name: &str) -> bool {
    name.trim_start_matches('_').starts_with("part-") && (name.ends_with(SUFFIX) || name.ends_with(".tmp"))
}

/// Returns the path of a staged file. It has its own name if its commit has begun, or if an older release staged it.
pub(crate) fn locate_staged(staging: &Path, name: &str) -> PathBuf {
    let staged = staging.join(staged_name(name));
    if staged.is_file() { staged } else { staging.join(name) }
}

/// Durably gives staged files their own names. It can be repeated, and the caller must check that none is missing.
pub(crate) fn reveal_files(staging: &Path, names: &[String]) -> io::Result<()> {
    let ignore_missing = |result: io::Result<()>| match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    };
    for name in names {
        ignore_missing(std::fs::rename(staging.join(staged_name(name)), staging.join(name)))?;
    }
    let partitions: BTreeSet<&Path> = names.iter().filter_map(|name| Path::new(name).parent()).collect();
    partitions.into_iter().try_for_each(|partition| ignore_missing(durable::sync_directory(&staging.join(partition))))
}

/// Gives staged names to the data files below a directory, which is much faster than deleting large files.
pub(crate) fn hide_files(directory: &Path) -> io::Result<()> {
    let names = list_visible_files(directory)?;
    names.iter().try_for_each(|name| std::fs::rename(directory.join(name), directory.join(staged_name(name))))
}

/// Returns the files below a directory that have the names of committed data files.
pub(crate) fn list_visible_files(directory: &Path) -> io::Result<Vec<String>> {
    let mut names = list_files(directory)?;
    names.retain(|name| name.rsplit('/').next().is_some_and(|file| file.starts_with("part-") && !is_task_file(file)));
    Ok(names)
}

/// Returns the relative paths of all files and links below a directory. A missing directory is empty.
pub(crate) fn list_files(root: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    let mut directories = vec![PathBuf::new()];
    while let Some(directory) = directories.pop() {
        let entries = match std::fs::read_dir(root.join(&directory)) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let path = directory.join(entry.file_name());
            match entry.file_type()?.is_dir() {
                true => directories.push(path),
                false => names.push(path.to_string_lossy().into_owned()),
            }
        }
    }
    Ok(names)
}

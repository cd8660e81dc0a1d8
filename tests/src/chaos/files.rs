//! File fault injection: bit flips, and copies that restore a directory to an earlier state.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use super::ChaosRng;

/// Lists the files below a directory in sorted order. A missing directory has none.
pub fn list_files(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path());
    let mut files: Vec<PathBuf> = entries.flat_map(|path| if path.is_dir() { list_files(&path) } else { vec![path] }).collect();
    files.sort();
    files
}

/// Replaces the directory `to` by a copy of `from`. The files get new inodes and modification times.
pub fn copy_directory(from: &Path, to: &Path) {
    if to.exists() {
        std::fs::remove_dir_all(to).unwrap();
    }
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.file_type().unwrap().is_dir() {
            copy_directory(&entry.path(), &to.join(entry.file_name()));
        } else {
            std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

/// Flips a random bit of a file as a failing disk would: the inode, the size and the modification time stay the same.
///
/// Only bytes that are not zero are chosen, because a database file consists mostly of unused space.
pub fn flip_random_bit(path: &Path, rng: &mut ChaosRng) {
    let (content, modified) = (std::fs::read(path).unwrap(), path.metadata().unwrap().modified().unwrap());
    let offsets: Vec<usize> = (0..content.len()).filter(|offset| content[*offset] != 0).collect();
    let offset = offsets[rng.next_below(offsets.len())];
    let file = File::options().write(true).open(path).unwrap();
    file.write_all_at(&[content[offset] ^ (1 << rng.next_below(8))], offset as u64).unwrap();
    file.set_modified(modified).unwrap();
}

//! File bundles: reproducible tar archives, split into content-addressed documents.
//!
//! The content of a large file has parts of its own, without its header. They therefore stay the same when the file is
//! renamed or other files change, and a store keeps them once.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::{self, Read, Write as _};
use std::path::{Component, Path, PathBuf};

use bytes::Bytes;
use sheaf_numeric::canonical_json::hash_bytes;

pub(crate) const MAX_PART_BYTES: usize = 32 << 20;
/// The size from which a file has parts of its own.
const LARGE_FILE_BYTES: u64 = 8 << 20;
const TAR_BLOCK_BYTES: u64 = 512;

/// The parts of a bundle in order, each after its hash. Only the current part is in memory, and reading it blocks.
///
/// The hashes are the `parts` of a `FileBundle`. An error ends the iteration.
pub struct BundleParts {
    segments: VecDeque<ArchiveSegment>,
}

/// A run of the archive's bytes that has not been read yet.
enum ArchiveSegment {
    /// A header or padding.
    Bytes(io::Cursor<Vec<u8>>),
    /// The content of a file, which is opened when it is reached.
    Content { path: PathBuf, file: Option<File>, remaining: u64 },
    /// The end of a part.
    Boundary,
}

/// Packs local files under the given relative names. Their contents are read as the parts are requested.
///
/// The result depends only on the names and the contents, not on their order, times, owners or permissions.
pub fn pack(files: &[(String, PathBuf)]) -> io::Result<BundleParts> {
    let mut sorted: Vec<&(String, PathBuf)> = files.iter().collect();
    sorted.sort();
    if let Some(pair) = sorted.windows(2).find(|pair| pair[0].0 == pair[1].0) {
        return Err(invalid_data(format!("two files have the name `{}`", pair[0].0)));
    }

    let zeros = |count: u64| ArchiveSegment::Bytes(io::Cursor::new(vec![0; count as usize]));
    let mut segments = VecDeque::new();
    for (name, path) in sorted {
        check_name(Path::new(name))?;
        let size = path.metadata().map_err(|error| name_file(path, &error))?.len();
        let boundary = || (size >= LARGE_FILE_BYTES).then_some(ArchiveSegment::Boundary);
        segments.push_back(ArchiveSegment::Bytes(io::Cursor::new(encode_header(name, size)?)));
        segments.extend(boundary());
        segments.push_back(ArchiveSegment::Content { path: path.clone(), file: None, remaining: size });
        segments.extend(boundary());
        segments.push_back(zeros(size.next_multiple_of(TAR_BLOCK_BYTES) - size));
    }
    segments.push_back(zeros(2 * TAR_BLOCK_BYTES));
    Ok(BundleParts { segments })
}

/// Returns the header of a file, after the extra entry that a long name needs.
fn encode_header(name: &str, size: u64) -> io::Result<Vec<u8>> {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Regular);
    header.set_size(size);
    header.set_mode(0o644);
    header.set_mtime(0);
    let mut builder = tar::Builder::new(Vec::new());
    builder.append_data(&mut header, name, io::empty())?;
    Ok(std::mem::take(builder.get_mut()))
}

impl BundleParts {
    /// Returns the next part, which is empty at the end of the archive.
    fn read_part(&mut self) -> io::Result<Vec<u8>> {
        let mut part = Vec::new();
        while let Some(segment) = self.segments.front_mut() {
            let room = (MAX_PART_BYTES - part.len()) as u64;
            let is_finished = match segment {
                ArchiveSegment::Boundary if !part.is_empty() => break,
                ArchiveSegment::Boundary => true,
                ArchiveSegment::Bytes(bytes) => (bytes.take(room).read_to_end(&mut part)? as u64) < room,
                ArchiveSegment::Content { path, file, remaining } => {
                    read_content(path, file, remaining, room, &mut part).map_err(|error| name_file(path, &error))?;
                    *remaining == 0
                }
            };
            if !is_finished {
                break;
            }
            self.segments.pop_front();
        }
        Ok(part)
    }
}

/// Appends up to `room` of the remaining bytes of a file to a part. Fails unless the file has the size in its header.
fn read_content(path: &Path, file: &mut Option<File>, remaining: &mut u64, room: u64, part: &mut Vec<u8>) -> io::Result<()> {
    let file = match file {
        Some(file) => file,
        None => file.insert(File::open(path)?),
    };
    let length = room.min(*remaining);
    part.reserve(length as usize);
    let is_short = (file.take(length).read_to_end(part)? as u64) < length;
    *remaining -= length;
    if is_short || (*remaining == 0 && file.read(&mut [0])? > 0) {
        return Err(io::Error::other("its size changed while it was read"));
    }
    Ok(())
}

impl Iterator for BundleParts {
    type Item = io::Result<(String, Bytes)>;

    fn next(&mut self) -> Option<Self::Item> {
        match self.read_part() {
            Ok(part) => (!part.is_empty()).then(|| Ok((hash_bytes(&part), part.into()))),
            Err(error) => {
                self.segments.clear();
                Some(Err(error))
            }
        }
    }
}

fn name_file(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Unpacks an archive into an empty directory. Only regular files below that directory are accepted.
pub(crate) fn unpack(archive: impl Read, directory: &Path) -> io::Result<()> {
    let mut archive = tar::Archive::new(archive);
    for entry in archive.entries()? {
        let mut entry = entry?;
        let name = entry.path()?.into_owned();
        check_name(&name)?;
        if !entry.header().entry_type().is_file() {
            return Err(invalid_data(format!("`{}` is not a regular file", name.display())));
        }
        let path = directory.join(&name);
        fs::create_dir_all(path.parent().unwrap_or(directory))?;
        let mut file = io::BufWriter::with_capacity(1 << 20, File::create_new(path)?);
        let copied_bytes = io::copy(&mut entry, &mut file)?;
        file.flush()?;
        if copied_bytes != entry.size() {
            return Err(invalid_data(format!("`{}` is truncated", name.display())));
        }
    }
    Ok(())
}

fn check_name(name: &Path) -> io::Result<()> {
    if name.as_os_str().is_empty() || !name.components().all(|component| matches!(component, Component::Normal(_))) {
        return Err(invalid_data(format!("`{}` is not a relative path inside the bundle", name.display())));
    }
    Ok(())
}

fn invalid_data(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

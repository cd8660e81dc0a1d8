//! File bundles: reproducible tar archives, split into content-addressed documents.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use bytes::Bytes;
use sheaf_model_spec::user_code::FileBundle;
use sheaf_numeric::canonical_json::hash_bytes;

const MAX_PART_BYTES: usize = 32 << 20;

/// Packs local files under the given relative names, and returns the bundle and its documents by hash.
///
/// The result depends only on the names and the contents, not on their order, times, owners or permissions.
pub fn pack(files: &[(String, PathBuf)]) -> io::Result<(FileBundle, Vec<(String, Bytes)>)> {
    let mut sorted: Vec<&(String, PathBuf)> = files.iter().collect();
    sorted.sort();
    if let Some(pair) = sorted.windows(2).find(|pair| pair[0].0 == pair[1].0) {
        return Err(invalid_data(format!("two files have the name `{}`", pair[0].0)));
    }
    let mut builder = tar::Builder::new(Vec::new());
    for (name, path) in sorted {
        check_name(Path::new(name))?;
        let content = fs::read(path).map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        header.set_mtime(0);
        builder.append_data(&mut header, name, content.as_slice())?;
    }
    let archive = Bytes::from(builder.into_inner()?);
    let parts: Vec<(String, Bytes)> =
        archive.chunks(MAX_PART_BYTES).map(|part| (hash_bytes(part), archive.slice_ref(part))).collect();
    Ok((FileBundle { parts: parts.iter().map(|(hash, _)| hash.clone()).collect() }, parts))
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
        if io::copy(&mut entry, &mut File::create_new(path)?)? != entry.size() {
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

//! Uploads and downloads: the files that remote clients exchange with a cluster through its store.
//!
//! ```text
//! uploads/DIGEST/files/...   the files of one table, which are never rewritten, because jobs pin them
//! uploads/DIGEST/last-used   an empty file, rewritten on every use so that garbage collection retains the upload
//! downloads/ID/files/...     a job's output, until the client has fetched it
//! ```
//!
//! An upload keeps the files' paths relative to the table. Those determine the order of the rows and the partition
//! columns, so the uploaded table trains the same model as the original.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use sheaf_data_formats::lake::iceberg::find_table_directory;
use sheaf_data_formats::table::discovery::find_table_files;
use sheaf_data_storage::gc_roots;
use sheaf_data_storage::json_store::{JsonStore, join};
use sheaf_data_storage::pin::{MAX_CONCURRENT_OPENS, PinnedFile};
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::{ExecutionError, ExecutionErrorKind, JobError};
use sheaf_numeric::canonical_json::hash_bytes;
use sheaf_table_spec::TableSpec;

/// The maximum size of one uploaded table or model, which the coordinator holds in memory.
pub const MAX_UPLOAD_BYTES: u64 = 256 << 20;
/// The maximum number of files in one uploaded table.
pub const MAX_UPLOAD_FILES: usize = 10_000;
/// The size of the pieces in which files are sent to and from clients.
pub const TRANSFER_PIECE_BYTES: usize = 2 << 20;
/// The maximum length of a file's relative path.
const MAX_PATH_BYTES: usize = 800;

/// The directory of uploads, relative to the store.
pub const UPLOADS_DIR: &str = "uploads";
/// The directory of downloads, relative to the store.
pub const DOWNLOADS_DIR: &str = "downloads";
/// The directory of the store with the results of Python functions that running ad-hoc queries have stored.
pub const QUERY_BATCHES_DIR: &str = "query-batches";
/// The file that records when a transfer was last used.
pub const LAST_USED_FILE: &str = "last-used";

/// The files of one table, by their paths relative to it.
#[derive(Debug)]
pub struct TableUpload(pub BTreeMap<String, Bytes>);

impl TableUpload {
    /// Returns the SHA-256 of the paths and contents of the files.
    pub fn compute_digest(&self) -> String {
        let manifest: Vec<String> = self.0.iter().map(|(path, bytes)| format!("{} {path}", hash_bytes(bytes))).collect();
        hash_bytes(manifest.join("\n").as_bytes())
    }

    /// Writes the files that the store does not have yet, and returns the location of their directory.
    pub async fn save(self, store: &JsonStore) -> Result<String, ExecutionError> {
        self.0.keys().try_for_each(|path| check_relative_path(path))?;
        let hashing = tokio::task::spawn_blocking(move || (self.compute_digest(), self.0));
        let (digest, files) = hashing.await.map_err(ExecutionError::internal)?;
        let directory = &mark_as_used(store, &digest).await?;
        let write =
            |(path, bytes): (String, Bytes)| async move { store.create_bytes(&join(directory, &path), bytes).await.map(drop) };
        futures::stream::iter(files).map(Ok).try_for_each_concurrent(MAX_CONCURRENT_OPENS, write).await?;
        Ok(store.location(directory))
    }
}

/// A table that has been read from the client's file system.
#[derive(Debug)]
pub struct LocalTable {
    /// The files.
    pub upload: TableUpload,
    /// The file name or glob pattern that selects the table in the uploaded directory, or `None` for all of it.
    pub selector: Option<String>,
    /// A warning about files that are not part of the table, and are therefore not uploaded.
    pub warning: Option<String>,
    /// The modification time of each file in nanoseconds, which its copy does not have.
    pub original_times: BTreeMap<String, i64>,
}

impl LocalTable {
    /// Reads exactly the files that a job would read. It fails before reading any if they exceed the upload limits.
    pub async fn read(stores: &StoreRegistry, table: &TableSpec) -> Result<Self, ExecutionError> {
        let job_path = format!("tables.{}", table.name);
        let mut found = find_table_files(stores, table, &job_path).await?;
        if found.format.has_versions() {
            // An Iceberg metadata file stands for its whole table.
            if let Some(length) = find_table_directory(&found.root).map(str::len) {
                found.pattern = Some(found.root[length + 1..].to_owned());
                found.root.truncate(length);
            }
            let names = stores.list_entries(&found.root).await?.into_iter().map(|entry| entry.name);
            let visible_names = names.filter(|name| !name.split('/').any(|segment| segment.starts_with('.')));
            found.files = visible_names.map(|name| (join(&found.root, &name), name)).collect();
        }
        let mut total_bytes = 0;
        let mut original_times = BTreeMap::new();
        for (location, path) in &found.files {
            let file = PinnedFile::pin(stores, location, path.clone()).await?;
            total_bytes += file.size;
            original_times.insert(file.path, file.modified_ns);
            if let Err(reason) = check_upload_size(total_bytes, found.files.len()) {
                let error = JobError::at(job_path, format!("cannot upload {}: {reason}", table.path));
                return Err(error.hint("copy the table to a location that the cluster can read, and use that path").into());
            }
        }
        let file_name = found.files.first().filter(|(location, _)| *location == found.root).map(|(_, name)| name.clone());
        let mut files = BTreeMap::new();
        for (location, path) in found.files {
            files.insert(path, stores.get(&location).await?);
        }
        Ok(Self { upload: TableUpload(files), selector: found.pattern.or(file_name), warning: found.warning, original_times })
    }
}

/// Returns the reason why an upload of this size is not accepted, if there is one.
pub fn check_upload_size(bytes: u64, files: usize) -> Result<(), String> {
    match (bytes > MAX_UPLOAD_BYTES, files > MAX_UPLOAD_FILES) {
        (true, _) => Err(format!("it is larger than the upload limit of {} MiB", MAX_UPLOAD_BYTES >> 20)),
        (_, true) => Err(format!("it has more files than the upload limit of {MAX_UPLOAD_FILES}")),
        _ => Ok(()),
    }
}

/// Returns the location of an earlier upload if all of its files are stored, and protects it from garbage collection.
pub async fn find_upload(store: &JsonStore, digest: &str, file_count: usize) -> Result<Option<String>, ExecutionError> {
    let directory = mark_as_used(store, digest).await?;
    Ok((store.list(&directory).await?.len() == file_count).then(|| store.location(&directory)))
}

/// Protects an upload by the protocol of [`gc_roots`], and returns the directory of its files. A file that exists when
/// this returns is not removed.
async fn mark_as_used(store: &JsonStore, digest: &str) -> Result<String, ExecutionError> {
    check_id(digest)?;
    store.write_bytes(&format!("{UPLOADS_DIR}/{digest}/{LAST_USED_FILE}"), Bytes::new()).await?;
    gc_roots::wait_for_collectors(store).await?;
    Ok(format!("{UPLOADS_DIR}/{digest}/files"))
}

/// Returns a new download ID. It has the form of a hash, so that garbage collection finds it in a job's request.
pub fn create_download_id() -> String {
    hash_bytes(&ulid::Ulid::generate().to_bytes())
}

/// Returns the output directory of a download.
pub fn locate_download(store: &str, id: &str) -> Result<String, ExecutionError> {
    check_id(id)?;
    Ok(join(store, &format!("{DOWNLOADS_DIR}/{id}/files")))
}

/// Returns whether a location is the output directory of a download in `store`.
pub fn is_download_location(store: &str, location: &str) -> bool {
    location.rsplit('/').nth(1).is_some_and(|id| locate_download(store, id).is_ok_and(|expected| expected == location))
}

/// Removes the files of a download.
pub async fn delete_download(store: &JsonStore, id: &str) -> Result<(), ExecutionError> {
    store.stores.delete_directory(&locate_download(&store.base, id)?).await?;
    store.remove_empty_directories(&format!("{DOWNLOADS_DIR}/{id}")).await
}

/// Checks that a path which another process has sent stays inside its directory.
pub fn check_relative_path(path: &str) -> Result<(), ExecutionError> {
    let is_invalid = |segment: &str| matches!(segment, "" | "." | "..") || segment.contains(char::is_control);
    if path.len() > MAX_PATH_BYTES || path.split('/').any(is_invalid) {
        let message = format!("`{path:.100}` must be a relative path of at most {MAX_PATH_BYTES} bytes, without `.` or `..`");
        return Err(ExecutionError::new(ExecutionErrorKind::Job, message));
    }
    Ok(())
}

/// Checks that the ID of a transfer is well-formed.
pub fn check_id(id: &str) -> Result<(), ExecutionError> {
    match id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        true => Ok(()),
        false => Err(ExecutionError::new(ExecutionErrorKind::Job, format!("`{id:.100}` must have 64 hexadecimal digits"))),
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use sheaf_data_storage::stores::StoreOptions;

    use super::*;

    fn create_upload(files: &[(&str, &'static str)]) -> TableUpload {
        TableUpload(files.iter().map(|(path, text)| ((*path).to_owned(), Bytes::from(*text))).collect())
    }

    #[test]
    fn the_digest_covers_paths_and_contents() {
        let digest = |path, text| create_upload(&[(path, text)]).compute_digest();
        assert_ne!(digest("a.csv", "1"), digest("b.csv", "1"));
        assert_ne!(digest("a.csv", "1"), digest("a.csv", "2"));
    }

    #[tokio::test]
    async fn an_incomplete_upload_is_not_found_and_is_completed_without_rewriting_its_files() {
        let directory = tempfile::tempdir().unwrap();
        let stores =
            StoreRegistry::new(StoreOptions { local_roots: vec![directory.path().into()], ..Default::default() }).unwrap();
        let store = JsonStore { stores, base: directory.path().to_str().unwrap().to_owned() };
        let upload = || create_upload(&[("day=1/a.csv", "x\n1\n"), ("day=2/a.csv", "x\n2\n")]);
        let (digest, location) = (upload().compute_digest(), upload().save(&store).await.unwrap());
        let modified = || std::fs::metadata(join(&location, "day=1/a.csv")).unwrap().modified().unwrap();
        let first_modified = modified();

        std::fs::remove_file(join(&location, "day=2/a.csv")).unwrap();
        assert_eq!(find_upload(&store, &digest, 2).await.unwrap(), None);
        assert_eq!(upload().save(&store).await.unwrap(), location);
        assert_eq!(find_upload(&store, &digest, 2).await.unwrap().as_ref(), Some(&location));
        assert_eq!(modified(), first_modified);

        for path in ["", "/a", "a//b", "../../../models/m/000001.json", "a\nb"] {
            assert_eq!(create_upload(&[(path, "")]).save(&store).await.unwrap_err().kind, ExecutionErrorKind::Job, "{path}");
        }
        assert_eq!(find_upload(&store, "../models", 0).await.unwrap_err().kind, ExecutionErrorKind::Job);
    }

    #[test]
    fn only_the_directory_of_a_download_is_a_download_location() {
        let location = locate_download("/store", &create_download_id()).unwrap();
        assert!(is_download_location("/store", &location));
        for other in [&location.replace(DOWNLOADS_DIR, UPLOADS_DIR), "/store/downloads/x/files", "/store/downloads"] {
            assert!(!is_download_location("/store", other), "{other}");
        }
    }
}

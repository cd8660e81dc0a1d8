//! Recursive listings of directories, without the markers that stand for directories in an object store.

use std::collections::HashMap;

use futures::TryStreamExt as _;
use object_store::ObjectMeta;

use super::{StoreRegistry, canonical_location, is_remote};
use crate::error::DataError;
use crate::sandbox;

/// The result of listing a directory.
#[derive(Debug, Clone, Default)]
pub struct TableFileListing {
    /// The local directories whose names begin with a dot, each with a final slash. Their files are not listed.
    pub hidden_directories: Vec<String>,
    /// The canonical locations of the files, in byte order.
    pub files: Vec<String>,
    /// Symlinks that point outside the allowed directories, each with whether it points to a directory.
    pub escaping_links: Vec<(String, bool)>,
    /// The metadata of the files by location. It is empty for a local directory.
    pub objects: HashMap<String, ObjectMeta>,
}

impl StoreRegistry {
    /// Returns the canonical locations of all objects under a directory, in byte order. A missing directory is empty.
    pub async fn list(&self, directory: &str) -> Result<Vec<String>, DataError> {
        Ok(self.list_objects(directory).await?.into_iter().map(|(location, _)| location).collect())
    }

    /// Returns the locations of [`StoreRegistry::list`] with their metadata.
    async fn list_objects(&self, directory: &str) -> Result<Vec<(String, ObjectMeta)>, DataError> {
        let (store, path) = self.resolve(directory)?;
        let metas: Vec<_> = store.list(Some(&path)).try_collect().await.map_err(|e| DataError::store("list", directory, e))?;
        let mut objects: Vec<_> = metas.into_iter().map(|meta| (canonical_location(directory, &meta.location), meta)).collect();
        objects.sort_by(|(a, a_meta), (b, b_meta)| (a, a_meta.size).cmp(&(b, b_meta.size)));
        // Hadoop writes an empty object as a directory marker. An empty object is certainly a marker if other objects
        // are listed below it, or if it is the listed directory itself.
        let is_directory = |index: usize| {
            let (name, meta) = &objects[index];
            let child_prefix = format!("{name}/");
            meta.size == 0
                && (objects[index + 1..]
                    .iter()
                    .take_while(|(other, _)| other.starts_with(name.as_str()))
                    .any(|(other, _)| other.starts_with(&child_prefix))
                    || name == directory.trim_end_matches('/'))
        };
        let directory_flags: Vec<bool> = (0..objects.len()).map(is_directory).collect();
        let mut files = Vec::new();
        for ((name, meta), is_directory) in objects.into_iter().zip(directory_flags) {
            // The key of a marker ends with a slash, which the listing strips, so a HEAD request for the listed name
            // finds nothing. Files such as `_SUCCESS` are also empty, but occur in every directory and are not worth a
            // request.
            let may_be_marker = !is_directory
                && meta.size == 0
                && is_remote(&name)
                && !name.rsplit('/').next().is_some_and(|n| n.starts_with('_'));
            let is_marker = is_directory || may_be_marker && self.size(&name).await?.is_none();
            files.extend((!is_marker).then_some((name, meta)));
        }
        Ok(files)
    }

    /// Lists the files of a table's directory. The caller decides whether symlinks that point outside the allowed
    /// directories matter.
    pub async fn list_table_files(&self, directory: &str) -> Result<TableFileListing, DataError> {
        self.resolve(directory)?;
        self.read_once(directory, self.list_current_files(directory)).await
    }

    async fn list_current_files(&self, directory: &str) -> Result<TableFileListing, DataError> {
        let Some(listing) = self.walk_local(directory).await? else {
            let objects = self.list_objects(directory).await?;
            let files = objects.iter().map(|(location, _)| location.clone()).collect();
            return Ok(TableFileListing { files, objects: objects.into_iter().collect(), ..TableFileListing::default() });
        };
        let mut files: Vec<_> = listing.files.iter().map(|file| canonical_location(directory, file)).collect();
        files.sort();
        let escaping_links =
            listing.escaping_links.iter().map(|(link, is_directory)| (canonical_location(directory, link), *is_directory));
        let hidden_directories =
            listing.hidden_directories.iter().map(|path| canonical_location(directory, path) + "/").collect();
        Ok(TableFileListing { hidden_directories, files, escaping_links: escaping_links.collect(), objects: HashMap::new() })
    }

    /// Lists a local directory recursively. Returns `None` for a remote location.
    pub(super) async fn walk_local(&self, directory: &str) -> Result<Option<sandbox::DirectoryListing>, DataError> {
        let (_, path) = self.resolve(directory)?;
        if is_remote(directory) {
            return Ok(None);
        }
        let roots = self.inner.roots.clone();
        let join_result = tokio::task::spawn_blocking(move || sandbox::walk_directory(&roots, &path)).await;
        let listing = join_result.map_err(|e| DataError::internal("listing", e))?;
        listing.map(Some).map_err(|e| DataError::store("list", directory, e))
    }
}

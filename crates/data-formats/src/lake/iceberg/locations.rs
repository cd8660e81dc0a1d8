//! Locations of an Iceberg table: finds its metadata file, and resolves the paths that the metadata records.
//!
//! Iceberg records absolute paths. If a table's directory was copied, moved or uploaded, the paths below its recorded
//! location are read below the new one. Every path is checked against the allowed locations.

use std::io::Read as _;

use sheaf_data_storage::error::DataError;
use sheaf_data_storage::json_store::join;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::JobError;

use super::metadata::TableMetadata;
use crate::lake::table_logs::is_iceberg_metadata;

const METADATA_SUFFIXES: [&str; 3] = [".metadata.json", ".gz.metadata.json", ".metadata.json.gz"];
const SNIFFED_BYTES: u64 = 1 << 20;
/// The number of commits by which a version hint may be behind. Some web servers have an answer for every path.
const MAX_HINT_LAG: u64 = 100;
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// The maximum size of a metadata file after decompression.
const MAX_METADATA_BYTES: u64 = 1 << 30;

/// Returns `TABLE` for a path of the form `TABLE/metadata/NAME.metadata.json`.
pub fn find_table_directory(metadata_file: &str) -> Option<&str> {
    let (directory, name) = metadata_file.rsplit_once('/')?;
    directory.strip_suffix("/metadata").filter(|_| has_metadata_suffix(name))
}

/// Returns whether a file is table metadata. Other JSON files may have the same suffix, so the content decides unless
/// the directory and the name are the usual ones.
pub(crate) async fn is_metadata_file(stores: &StoreRegistry, location: &str) -> Result<bool, DataError> {
    if !has_metadata_suffix(location) {
        return Ok(false);
    }
    if location.rsplit_once("/metadata/").is_some_and(|(_, name)| is_iceberg_metadata(name)) {
        return Ok(true);
    }
    let (head, _) = stores.get_range(location, 0..SNIFFED_BYTES).await?;
    Ok(memchr::memmem::find(&head, b"\"last-column-id\"").is_some())
}

fn has_metadata_suffix(path: &str) -> bool {
    METADATA_SUFFIXES.iter().any(|suffix| path.ends_with(suffix))
}

/// Resolves the paths in a table's metadata.
pub(super) struct TableLocations {
    stores: StoreRegistry,
    /// The canonical location of the table's directory.
    pub(super) root: String,
    /// The directory according to the metadata, with a final slash.
    recorded_root: String,
}

impl TableLocations {
    /// `directory` is the place at which the table was found, unless a catalog provided it.
    pub(super) fn new(stores: &StoreRegistry, metadata: &TableMetadata, directory: Option<&str>) -> Result<Self, DataError> {
        let recorded = normalize_path(&metadata.location).trim_end_matches('/');
        // Metadata that is kept apart from the table does not show where the data is.
        let metadata_path = metadata.properties.metadata_path.as_deref().map(|path| normalize_path(path).trim_end_matches('/'));
        let is_inside = metadata_path.and_then(|path| path.strip_suffix("/metadata")).is_none_or(|parent| parent == recorded);
        let root = stores.canonical(directory.filter(|_| is_inside).unwrap_or(recorded))?;
        Ok(Self { stores: stores.without_read_cache(), root, recorded_root: format!("{recorded}/") })
    }

    /// Returns the canonical location of a recorded path, or an error if it is not allowed.
    pub(super) fn resolve(&self, path: &str) -> Result<String, DataError> {
        let path = normalize_path(path);
        match path.strip_prefix(&self.recorded_root) {
            Some(relative) => self.stores.canonical(&join(&self.root, relative)),
            None => self.stores.canonical(path),
        }
    }
}

/// Removes the prefixes of a local path. In contrast to a URL, the rest is not percent-encoded.
fn normalize_path(path: &str) -> &str {
    path.strip_prefix("file://").or(path.strip_prefix("file:")).unwrap_or(path).trim_start_matches("./")
}

/// Reads a metadata file, or the current one of a table's directory.
pub(super) async fn read_metadata_file(
    stores: &StoreRegistry,
    path: &str,
    job_path: &str,
) -> Result<(TableMetadata, TableLocations), DataError> {
    let mut file = stores.canonical(path)?;
    if !has_metadata_suffix(&file) && !file.ends_with(".json") {
        file = follow_version_hint(stores, &file, job_path).await?;
    }
    let mut content = stores.get(&file).await?;
    if content.starts_with(&GZIP_MAGIC) {
        let mut text = Vec::new();
        let result = flate2::read::MultiGzDecoder::new(&content[..]).take(MAX_METADATA_BYTES).read_to_end(&mut text);
        result.map_err(|error| DataError::input(&file, format!("cannot decompress the Iceberg metadata: {error}")))?;
        content = text.into();
    }
    let metadata = TableMetadata::parse(&content).map_err(|reason| DataError::input(&file, reason))?;
    let locations = TableLocations::new(stores, &metadata, find_table_directory(&file))?;
    Ok((metadata, locations))
}

/// Returns the current metadata file of a directory. The hint is a version number or the name of a file.
async fn follow_version_hint(stores: &StoreRegistry, directory: &str, job_path: &str) -> Result<String, DataError> {
    let unknown_version = |reason: &str| {
        let error =
            JobError::at(job_path, format!("the current version of the Apache Iceberg table {directory} is unknown: {reason}"));
        DataError::from(error.hint("read it through its catalog, or use the path of a committed `metadata/NAME.metadata.json`"))
    };
    let content = match stores.get(&join(directory, "metadata/version-hint.text")).await {
        Err(DataError::NotFound { .. }) => return Err(unknown_version("it has no `metadata/version-hint.text`")),
        content => content?,
    };
    let hint = String::from_utf8_lossy(&content).trim().to_owned();
    if has_metadata_suffix(&hint) {
        return Ok(join(directory, &format!("metadata/{hint}")));
    }

    // A numbered file is committed by a rename, and the hint is updated afterwards, so it may be behind.
    let mut current = None;
    if let Ok(first) = hint.parse::<u64>() {
        for version in first..u64::MAX {
            let Some(file) = find_metadata_file(stores, directory, &format!("v{version}")).await? else { break };
            if version - first > MAX_HINT_LAG {
                return Err(unknown_version(&format!(
                    "`metadata/version-hint.text` is more than {MAX_HINT_LAG} versions behind"
                )));
            }
            current = Some(file);
        }
    }
    if current.is_none() {
        current = find_metadata_file(stores, directory, &hint).await?;
    }
    current.ok_or_else(|| unknown_version("the file that `metadata/version-hint.text` names does not exist"))
}

async fn find_metadata_file(stores: &StoreRegistry, directory: &str, stem: &str) -> Result<Option<String>, DataError> {
    for suffix in METADATA_SUFFIXES {
        let file = join(directory, &format!("metadata/{stem}{suffix}"));
        if stores.size(&file).await?.is_some() {
            return Ok(Some(file));
        }
    }
    Ok(None)
}

//! Lists the part of a Delta log that a version needs: a checkpoint, and the commits after it.
//!
//! A listing starts at the last checkpoint that this process has seen, or else at the one that `_last_checkpoint` names.
//! Either is only a guess. A listing that has no checkpoint is repeated from the start of the log.

use std::future::ready;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::TryStreamExt as _;
use futures::future::join_all;
use serde::Deserialize;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::json_store::join;
use sheaf_data_storage::stores::metadata_cache::ContentKey;
use sheaf_data_storage::stores::{ObjectEntry, StoreRegistry};

/// The name of the file that points to the last checkpoint.
pub(super) const LAST_CHECKPOINT: &str = "_last_checkpoint";
/// The number of digits of the version with which the name of a log file starts.
const VERSION_DIGITS: usize = 20;
/// The number of versions before an old one in which its checkpoint is looked for.
const EARLIER_VERSIONS: u64 = 100;
/// The number of log files that are read at the same time.
pub(super) const CONCURRENT_READS: usize = 32;

/// The files of a log from some version on. It is cheap to clone.
#[derive(Clone)]
pub(super) struct LogListing {
    stores: StoreRegistry,
    directory: String,
    /// The files, sorted by name.
    files: Arc<[ObjectEntry]>,
    started_at: Instant,
}

#[derive(Deserialize)]
struct CheckpointHint {
    version: u64,
}

/// Returns the version to which a log file belongs.
pub(super) fn parse_version(name: &str) -> Option<u64> {
    name.get(..VERSION_DIGITS)?.parse().ok()
}

fn is_checkpoint(file: &ObjectEntry) -> bool {
    file.name.get(VERSION_DIGITS..).is_some_and(|rest| rest.starts_with(".checkpoint."))
}

fn locate_log(table_dir: &str) -> String {
    join(table_dir, "_delta_log")
}

fn start_key(directory: &str) -> ContentKey {
    ContentKey::for_description(&format!("Delta log start {directory}"))
}

fn recall_start(stores: &StoreRegistry, directory: &str) -> Option<u64> {
    stores.summary_cache().get(start_key(directory))?.downcast_ref().copied()
}

/// Returns the version that `_last_checkpoint` names. A file that cannot be read is reported by whoever reads the log.
async fn read_hint(stores: &StoreRegistry, directory: &str) -> Result<Option<u64>, DataError> {
    let location = join(directory, LAST_CHECKPOINT);
    let read = async {
        match stores.get(&location).await {
            Ok(content) => Ok(serde_json::from_slice::<CheckpointHint>(&content).ok().map(|hint| hint.version)),
            Err(error) if error.is_retryable() => Err(error),
            Err(_) => Ok(None),
        }
    };
    stores.read_once(&format!("version in {location}"), read).await
}

/// Returns whether a directory is a Delta table that this process has opened before, or that has a checkpoint. It sends
/// no request that grows with the table.
pub(crate) async fn is_known_table(stores: &StoreRegistry, table_dir: &str) -> Result<bool, DataError> {
    let directory = locate_log(table_dir);
    stores.resolve(&directory)?;
    // A directory that had no checkpoint is not asked again. If it becomes a table, its listing shows that.
    let plain_key = ContentKey::for_description(&format!("no Delta checkpoint {directory}"));
    let is_likely = recall_start(stores, &directory).is_some()
        || (stores.summary_cache().get(plain_key).is_none() && read_hint(stores, &directory).await?.is_some());
    if !is_likely {
        stores.summary_cache().insert(plain_key, Arc::new(()), 0);
    }
    Ok(is_likely && LogListing::read(stores, table_dir).await?.latest_version().is_some())
}

impl LogListing {
    /// Lists the log up to its end, unless the stores' read cache has the listing.
    pub(super) async fn read(stores: &StoreRegistry, table_dir: &str) -> Result<Self, DataError> {
        let directory = locate_log(table_dir);
        stores.resolve(&directory)?;
        let list = async {
            let started_at = Instant::now();
            let start = match recall_start(stores, &directory) {
                Some(start) => start,
                None => read_hint(stores, &directory).await?.unwrap_or(0),
            };
            let mut files = list_versions(stores, &directory, start, None).await?;
            if start > 0 && !files.iter().any(is_checkpoint) {
                files = list_versions(stores, &directory, 0, None).await?;
            }
            Ok::<_, DataError>((files, started_at))
        };
        let (files, started_at) = stores.read_once(&directory, list).await?;
        Ok(Self { stores: stores.clone(), directory, files, started_at })
    }

    /// Like [`Self::read`], with the files of a version that may be older than the last checkpoint.
    pub(super) async fn read_for(stores: &StoreRegistry, table_dir: &str, version: Option<u64>) -> Result<Self, DataError> {
        let listing = Self::read(stores, table_dir).await?;
        let Some(version) = version.filter(|version| listing.find_segment(*version).is_empty()) else { return Ok(listing) };
        let list = list_versions(stores, &listing.directory, version.saturating_sub(EARLIER_VERSIONS), Some(version));
        let files = stores.read_once(&format!("{} at {version}", listing.directory), list).await?;
        Ok(if files.is_empty() { listing } else { Self { files, ..listing } })
    }

    /// Returns the time since the listing began.
    pub(super) fn age(&self) -> Duration {
        self.started_at.elapsed()
    }

    pub(super) fn files(&self) -> &[ObjectEntry] {
        &self.files
    }

    pub(super) fn find(&self, name: &str) -> Option<&ObjectEntry> {
        self.files.binary_search_by(|file| file.name.as_str().cmp(name)).ok().map(|index| &self.files[index])
    }

    pub(super) fn latest_version(&self) -> Option<u64> {
        self.files.iter().rev().find_map(|file| parse_version(&file.name))
    }

    /// Returns the files from the last checkpoint of a version, or from version 0, up to that version. It is empty if the
    /// listing has neither.
    pub(super) fn find_segment(&self, version: u64) -> &[ObjectEntry] {
        let Some(last) = self.files.iter().rposition(|file| parse_version(&file.name).is_some_and(|other| other <= version))
        else {
            return &[];
        };
        let files = &self.files[..=last];
        let start = files.iter().rfind(|file| is_checkpoint(file)).and_then(|file| parse_version(&file.name)).unwrap_or(0);
        files.iter().position(|file| parse_version(&file.name) == Some(start)).map_or(&[], |first| &files[first..])
    }

    /// Makes the next listing start at a checkpoint.
    pub(super) fn remember_start(&self, version: u64) {
        self.stores.summary_cache().insert(start_key(&self.directory), Arc::new(version), 0);
    }

    /// Reads a listed file, unless this process has its content.
    pub(super) async fn read_file(&self, file: &ObjectEntry) -> Result<Bytes, DataError> {
        self.stores.get_listed(&self.directory, file).await
    }

    /// Reads the checkpoint and the last commits of a segment at the same time, which the kernel would read in turn. It meets any
    /// error again.
    pub(super) async fn prefetch(&self, segment: &[ObjectEntry]) {
        let is_needed = |file: &&ObjectEntry| is_checkpoint(file) || file.name.ends_with(".json");
        let checkpoint = segment.first().filter(|file| is_checkpoint(file));
        let later = segment
            .iter()
            .rev()
            .filter(|file| parse_version(&file.name) != checkpoint.and_then(|file| parse_version(&file.name)));
        let files = checkpoint.into_iter().chain(later.filter(is_needed)).take(CONCURRENT_READS);
        join_all(files.filter(|file| self.stores.keeps_listed(&self.directory, file)).map(|file| self.read_file(file))).await;
    }
}

/// Lists the files from version `start` on. If there is an `end`, the listing stops after that version.
async fn list_versions(
    stores: &StoreRegistry,
    directory: &str,
    start: u64,
    end: Option<u64>,
) -> Result<Arc<[ObjectEntry]>, DataError> {
    let start = if start == 0 { String::new() } else { format!("{start:020}") };
    let is_before_end = |file: &ObjectEntry| end.zip(parse_version(&file.name)).is_none_or(|(end, version)| version <= end);
    let entries = stores.stream_entries(directory, &start)?.try_take_while(|file| ready(Ok(is_before_end(file))));
    let mut files: Vec<ObjectEntry> = entries.try_collect().await?;
    // Hadoop marks a directory with an empty object.
    files.retain(|file| !file.name.is_empty());
    files.sort();
    Ok(files.into())
}

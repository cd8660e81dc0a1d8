//! A cache of Delta log replays. A job opens its table many times between its validation and its commit.
//!
//! Every lookup lists the log through the caller's stores, and the key covers the versions of the listed files. A new
//! commit, a replaced table or an expired log therefore never finds an outdated entry.

use std::sync::Arc;

use delta_kernel::{KernelResult, Snapshot, SnapshotRef};
use futures::TryStreamExt as _;
use object_store::ObjectMeta;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_data_storage::stores::metadata_cache::ContentKey;
use url::Url;

use super::engine::KernelEngine;
use super::log::{self, DeltaDataFile};

/// The approximate memory for one column, log file or data file, apart from its statistics.
const ITEM_BYTES: usize = 512;
/// The number of digits of the version with which the name of a log file starts.
const VERSION_DIGITS: usize = 20;

/// One listing of a table's log.
pub(super) struct LogListing {
    stores: StoreRegistry,
    /// The commits and checkpoints, with their versions, in ascending order.
    files: Vec<(u64, ObjectMeta)>,
}

impl LogListing {
    pub(super) async fn read(stores: &StoreRegistry, table_dir: &str) -> Result<Self, DataError> {
        let directory = format!("{}/_delta_log", table_dir.trim_end_matches('/'));
        let (store, path) = stores.resolve(&directory)?;
        let listing = store.list(Some(&path)).try_collect::<Vec<_>>().await;
        let listing = listing.map_err(|error| DataError::store("list", &directory, error))?;
        let add_version = |file: ObjectMeta| Some((file.location.filename()?.get(..VERSION_DIGITS)?.parse().ok()?, file));
        let mut files: Vec<(u64, ObjectMeta)> = listing.into_iter().filter_map(add_version).collect();
        files.sort_by(|a, b| (a.0, &a.1.location).cmp(&(b.0, &b.1.location)));
        Ok(Self { stores: stores.clone(), files })
    }

    pub(super) fn latest_version(&self) -> Option<u64> {
        self.files.last().map(|(version, _)| *version)
    }

    /// Returns a version of the table at `url`, by default the latest. This function blocks.
    pub(super) fn load(&self, url: &Url, version: Option<u64>, engine: &KernelEngine) -> KernelResult<SnapshotRef> {
        let expected = version.or(self.latest_version());
        let files = &self.files[..self.files.partition_point(|(other, _)| Some(*other) <= expected)];
        let key = ContentKey::for_description(&format!("Delta snapshot {url} {expected:?} {files:?}"));
        let cache = self.stores.summary_cache();
        if let Some(snapshot) = cache.get(key).and_then(|value| value.downcast::<Snapshot>().ok()) {
            return Ok(snapshot);
        }

        let mut builder = Snapshot::builder_for(url.as_str());
        if let Some(version) = version {
            builder = builder.at_version(version);
        }
        let snapshot = builder.build(engine)?;
        // The kernel lists the log again, and may find a later version.
        let is_listed = files.last().is_some_and(|(last, _)| *last == snapshot.version());
        if is_listed && files.iter().all(|(_, file)| file.e_tag.is_some()) {
            cache.insert(key, Arc::<Snapshot>::clone(&snapshot), ITEM_BYTES * (files.len() + snapshot.schema().fields().count()));
        }
        Ok(snapshot)
    }
}

/// Like [`log::active_files`], but replays the log once for each loaded snapshot. This function blocks.
pub(super) fn active_files(
    stores: &StoreRegistry,
    snapshot: &SnapshotRef,
    engine: &KernelEngine,
) -> KernelResult<Vec<DeltaDataFile>> {
    // The entry keeps the snapshot alive, so that no other one gets its address.
    let key = ContentKey::for_description(&format!("Delta files {:p}", Arc::as_ptr(snapshot)));
    let cache = stores.summary_cache();
    if let Some(entry) = cache.get(key).and_then(|value| value.downcast::<(SnapshotRef, Vec<DeltaDataFile>)>().ok()) {
        return Ok(entry.1.clone());
    }

    let files = log::active_files(snapshot, engine)?;
    let statistics_bytes: usize = files.iter().flat_map(|file| &file.statistics).map(String::len).sum();
    let bytes = statistics_bytes + ITEM_BYTES * (files.len() + snapshot.schema().fields().count());
    if bytes < cache.limit() {
        cache.insert(key, Arc::new((Arc::clone(snapshot), files.clone())), bytes);
    }
    Ok(files)
}

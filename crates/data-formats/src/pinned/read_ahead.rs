//! Read-ahead for the scans of one task over files in an object store.
//!
//! DataFusion reads the files of a partition one after another, with several requests for each. When it opens one, the next
//! ones are therefore fetched: a small file as a whole, and the end of a large Parquet file, which has its footer. The number
//! of files doubles with each one that is opened, so a query with a limit wastes little.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::FutureExt as _;
use object_store::path::Path;
use sheaf_data_storage::pin::{MAX_CONCURRENT_LOOKUPS, PinnedObject, PrefetchedParts};
use sheaf_data_storage::stores::metadata_cache::{ContentKey, EncodedFooter};
use tokio_util::task::AbortOnDropHandle;

use crate::parquet_file::FOOTER_PREFETCH_BYTES;

/// The number of files that are fetched when a partition opens its first one.
const INITIAL_WINDOW: usize = 8;

/// The files that one partition of a scan reads, in order.
#[derive(Debug)]
pub struct ScannedFiles {
    /// The pinned paths.
    pub paths: Vec<Path>,
    /// Whether the files are Parquet files.
    pub is_parquet: bool,
}

/// The read-ahead of one task. It does nothing until it is started.
#[derive(Debug, Default)]
pub struct ReadAhead(Mutex<ReadAheadState>);

/// Stops a read-ahead and frees its memory when it is dropped.
#[derive(Debug)]
pub struct ReadAheadGuard(Arc<ReadAhead>);

#[derive(Debug, Default)]
struct ReadAheadState {
    partitions: Vec<PartitionWindow>,
    /// The partition and the position of each file that has not been fetched.
    positions: HashMap<Path, (usize, usize)>,
    fetches: HashMap<Path, FileFetch>,
    /// The fetched files that have been opened, with the most recent one last.
    opened: VecDeque<Path>,
    free_bytes: u64,
}

#[derive(Debug)]
struct PartitionWindow {
    files: ScannedFiles,
    window: usize,
}

#[derive(Debug)]
struct FileFetch {
    parts: PrefetchedParts,
    bytes: u64,
    position: (usize, usize),
}

impl ReadAhead {
    /// Reads ahead in these partitions, and holds at most `bytes` bytes.
    pub fn start(self: &Arc<Self>, partitions: Vec<ScannedFiles>, bytes: u64) -> ReadAheadGuard {
        let mut positions = HashMap::new();
        for (partition, files) in partitions.iter().enumerate() {
            positions.extend(files.paths.iter().zip(0..).map(|(path, index)| (super::stored_path(path), (partition, index))));
        }
        let partitions = partitions.into_iter().map(|files| PartitionWindow { files, window: INITIAL_WINDOW }).collect();
        *self.lock() = ReadAheadState { partitions, positions, free_bytes: bytes, ..ReadAheadState::default() };
        ReadAheadGuard(Arc::clone(self))
    }

    /// Returns the fetched parts of a file that is about to be read, and fetches the files after it. `open` opens a pinned path.
    pub(super) fn advance(&self, path: &Path, open: impl Fn(&Path) -> Option<PinnedObject>) -> Option<PrefetchedParts> {
        let state = &mut *self.lock();
        if state.partitions.is_empty() {
            return None;
        }
        let path = super::stored_path(path);
        let (partition, index) = state.fetches.get(&path).map(|fetch| fetch.position).or(state.positions.get(&path).copied())?;
        if !state.opened.contains(&path) {
            // A partition may open its next file before it has finished one.
            if state.opened.len() > 2 * state.partitions.len() {
                let done = state.opened.pop_front().and_then(|path| state.fetches.remove(&path));
                state.free_bytes += done.map_or(0, |fetch| fetch.bytes);
            }
            state.opened.push_back(path.clone());
            let PartitionWindow { files, window } = &mut state.partitions[partition];
            let end = files.paths.len().min(index + *window);
            *window = MAX_CONCURRENT_LOOKUPS.min(2 * *window);
            (index..end).take_while(|index| state.fetch(partition, *index, &open)).count();
        }
        state.fetches.get(&path).map(|fetch| fetch.parts.clone())
    }

    fn lock(&self) -> MutexGuard<'_, ReadAheadState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for ReadAheadGuard {
    fn drop(&mut self) {
        *self.0.lock() = ReadAheadState::default();
    }
}

impl ReadAheadState {
    /// Starts to fetch a file, unless that has happened or is of no use. Returns `false` if there is no memory for it.
    fn fetch(&mut self, partition: usize, index: usize, open: &impl Fn(&Path) -> Option<PinnedObject>) -> bool {
        let files = &self.partitions[partition].files;
        let path = super::stored_path(&files.paths[index]);
        let Some(object) = self.positions.contains_key(&path).then(|| open(&path)).flatten() else { return true };
        let file = object.file();
        let bytes = match (file.is_small(), files.is_parquet && !file.has_checksums()) {
            (true, _) => file.size,
            (false, true) => FOOTER_PREFETCH_BYTES,
            (false, false) => 0,
        };
        let Some(free_bytes) = self.free_bytes.checked_sub(bytes) else { return false };
        self.free_bytes = free_bytes;
        self.positions.remove(&path);
        if bytes > 0 {
            let task = AbortOnDropHandle::new(tokio::spawn(fetch_end(object, bytes)));
            let parts = task.map(|result| result.ok().flatten()).boxed().shared();
            self.fetches.insert(path, FileFetch { parts, bytes, position: (partition, index) });
        }
        true
    }
}

/// Returns the last bytes of a file, or the footer that planning has left in this process. The reader meets any error again.
async fn fetch_end(object: PinnedObject, bytes: u64) -> Option<Arc<EncodedFooter>> {
    let file = object.file();
    let key = ContentKey::from_files(std::slice::from_ref(file));
    let cached = object.footer_cache().zip(key).and_then(|(cache, key)| cache.get(key));
    if let Some(footer) = cached.filter(|footer| !file.is_small() || footer.find(&(0..file.size)).is_some()) {
        return Some(footer);
    }
    let start = file.size - bytes;
    let content = object.read(start..file.size).await.ok()?;
    Some(Arc::new(EncodedFooter(vec![(start, content)])))
}

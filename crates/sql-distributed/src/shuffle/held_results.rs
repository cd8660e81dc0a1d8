//! Results in memory: the first extents of a result wait for the coordinator in memory instead of their shuffle file.
//!
//! A task still ends before its rows are read. It can therefore be retried, and a slow client holds no task slot.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use prost::bytes::Bytes;
use tokio_util::sync::CancellationToken;

use crate::shuffle::file::ShuffleFileId;
use crate::task_memory::QueryMemory;

/// Extents with their memory reservations, by file and partition.
type HeldBlocks = HashMap<(ShuffleFileId, usize), Vec<(Bytes, Box<dyn Send + Sync>)>>;

/// The extents that a worker holds in memory. Cheap to clone.
#[derive(Clone)]
pub(crate) struct HeldResults {
    memory: Arc<dyn QueryMemory>,
    blocks: Arc<Mutex<HeldBlocks>>,
}

impl HeldResults {
    pub(crate) fn new(memory: Arc<dyn QueryMemory>) -> Self {
        Self { memory, blocks: Arc::default() }
    }

    /// Keeps the next extent of a block. Returns false if there is no memory for it, or if its query has ended.
    pub(crate) fn try_hold(&self, file: &ShuffleFileId, partition: usize, extent: &[u8], query: &CancellationToken) -> bool {
        let Some(grant) = self.memory.try_reserve_result(extent.len() as u64) else { return false };
        let extent = Bytes::copy_from_slice(extent);
        // A query is canceled before its extents are removed, so checking under the lock leaves none behind.
        let mut blocks = self.lock();
        if query.is_cancelled() {
            return false;
        }
        blocks.entry((file.clone(), partition)).or_default().push((extent, grant));
        true
    }

    pub(crate) fn get(&self, file: &ShuffleFileId, partition: usize) -> Vec<Bytes> {
        self.lock().get(&(file.clone(), partition)).into_iter().flatten().map(|(extent, _)| extent.clone()).collect()
    }

    pub(crate) fn remove_query(&self, query: &str) {
        self.lock().retain(|(file, _), _| file.query != query);
    }

    pub(crate) fn clear(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, HeldBlocks> {
        self.blocks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

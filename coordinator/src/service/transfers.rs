//! Limits on file transfers with clients, which bound the memory and the time that they take on the coordinator.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use sheaf_cluster_requests::transfer::{TRANSFER_PIECE_BYTES, check_upload_size};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Status, Streaming};

use crate::jobs::keyed_slots::KeyedSlots;

/// The number of uploads that are held in memory at the same time. Further ones wait.
const MAX_CONCURRENT_UPLOADS: usize = 4;

/// The number of those uploads that one namespace may have, so that its slow clients leave a slot to the others.
const MAX_NAMESPACE_UPLOADS: usize = MAX_CONCURRENT_UPLOADS - 1;

/// The longest wait for one piece of an upload, so that a stalled client gives up its slot.
const PIECE_TIMEOUT: Duration = Duration::from_secs(120);

/// The slots for concurrent uploads. Clones share them.
#[derive(Clone)]
pub struct UploadSlots {
    all: Arc<Semaphore>,
    by_namespace: Arc<KeyedSlots<MAX_NAMESPACE_UPLOADS>>,
}

impl Default for UploadSlots {
    fn default() -> Self {
        Self { all: Arc::new(Semaphore::new(MAX_CONCURRENT_UPLOADS)), by_namespace: Arc::default() }
    }
}

impl UploadSlots {
    /// Waits for a free slot. The namespaces that have not been created count as one.
    pub(super) async fn acquire(&self, namespace: Option<&str>) -> Result<[OwnedSemaphorePermit; 2], Status> {
        let share = self.by_namespace.acquire(namespace.unwrap_or_default()).await;
        let slot = Arc::clone(&self.all).acquire_owned().await.map_err(|error| Status::internal(error.to_string()))?;
        Ok([share, slot])
    }
}

/// Receives the first message of an upload, which names its namespace.
pub(super) async fn receive_first<T>(messages: &mut Streaming<T>) -> Result<T, Status> {
    receive_next(messages).await?.ok_or_else(|| Status::invalid_argument("the upload has no messages"))
}

/// Receives the next message of an upload, or `None` at its end.
pub(super) async fn receive_next<T>(messages: &mut Streaming<T>) -> Result<Option<T>, Status> {
    let stalled = |_| Status::aborted(format!("the upload stalled for {} s; check the network", PIECE_TIMEOUT.as_secs()));
    tokio::time::timeout(PIECE_TIMEOUT, messages.message()).await.map_err(stalled).flatten()
}

/// Fails if the part of an upload that has been received exceeds the limits.
pub(super) fn check_received_size(bytes: usize, files: usize) -> Result<(), Status> {
    check_upload_size(bytes as u64, files)
        .map_err(|reason| Status::invalid_argument(format!("the upload was rejected: {reason}")))
}

/// Returns the byte range of the piece that starts at `offset`.
pub(super) fn piece_range(offset: u64) -> Range<u64> {
    offset..offset.saturating_add(TRANSFER_PIECE_BYTES as u64)
}

//! Thread pool for decoding and merging partials, with backpressure on the bytes that are queued for it.
//!
//! A partial is the partial result, such as a gradient or a histogram, that a worker computes for its shards in one
//! step. The worker service obtains a [`QueueTicket`] before it accepts a large partial, which bounds the coordinator's
//! memory use.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum total size of the partials that are being received or waiting to be merged. Further senders must wait.
const QUEUE_BYTES: u64 = 256 << 20;

/// Partials up to this size are merged by the stage's own thread and do not count against the queue.
pub(crate) const SMALL_PARTIAL_BYTES: usize = 64 << 10;

/// The merge threads and their queue, shared by all stages. It is cheap to clone.
#[derive(Clone)]
pub struct MergePool {
    threads: Arc<rayon::ThreadPool>,
    /// Holds one permit per byte of free queue capacity.
    queue: Arc<Semaphore>,
}

/// A reservation of queue capacity, which is released when the last clone is dropped.
#[derive(Debug, Clone)]
pub(crate) struct QueueTicket {
    _permit: Arc<OwnedSemaphorePermit>,
}

/// A buffer that holds a reservation of queue capacity for as long as it lives.
struct QueuedBytes {
    bytes: Bytes,
    _ticket: QueueTicket,
}

impl AsRef<[u8]> for QueuedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl QueueTicket {
    /// Returns the same bytes, which hold this reservation until they and all their slices are dropped.
    pub(crate) fn attach(&self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(QueuedBytes { bytes, _ticket: self.clone() })
    }
}

impl MergePool {
    /// Starts one thread per core.
    pub(crate) fn start() -> Result<Self, rayon::ThreadPoolBuildError> {
        let threads = rayon::ThreadPoolBuilder::new().thread_name(|index| format!("merge-{index}")).build()?;
        Ok(Self { threads: Arc::new(threads), queue: Arc::new(Semaphore::new(QUEUE_BYTES as usize)) })
    }

    /// Waits, in FIFO order, until the queue has capacity for `bytes`, and reserves it. A partial that is larger than
    /// the queue reserves the entire queue.
    pub(crate) async fn admit(&self, bytes: u64) -> Option<QueueTicket> {
        // The semaphore is never closed.
        let permit = Arc::clone(&self.queue).acquire_many_owned(bytes.min(QUEUE_BYTES) as u32).await.ok()?;
        Some(QueueTicket { _permit: Arc::new(permit) })
    }

    /// Runs `task` inside the pool, so that its parallel iterators use the pool's threads, and waits for its result.
    pub(crate) fn install<T: Send>(&self, task: impl FnOnce() -> T + Send) -> T {
        self.threads.install(task)
    }

    /// Runs `task` on the pool without waiting for it.
    pub(crate) fn spawn(&self, task: impl FnOnce() + Send + 'static) {
        self.threads.spawn(task);
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn senders_wait_until_queued_bytes_are_dropped() {
        let pool = MergePool::start().unwrap();
        let queued = pool.admit(u64::MAX).await.unwrap().attach(Bytes::from_static(b"partial"));
        let slice = queued.slice(1..3);
        drop(queued);
        assert!(pool.admit(1).now_or_never().is_none(), "a part of the partial is still in memory");
        assert_eq!(slice, &b"ar"[..]);
        drop(slice);
        assert!(pool.admit(QUEUE_BYTES).now_or_never().is_some());
    }
}

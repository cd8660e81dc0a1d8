//! Thread pool for decoding and merging partials, with backpressure on the bytes that are queued for it.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The most bytes of partials that are being received or wait to be merged. Further senders wait for their turn.
const QUEUE_BYTES: u64 = 256 << 20;

/// Partials up to this size are merged by the stage's own thread and do not count against the queue.
pub(crate) const SMALL_PARTIAL_BYTES: usize = 64 << 10;

/// One pool for all stages. It is cheap to clone.
#[derive(Clone)]
pub struct MergePool {
    threads: Arc<rayon::ThreadPool>,
    queue: Arc<Semaphore>,
}

/// A share of the queue, which is given back when the last clone is dropped.
#[derive(Debug, Clone)]
pub(crate) struct QueueTicket {
    _permit: Arc<OwnedSemaphorePermit>,
}

/// Bytes that keep their share of the queue.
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
    /// Returns the same bytes, which hold this share of the queue until they are dropped.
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

    /// Waits until the queue has room, in the order of the calls. A partial that is larger than the queue gets all of it.
    pub(crate) async fn admit(&self, bytes: u64) -> Option<QueueTicket> {
        // The semaphore is never closed.
        let permit = Arc::clone(&self.queue).acquire_many_owned(bytes.min(QUEUE_BYTES) as u32).await.ok()?;
        Some(QueueTicket { _permit: Arc::new(permit) })
    }

    /// Runs work on the pool, so that it can spread over the pool's threads, and waits for its result.
    pub(crate) fn install<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        self.threads.install(work)
    }

    pub(crate) fn spawn(&self, work: impl FnOnce() + Send + 'static) {
        self.threads.spawn(work);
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
        let part = queued.slice(1..3);
        drop(queued);
        assert!(pool.admit(1).now_or_never().is_none(), "a part of the partial is still in memory");
        assert_eq!(part, &b"ar"[..]);
        drop(part);
        assert!(pool.admit(QUEUE_BYTES).now_or_never().is_some());
    }
}

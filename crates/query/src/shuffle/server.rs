//! Shuffle server: serves this worker's shuffle files to other workers over Arrow Flight.
//!
//! A draining worker rejects new requests for replicated data, so that readers use the object store instead, and waits
//! for transfers in progress to finish.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use arrow_flight::flight_service_server::FlightService;
use arrow_flight::{Action, FlightData, Ticket};
use async_trait::async_trait;
use ballista_executor::flight_service::BallistaFlightService;
use futures::Stream;
use tokio::sync::watch;
use tonic::{Request, Status};

use crate::shuffle::fetch_proxy::{FlightResponseStream, ShuffleFetchHandler, ShuffleFetchRequest};
use crate::shuffle::replication::ShuffleReplicas;

/// Serves the shuffle files in this worker's work directory.
#[derive(Clone)]
pub(crate) struct ShuffleServer {
    service: BallistaFlightService,
    replicas: ShuffleReplicas,
    counter: ShuffleReaderCounter,
}

/// Counts the active readers of this worker's shuffle data. Cheap to clone.
#[derive(Clone, Default)]
pub(crate) struct ShuffleReaderCounter {
    draining: Arc<AtomicBool>,
    readers: Arc<watch::Sender<usize>>,
}

impl ShuffleReaderCounter {
    /// Starts rejecting readers that can use a replica, and waits until no reader is left.
    pub(crate) async fn drain(&self) {
        self.draining.store(true, Ordering::SeqCst);
        // `self` owns the sender, so the wait cannot fail.
        drop(self.readers.subscribe().wait_for(|readers| *readers == 0).await);
    }

    /// Accepts all readers again.
    pub(crate) fn resume(&self) {
        self.draining.store(false, Ordering::SeqCst);
    }

    fn register_reader(&self) -> ReaderGuard {
        self.readers.send_modify(|readers| *readers += 1);
        ReaderGuard(Arc::clone(&self.readers))
    }
}

/// Counts as one active reader until it is dropped.
struct ReaderGuard(Arc<watch::Sender<usize>>);

impl Drop for ReaderGuard {
    fn drop(&mut self) {
        self.0.send_modify(|readers| *readers -= 1);
    }
}

impl ShuffleServer {
    /// Creates a server for the files in `work_dir`. `replicas` knows which queries are replicated.
    pub(crate) fn new(work_dir: String, replicas: ShuffleReplicas, counter: ShuffleReaderCounter) -> Self {
        Self { service: BallistaFlightService::new(work_dir), replicas, counter }
    }

    /// Registers a reader, or rejects it if the worker is draining and the data is replicated.
    ///
    /// The reader is counted before the check, so that a concurrent drain always waits for an admitted reader.
    fn admit(&self, action: &[u8]) -> Result<ReaderGuard, Status> {
        let reader = self.counter.register_reader();
        let ShuffleFetchRequest { job, .. } = ShuffleFetchRequest::decode_action(action)?;
        match self.counter.draining.load(Ordering::SeqCst) && self.replicas.is_replicated(&job) {
            true => Err(Status::unavailable("this worker is draining; read the shuffle data from its replica")),
            false => Ok(reader),
        }
    }
}

#[async_trait]
impl ShuffleFetchHandler for ShuffleServer {
    async fn get(&self, ticket: Ticket) -> Result<FlightResponseStream<FlightData>, Status> {
        let reader = self.admit(&ticket.ticket)?;
        Ok(Box::pin(GuardedStream { rows: self.service.do_get(Request::new(ticket)).await?.into_inner(), _reader: reader }))
    }

    async fn action(&self, action: Action) -> Result<FlightResponseStream<arrow_flight::Result>, Status> {
        let reader = self.admit(&action.body)?;
        Ok(Box::pin(GuardedStream { rows: self.service.do_action(Request::new(action)).await?.into_inner(), _reader: reader }))
    }
}

/// A response stream that counts as an active reader until it is dropped.
struct GuardedStream<S> {
    rows: S,
    _reader: ReaderGuard,
}

impl<S: Stream + Unpin> Stream for GuardedStream<S> {
    type Item = S::Item;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<S::Item>> {
        Pin::new(&mut self.rows).poll_next(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn drain_waits_for_active_readers() {
        let counter = ShuffleReaderCounter::default();
        counter.drain().await;
        let readers = [counter.register_reader(), counter.register_reader()];
        let draining_counter = counter.clone();
        let mut drain_task = tokio::spawn(async move { draining_counter.drain().await });
        for reader in readers {
            tokio::task::yield_now().await;
            assert!(!drain_task.is_finished());
            drop(reader);
        }
        tokio::time::timeout(std::time::Duration::from_secs(10), &mut drain_task)
            .await
            .expect("no reader is left")
            .expect("no panic");
    }
}

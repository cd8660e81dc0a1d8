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

use super::depot::Depot;
use super::relay::{Answers, Fetch, Rows};

/// Serves the shuffle files in this worker's work directory.
#[derive(Clone)]
pub(super) struct Serving {
    service: BallistaFlightService,
    depot: Depot,
    counter: Counter,
}

/// Counts the active readers of this worker's shuffle data. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Counter {
    leaving: Arc<AtomicBool>,
    readers: Arc<watch::Sender<usize>>,
}

impl Counter {
    /// Starts rejecting readers that can use a replica, and waits until no reader is left.
    pub(super) async fn settle(&self) {
        self.leaving.store(true, Ordering::SeqCst);
        // `self` owns the sender, so the wait cannot fail.
        drop(self.readers.subscribe().wait_for(|readers| *readers == 0).await);
    }

    /// Accepts all readers again.
    pub(super) fn open(&self) {
        self.leaving.store(false, Ordering::SeqCst);
    }

    fn reader(&self) -> Reader {
        self.readers.send_modify(|readers| *readers += 1);
        Reader(Arc::clone(&self.readers))
    }
}

/// Counts as one active reader until it is dropped.
struct Reader(Arc<watch::Sender<usize>>);

impl Drop for Reader {
    fn drop(&mut self) {
        self.0.send_modify(|readers| *readers -= 1);
    }
}

impl Serving {
    /// Creates a server for the work directory `work`. `replicas` knows which queries are replicated.
    pub(super) fn new(work: String, depot: Depot, counter: Counter) -> Self {
        Self { service: BallistaFlightService::new(work), depot, counter }
    }

    /// Registers a reader, or rejects it if the worker is draining and the data is replicated.
    ///
    /// The reader is counted before the check, so that a concurrent drain always waits for an admitted reader.
    fn admit(&self, action: &[u8]) -> Result<Reader, Status> {
        let reader = self.counter.reader();
        let Fetch { job, .. } = Fetch::read(action)?;
        match self.counter.leaving.load(Ordering::SeqCst) && self.depot.has(&job) {
            true => Err(Status::unavailable("this worker is draining; read the shuffle data from its replica")),
            false => Ok(reader),
        }
    }
}

#[async_trait]
impl Answers for Serving {
    async fn get(&self, ticket: Ticket) -> Result<Rows<FlightData>, Status> {
        let reader = self.admit(&ticket.ticket)?;
        Ok(Box::pin(Counted { rows: self.service.do_get(Request::new(ticket)).await?.into_inner(), _reader: reader }))
    }

    async fn action(&self, action: Action) -> Result<Rows<arrow_flight::Result>, Status> {
        let reader = self.admit(&action.body)?;
        Ok(Box::pin(Counted { rows: self.service.do_action(Request::new(action)).await?.into_inner(), _reader: reader }))
    }
}

/// A response stream that counts as an active reader until it is dropped.
struct Counted<S> {
    rows: S,
    _reader: Reader,
}

impl<S: Stream + Unpin> Stream for Counted<S> {
    type Item = S::Item;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<S::Item>> {
        Pin::new(&mut self.rows).poll_next(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn who_reads_is_waited_for() {
        let counter = Counter::default();
        counter.settle().await;
        let readers = [counter.reader(), counter.reader()];
        let settling = counter.clone();
        let mut settled = tokio::spawn(async move { settling.settle().await });
        for reader in readers {
            tokio::task::yield_now().await;
            assert!(!settled.is_finished());
            drop(reader);
        }
        tokio::time::timeout(std::time::Duration::from_secs(10), &mut settled).await.expect("no reader is left").expect("no panic");
    }
}

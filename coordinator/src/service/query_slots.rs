//! Admission of ad-hoc queries: each created namespace has its own slots and its own queue, and all others share one.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

/// The number of a namespace's queries that may be without a slot, because they are queued or their client is not reading.
const MAX_WAITING_QUERIES: usize = 256;

/// The limit is part of the key, so that a new limit applies to new queries.
type NamespaceAndLimit = (String, usize);

/// The slots of the namespaces that have queries.
#[derive(Default)]
pub(super) struct QuerySlots(Mutex<BTreeMap<NamespaceAndLimit, Weak<NamespaceSlots>>>);

/// The slots of one namespace. Each of its tickets has one reference to them.
struct NamespaceSlots(Arc<Semaphore>);

/// A query's place in its namespace.
pub(super) struct QueryTicket {
    slots: Arc<NamespaceSlots>,
    permit: Mutex<Option<OwnedSemaphorePermit>>,
}

impl QuerySlots {
    /// Admits a query to the queue of a namespace that has `limit` slots.
    pub(super) fn admit(&self, namespace: &str, limit: usize) -> Result<QueryTicket, Status> {
        let mut namespaces = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        namespaces.retain(|_, slots| slots.strong_count() > 0);
        let entry = namespaces.entry((namespace.to_owned(), limit)).or_default();
        if entry.strong_count() >= limit + MAX_WAITING_QUERIES {
            return Err(Status::resource_exhausted(
                "too many queries of this namespace are waiting; cancel some, or try again later",
            ));
        }
        let slots = entry.upgrade().unwrap_or_else(|| Arc::new(NamespaceSlots(Arc::new(Semaphore::new(limit)))));
        *entry = Arc::downgrade(&slots);
        Ok(QueryTicket { slots, permit: Mutex::default() })
    }
}

impl QueryTicket {
    /// Waits for a slot, in the order of arrival.
    pub(super) async fn acquire(&self) {
        // The semaphore is never closed.
        let permit = Arc::clone(&self.slots.0).acquire_owned().await.ok();
        *self.permit.lock().unwrap_or_else(PoisonError::into_inner) = permit;
    }

    /// Gives up the slot.
    pub(super) fn release(&self) {
        *self.permit.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

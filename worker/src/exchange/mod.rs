//! Traffic between workers during training: reduce-scatter of partials, and the relay of large broadcasts.
//!
//! | file | content |
//! |---|---|
//! | `held_partials.rs` | the split partials that this worker keeps until their step ends |
//! | `loop_outbox.rs` | the messages that this worker pushes to the other members of a step loop |
//! | `loop_stream.rs` | the stream on which it receives those of another member |
//! | `partial_stream.rs` | the stream on which an owner fetches partials from another worker |
//! | `peers.rs` | the addresses of other workers, and the connections to them |
//! | `relay.rs` | fetches a broadcast in pieces from other workers |
//! | `service.rs` | the service that other workers call |

pub(crate) mod fetch;
mod held_partials;
mod loop_outbox;
mod loop_stream;
pub(crate) mod owner_cache;
mod partial_stream;
mod peers;
mod relay;
mod service;
pub(crate) mod value_batches;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use sheaf_cluster_runtime::connect::ClusterCredentials;
use sheaf_cluster_scheduler::id::StageId;

pub(crate) use self::held_partials::HeldPartials;
pub(crate) use self::loop_outbox::LoopOutbox;
pub(crate) use self::loop_stream::LoopStream;
use self::peers::PeerDirectory;
use self::relay::RelayCache;
use crate::control_client::CoordinatorClient;

/// The exchange state of one session. Worker numbers and step numbers are only valid within that session.
pub(crate) struct WorkerExchange {
    /// This worker's number.
    pub(crate) worker: u64,
    /// The data connection to the coordinator.
    pub(crate) client: CoordinatorClient,
    pub(crate) peers: PeerDirectory,
    relay: RelayCache,
    stages: Mutex<BTreeMap<StageId, Arc<HeldPartials>>>,
}

impl WorkerExchange {
    /// Returns the partials of a stage, which other workers can fetch until [`WorkerExchange::close_stage`].
    pub(crate) fn open_stage(&self, stage: &StageId) -> Arc<HeldPartials> {
        Arc::clone(lock(&self.stages).entry(stage.clone()).or_default())
    }

    pub(crate) fn close_stage(&self, stage: &StageId) {
        if let Some(held_partials) = lock(&self.stages).remove(stage) {
            // This also answers the requests that still wait for a partial.
            held_partials.advance_to(u64::MAX);
        }
    }
}

/// Connects the peer service, which lives as long as the process, to the current [`WorkerExchange`]. It is cheap to clone.
#[derive(Clone, Default)]
pub struct ExchangeEndpoint(Arc<Mutex<Weak<WorkerExchange>>>);

impl ExchangeEndpoint {
    /// Creates the state of a new session and serves it from now on.
    pub(crate) fn begin_session(
        &self,
        worker: u64,
        client: CoordinatorClient,
        credentials: ClusterCredentials,
    ) -> Arc<WorkerExchange> {
        let (peers, relay, stages) = (PeerDirectory::new(credentials), RelayCache::default(), Mutex::default());
        let exchange = Arc::new(WorkerExchange { worker, client, peers, relay, stages });
        *lock(&self.0) = Arc::downgrade(&exchange);
        exchange
    }
}

/// Locks a mutex whose value stays valid even if a thread panicked with it.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

//! The other workers of the cluster, as the coordinator lists them, and one lazily opened connection to each.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use sheaf_proto::MAX_MESSAGE_BYTES;
use sheaf_proto::v1::{self, peer_service_client::PeerServiceClient};
use sheaf_runtime::connect::{ClusterChannel, ClusterCredentials, ClusterPeers};
use tokio::sync::OnceCell;
use tonic::Status;

use super::lock;

/// The time for which a worker that failed as a relay is not used as one.
const RELAY_BACKOFF: Duration = Duration::from_secs(30);

/// The workers by their numbers, including this one.
pub(crate) struct PeerDirectory {
    connector: ClusterPeers,
    peers: Mutex<BTreeMap<u64, Arc<PeerConnection>>>,
}

struct PeerConnection {
    address: String,
    client: OnceCell<PeerServiceClient<ClusterChannel>>,
    failed_at: Mutex<Option<Instant>>,
}

impl PeerDirectory {
    pub(super) fn new(credentials: ClusterCredentials) -> Self {
        Self { connector: ClusterPeers::for_worker(credentials), peers: Mutex::default() }
    }

    /// Replaces the list. Connections to workers that remain are kept.
    pub(crate) fn replace(&self, new_peers: Vec<v1::Peer>) {
        let mut peers = lock(&self.peers);
        let mut previous_peers = std::mem::take(&mut *peers);
        for v1::Peer { worker, address } in new_peers {
            let create = || Arc::new(PeerConnection { address, client: OnceCell::new(), failed_at: Mutex::default() });
            peers.insert(worker, previous_peers.remove(&worker).unwrap_or_else(create));
        }
    }

    /// Returns the numbers of all workers in ascending order.
    pub(super) fn list(&self) -> Vec<u64> {
        lock(&self.peers).keys().copied().collect()
    }

    pub(crate) async fn connect(&self, worker: u64) -> Result<PeerServiceClient<ClusterChannel>, Status> {
        let peer = self.find(worker).ok_or_else(|| Status::unavailable("it has left the cluster"))?;
        let open = || async {
            let client = PeerServiceClient::new(self.connector.open_channel(&peer.address).await?);
            Ok::<_, Status>(client.max_decoding_message_size(MAX_MESSAGE_BYTES))
        };
        peer.client.get_or_try_init(open).await.cloned()
    }

    /// Returns whether a worker has not failed as a relay recently.
    pub(super) fn can_relay(&self, worker: u64) -> bool {
        self.find(worker).is_some_and(|peer| lock(&peer.failed_at).is_none_or(|failed_at| failed_at.elapsed() > RELAY_BACKOFF))
    }

    pub(super) fn record_relay_failure(&self, worker: u64) {
        if let Some(peer) = self.find(worker) {
            *lock(&peer.failed_at) = Some(Instant::now());
        }
    }

    fn find(&self, worker: u64) -> Option<Arc<PeerConnection>> {
        lock(&self.peers).get(&worker).cloned()
    }
}

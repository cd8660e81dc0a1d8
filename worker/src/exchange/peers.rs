//! The other workers of the cluster, as the coordinator lists them, and one lazily opened connection to each.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use sheaf_cluster_runtime::connect::direct::DirectConnection;
use sheaf_cluster_runtime::connect::{ClusterChannel, ClusterCredentials, ClusterPeers, TransportStream};
use sheaf_proto::MAX_MESSAGE_BYTES;
use sheaf_proto::v1::{self, peer_service_client::PeerServiceClient};
use tokio::sync::OnceCell;
use tonic::{Code, Status};

use super::lock;
use super::partial_stream::{FetchedPieces, PartialStream};

/// The time for which a worker is not used as a relay after it has failed as one. A relay passes pieces of a large
/// broadcast from the coordinator on to other workers.
const RELAY_BACKOFF: Duration = Duration::from_secs(30);
/// The time for which a request is repeated after the connection to a worker has broken. It exceeds the coordinator's default
/// heartbeat timeout, so that the coordinator decides whether a worker is lost.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two attempts of such a request.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(250);

pub(super) type LoopConnection = Box<DirectConnection<TransportStream>>;

/// The workers by their numbers, including this one.
pub(crate) struct PeerDirectory {
    connector: ClusterPeers,
    peers: Mutex<BTreeMap<u64, Arc<PeerConnection>>>,
    /// The bytes from other workers that have not been reported to the coordinator.
    received_bytes: AtomicU64,
}

#[derive(Default)]
struct PeerConnection {
    address: String,
    client: OnceCell<PeerServiceClient<ClusterChannel>>,
    partial_stream: Mutex<Option<PartialStream>>,
    /// The connections that earlier step loops have left.
    loop_connections: Mutex<Vec<LoopConnection>>,
    has_followed_loop: AtomicBool,
    failed_at: Mutex<Option<Instant>>,
}

impl PeerDirectory {
    pub(super) fn new(credentials: ClusterCredentials) -> Self {
        Self { connector: ClusterPeers::for_worker(credentials), peers: Mutex::default(), received_bytes: AtomicU64::new(0) }
    }

    /// Replaces the list. Connections to workers that remain are kept.
    pub(crate) fn replace(&self, new_peers: Vec<v1::Peer>) {
        let mut peers = lock(&self.peers);
        let mut previous_peers = std::mem::take(&mut *peers);
        for v1::Peer { worker, address } in new_peers {
            let create = || Arc::new(PeerConnection { address, ..PeerConnection::default() });
            peers.insert(worker, previous_peers.remove(&worker).unwrap_or_else(create));
        }
    }

    /// Returns the numbers of all workers in ascending order.
    pub(super) fn list(&self) -> Vec<u64> {
        lock(&self.peers).keys().copied().collect()
    }

    /// Returns a client for a worker, connecting on first use.
    pub(crate) async fn connect(&self, worker: u64) -> Result<PeerServiceClient<ClusterChannel>, Status> {
        let peer = self.find_member(worker)?;
        let open = || async {
            let client = PeerServiceClient::new(self.connector.open_channel(&peer.address).await?);
            Ok::<_, Status>(client.max_decoding_message_size(MAX_MESSAGE_BYTES))
        };
        peer.client.get_or_try_init(open).await.cloned()
    }

    /// Returns an idle connection to a worker, or a new one.
    pub(super) async fn take_loop_connection(&self, worker: u64) -> Result<LoopConnection, Status> {
        let peer = self.find_member(worker)?;
        if let Some(connection) = lock(&peer.loop_connections).pop() {
            return Ok(connection);
        }
        let connection = self.connector.open_direct(&peer.address).await?;
        peer.has_followed_loop.store(true, Ordering::Relaxed);
        Ok(Box::new(connection))
    }

    pub(super) fn keep_loop_connection(&self, worker: u64, connection: LoopConnection) {
        if let Some(peer) = self.find(worker) {
            lock(&peer.loop_connections).push(connection);
        }
    }

    /// Closes the idle connections to a worker. If one has died silently, the others have probably too, and each would
    /// take a timeout to find out.
    pub(super) fn close_loop_connections(&self, worker: u64) {
        if let Some(peer) = self.find(worker) {
            lock(&peer.loop_connections).clear();
        }
    }

    /// Fetches pieces of a worker's partials, and opens the stream for them if there is none.
    pub(crate) async fn fetch_partials(&self, worker: u64, request: v1::FetchPartialsRequest) -> Result<FetchedPieces, Status> {
        let peer = self.find_member(worker)?;
        let open_stream = lock(&peer.partial_stream).clone().filter(|stream| !stream.is_broken());
        let stream = match open_stream {
            Some(stream) => stream,
            None => {
                let stream = PartialStream::open(self.connect(worker).await?);
                lock(&peer.partial_stream).insert(stream).clone()
            }
        };
        let pieces = stream.fetch(request).await?;
        self.record_received(pieces.iter().flatten().map(|piece| piece.len()).sum());
        Ok(pieces)
    }

    pub(super) fn record_received(&self, bytes: usize) {
        self.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns the number of bytes that have arrived from other workers since the last call.
    pub(crate) fn take_received_bytes(&self) -> u64 {
        self.received_bytes.swap(0, Ordering::Relaxed)
    }

    /// Runs an idempotent request to a worker, and repeats it if the connection breaks while that worker is still in the cluster.
    ///
    /// The keep-alive timeout closes the connection to a worker that is merely overloaded or paused for a few seconds. Failing
    /// then would abort the step and move the merging to the coordinator. A worker that was never reached fails at once, because
    /// the cause is then likely to be its address or a firewall.
    pub(crate) async fn retry_while_member<T, F>(&self, worker: u64, request: impl Fn() -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let mut first_failure = None;
        loop {
            let status = match request().await {
                Ok(response) => return Ok(response),
                Err(status) => status,
            };
            // tonic reports a broken connection with one of these codes, depending on when it broke.
            let is_transport_error =
                matches!(status.code(), Code::Unavailable | Code::Cancelled | Code::Unknown | Code::Internal);
            let was_reached =
                self.find(worker).is_some_and(|peer| peer.client.initialized() || peer.has_followed_loop.load(Ordering::Relaxed));
            let is_first_failure = first_failure.is_none();
            let has_timed_out = first_failure.get_or_insert_with(Instant::now).elapsed() > RECONNECT_TIMEOUT;
            if !is_transport_error || !was_reached || has_timed_out {
                return Err(status);
            }
            if is_first_failure {
                tracing::info!(peer = worker, reason = status.message(), "the connection to another worker broke; reconnecting");
            }
            tokio::time::sleep(RECONNECT_INTERVAL).await;
        }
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

    fn find_member(&self, worker: u64) -> Result<Arc<PeerConnection>, Status> {
        self.find(worker).ok_or_else(|| Status::unavailable("the worker has left the cluster"))
    }

    fn find(&self, worker: u64) -> Option<Arc<PeerConnection>> {
        lock(&self.peers).get(&worker).cloned()
    }
}

//! The [direct connection](sheaf_cluster_runtime::connect::direct) on which a member of a step loop receives the messages of one
//! other member.
//!
//! All members know from the plan of a step who sends to whom. The loop therefore reads the connection itself when a
//! message is due, without a request, and without a task in between. A connection serves one loop after another.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prost::Message as _;
use sheaf_proto::v1::{FollowLoopRequest, FollowLoopResponse, LoopSignal};
use tonic::Status;

use super::lock;
use super::peers::{LoopConnection, PeerDirectory};
use crate::exchange::value_batches::ValueAssembler;

/// The time between two heartbeats of a sender.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// The time without any response after which a connection counts as broken.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(8);

/// A stream that is opened on first use, and resumed if its connection breaks.
pub(crate) struct LoopStream {
    sender: u64,
    request: FollowLoopRequest,
    /// The number of responses that have arrived.
    position: AtomicU64,
    connection: Mutex<Option<LoopConnection>>,
}

impl LoopStream {
    pub(crate) fn new(sender: u64, request: FollowLoopRequest) -> Self {
        Self { sender, request, position: AtomicU64::new(0), connection: Mutex::default() }
    }

    /// Waits for all parts of the next message, which must belong to this phase.
    pub(crate) async fn receive(&self, peers: &PeerDirectory, phase: u64) -> Result<FollowLoopResponse, Status> {
        let mut assembler = ValueAssembler::default();
        loop {
            let part = peers.retry_while_member(self.sender, || self.read_part(peers)).await?;
            if part.phase != phase {
                return Err(Status::data_loss(format!("expected a message of phase {phase}, but got one of {}", part.phase)));
            }
            peers.record_received(part.values.iter().map(|value| value.value.len()).sum());
            assembler.extend(part.values);
            if !part.has_more {
                return Ok(FollowLoopResponse { values: assembler.finish(), ..part });
            }
        }
    }

    /// Leaves the connection to a later loop.
    pub(crate) fn release(&self, peers: &PeerDirectory) {
        if let Some(connection) = lock(&self.connection).take() {
            peers.keep_loop_connection(self.sender, connection);
        }
    }

    async fn read_part(&self, peers: &PeerDirectory) -> Result<FollowLoopResponse, Status> {
        // The connection is put back only if it still works.
        let connection = lock(&self.connection).take();
        let mut connection = match connection {
            Some(connection) => connection,
            // Connecting is rare, and its large future would otherwise be copied for every message.
            None => Box::pin(self.open(peers)).await.inspect_err(|_| peers.close_loop_connections(self.sender))?,
        };
        let part = read_until(&mut connection, LoopSignal::Unspecified).await?;
        if part.error_code != 0 {
            return Err(Status::new(part.error_code.into(), part.error_message));
        }
        *lock(&self.connection) = Some(connection);
        self.position.fetch_add(1, Ordering::Relaxed);
        Ok(part)
    }

    async fn open(&self, peers: &PeerDirectory) -> Result<LoopConnection, Status> {
        let request = FollowLoopRequest { position: self.position.load(Ordering::Relaxed), ..self.request.clone() };
        let mut connection = peers.take_loop_connection(self.sender).await?;
        connection.send(request.encode_to_vec().into()).await.map_err(|error| Status::unavailable(error.to_string()))?;
        read_until(&mut connection, LoopSignal::Start).await?;
        Ok(connection)
    }
}

/// Returns the next response with a signal, and drops those before it.
async fn read_until(connection: &mut LoopConnection, signal: LoopSignal) -> Result<FollowLoopResponse, Status> {
    loop {
        let received = tokio::time::timeout(SILENCE_TIMEOUT, connection.receive()).await;
        let bytes = received.unwrap_or_else(|timeout| Err(timeout.into())).map_err(|e| Status::unavailable(e.to_string()))?;
        let response = FollowLoopResponse::decode(bytes).map_err(|error| Status::data_loss(error.to_string()))?;
        if response.signal() == signal {
            return Ok(response);
        }
    }
}

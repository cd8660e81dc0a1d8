//! The gRPC stream on which a member of a step loop receives the messages of one other member.
//!
//! All members know from the plan of a step who sends to whom. The loop therefore reads the stream itself when a message
//! is due, without a request, and without a task in between.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use sheaf_proto::v1::{FollowLoopRequest, FollowLoopResponse};
use tonic::{Status, Streaming};

use super::lock;
use super::peers::PeerDirectory;
use crate::exchange::value_batches::ValueAssembler;

/// A stream that is opened on first use, and resumed if its connection breaks.
pub(crate) struct LoopStream {
    sender: u64,
    request: FollowLoopRequest,
    /// The number of responses that have arrived.
    position: AtomicU64,
    responses: Mutex<Option<Box<Streaming<FollowLoopResponse>>>>,
}

impl LoopStream {
    pub(crate) fn new(sender: u64, request: FollowLoopRequest) -> Self {
        Self { sender, request, position: AtomicU64::new(0), responses: Mutex::default() }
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

    async fn read_part(&self, peers: &PeerDirectory) -> Result<FollowLoopResponse, Status> {
        // The stream is put back only if it still works.
        let responses = lock(&self.responses).take();
        let mut responses = match responses {
            Some(responses) => responses,
            // Connecting is rare, and its large future would otherwise be copied for every message.
            None => Box::new(Box::pin(self.open(peers)).await?),
        };
        let part = responses.message().await?.ok_or_else(|| Status::unavailable("the stream from the worker was closed"))?;
        *lock(&self.responses) = Some(responses);
        self.position.fetch_add(1, Ordering::Relaxed);
        Ok(part)
    }

    async fn open(&self, peers: &PeerDirectory) -> Result<Streaming<FollowLoopResponse>, Status> {
        let request = FollowLoopRequest { position: self.position.load(Ordering::Relaxed), ..self.request.clone() };
        Ok(peers.connect(self.sender).await?.follow_loop(request).await?.into_inner())
    }
}

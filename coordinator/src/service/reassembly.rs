//! Reassembly of partial results (partials) that are too large for one gRPC message.
//!
//! A worker sends such a partial as a sequence of `PushBlocks` requests with one piece each. The protobuf field `more`
//! holds the number of bytes that are still to come, and `spent` holds the worker's timings. The worker service passes
//! every request through [`PartialAssembler::add_piece`].

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use sheaf_proto::v1::{BlockValue, PushBlocksRequest, Spent};
use tonic::Status;

use crate::stages::merge_pool::QueueTicket;

/// The maximum size of a partial, in bytes.
const MAX_PARTIAL_BYTES: u64 = 4 << 30;

/// The incomplete partials, by worker. It is cheap to clone.
#[derive(Clone, Default)]
pub struct PartialAssembler(Arc<Mutex<HashMap<u64, Vec<IncompletePartial>>>>);

/// A partial of which some pieces are still missing.
struct IncompletePartial {
    /// The request without its values, which identifies the partial.
    identity: PushBlocksRequest,
    worker_times: Option<Spent>,
    value: BytesMut,
    /// The number of bytes still missing.
    remaining: u64,
    /// The capacity that the partial has reserved in the merge queue.
    ticket: Option<QueueTicket>,
    last_piece_at: Instant,
}

/// Returns the identity of the partial that a request carries a piece of: the request without its bytes and timings.
///
/// Returns `None` unless the request has exactly one value, since only such requests can carry a piece.
fn identify_partial(request: &PushBlocksRequest) -> Option<PushBlocksRequest> {
    let [block] = &request.blocks[..] else { return None };
    let blocks = vec![BlockValue { value: Default::default(), more: 0, ..block.clone() }];
    Some(PushBlocksRequest { blocks, spent: None, ..request.clone() })
}

impl PartialAssembler {
    /// Returns whether the request carries the next piece of an incomplete partial.
    pub(crate) fn is_continued_by(&self, request: &PushBlocksRequest) -> bool {
        let pending = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(partials) = pending.get(&request.worker).filter(|partials| !partials.is_empty()) else { return false };
        identify_partial(request).is_some_and(|identity| partials.iter().any(|pending| pending.identity == identity))
    }

    /// Releases the queue capacity of partials whose senders have stalled, usually because the step completed without
    /// them.
    pub(crate) fn release_stalled(&self, timeout: Duration) {
        let mut pending = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        pending
            .values_mut()
            .flatten()
            .filter(|pending| pending.last_piece_at.elapsed() >= timeout)
            .for_each(|pending| pending.ticket = None);
    }

    /// Adds a piece. Returns the request with complete values, or `None` if more pieces are expected.
    ///
    /// The values hold `ticket` until they are dropped.
    ///
    /// # Errors
    /// Fails if the partial exceeds the maximum size.
    pub(crate) fn add_piece(
        &self,
        mut request: PushBlocksRequest,
        ticket: Option<QueueTicket>,
    ) -> Result<Option<PushBlocksRequest>, Status> {
        let Some(identity) = identify_partial(&request) else { return Ok(Some(attach_ticket(request, ticket))) };
        let (length, remaining_bytes) = (request.blocks[0].value.len() as u64, request.blocks[0].more);
        let mut pending = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let partials = pending.entry(request.worker).or_default();
        // The sender has abandoned its partials of earlier steps.
        partials.retain(|pending| pending.identity.stage != identity.stage || pending.identity.step >= identity.step);
        let in_progress =
            partials.iter().position(|pending| pending.identity == identity).map(|index| partials.swap_remove(index));
        // If this piece does not continue where the last one ended, the sender has restarted from the beginning.
        let in_progress = in_progress.filter(|pending| pending.remaining == length.saturating_add(remaining_bytes));
        drop(pending);
        // The partial fits in a single message.
        if remaining_bytes == 0 && in_progress.is_none() {
            return Ok(Some(attach_ticket(request, ticket)));
        }
        let received_at = Instant::now();
        let mut partial = in_progress.unwrap_or_else(|| IncompletePartial {
            identity,
            worker_times: request.spent,
            value: BytesMut::new(),
            remaining: 0,
            ticket,
            last_piece_at: received_at,
        });
        let Some(piece) = request.blocks.first_mut() else { return Ok(None) };
        if remaining_bytes.saturating_add(partial.value.len() as u64 + length) > MAX_PARTIAL_BYTES {
            return Err(Status::resource_exhausted(format!("a partial result exceeds the limit of {MAX_PARTIAL_BYTES} bytes")));
        }
        if partial.value.is_empty() {
            partial.value.reserve(piece.value.len() + remaining_bytes as usize);
        }
        partial.value.extend_from_slice(&piece.value);
        (partial.remaining, partial.last_piece_at) = (remaining_bytes, received_at);
        if remaining_bytes > 0 {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).entry(request.worker).or_default().push(partial);
            return Ok(None);
        }
        piece.value = partial.value.freeze();
        request.spent = request.spent.or(partial.worker_times);
        Ok(Some(attach_ticket(request, partial.ticket)))
    }

    /// Discards the incomplete partials of a worker.
    pub(crate) fn discard_worker(&self, worker: u64) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&worker);
    }
}

fn attach_ticket(mut request: PushBlocksRequest, ticket: Option<QueueTicket>) -> PushBlocksRequest {
    if let Some(ticket) = ticket {
        request.blocks.iter_mut().for_each(|block| block.value = ticket.attach(std::mem::take(&mut block.value)));
    }
    request
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "tests")]
mod tests {
    use super::*;
    use bytes::Bytes;
    use sheaf_proto::v1::Block;

    fn request(worker: u64, index: u32, value: &'static [u8], more: u64) -> PushBlocksRequest {
        let (block, value) = (Some(Block { level: 0, index }), Bytes::from_static(value));
        let block = BlockValue { block, present: true, value, more, ..BlockValue::default() };
        PushBlocksRequest { worker, blocks: vec![block], ..PushBlocksRequest::default() }
    }

    #[test]
    fn pieces_of_several_partials_do_not_mix() {
        let assembler = PartialAssembler::default();
        let add_piece = |request| assembler.add_piece(request, None);
        let spent = Some(Spent { rows: 7, ..Spent::default() });
        assert_eq!(add_piece(PushBlocksRequest { spent, ..request(1, 0, b"ab", 3) }).unwrap(), None);
        assert_eq!(add_piece(request(1, 1, b"AB", 1)).unwrap(), None);
        assert_eq!(add_piece(request(2, 0, b"xy", 0)).unwrap(), Some(request(2, 0, b"xy", 0)));
        assert_eq!(add_piece(request(1, 0, b"cd", 1)).unwrap(), None);
        assert_eq!(add_piece(request(1, 1, b"C", 0)).unwrap(), Some(request(1, 1, b"ABC", 0)));
        let complete_request = add_piece(request(1, 0, b"e", 0)).unwrap();
        assert_eq!(complete_request, Some(PushBlocksRequest { spent, ..request(1, 0, b"abcde", 0) }));
        assert_eq!(add_piece(request(1, 4, b"ab", 2)).unwrap(), None);
        assert_eq!(add_piece(request(1, 4, b"ab", 2)).unwrap(), None, "sent again from the start");
        assert_eq!(add_piece(request(1, 4, b"cd", 0)).unwrap(), Some(request(1, 4, b"abcd", 0)));
        assert_eq!(add_piece(request(1, 2, b"a", 1)).unwrap(), None);
        assembler.discard_worker(1);
        assert_eq!(add_piece(request(1, 2, b"b", 0)).unwrap(), Some(request(1, 2, b"b", 0)));
        assert!(add_piece(request(1, 3, b"a", u64::MAX / 2)).is_err());
    }
}

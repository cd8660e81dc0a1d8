//! Peer-to-peer relay of large broadcasts: step inputs, broadcast variables and stage specifications.
//!
//! Every worker fetches a given piece from the same relay, a worker that is chosen by the value's key and the piece's
//! position. The relay reads the piece from the coordinator once and caches it. The coordinator therefore sends each
//! value about once, and each worker sends and receives about its size. When a relay fails, the piece comes from the
//! coordinator.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::{StreamExt as _, TryStreamExt as _};
use sheaf_cluster_runtime::broadcast::is_transient_key;
use sheaf_proto::v1;
use tokio::sync::OnceCell;
use tonic::{Code, Status};
use tracing::debug;

use super::{WorkerExchange, lock};
use crate::exchange::fetch;

/// The number of leading bytes of a value that come directly from the coordinator, together with its size.
const HEAD_BYTES: u64 = 16 << 10;
/// The same for a transient value. It is always too large for one such request, so only its size is of interest.
const TRANSIENT_HEAD_BYTES: u64 = 64;
/// The size of a relayed piece. A million weights then have 64 relays.
const PIECE_BYTES: u64 = 128 << 10;
/// The number of pieces that one worker fetches at once.
const CONCURRENT_PIECES: usize = 32;
/// The number of pieces that a relay caches. Workers fetch pieces in the same order, so few are needed.
const CACHED_PIECES: usize = 128;
/// The time after which a piece is fetched from the coordinator instead of its relay.
const RELAY_TIMEOUT: Duration = Duration::from_secs(3);

/// The pieces that this worker has relayed most recently, oldest first.
#[derive(Default)]
pub(super) struct RelayCache(Mutex<VecDeque<CachedPiece>>);

struct CachedPiece {
    key: String,
    offset: u64,
    bytes: Arc<OnceCell<Bytes>>,
}

impl RelayCache {
    fn find_or_insert(&self, key: &str, offset: u64) -> Arc<OnceCell<Bytes>> {
        let mut pieces = lock(&self.0);
        if let Some(piece) = pieces.iter().find(|piece| piece.offset == offset && piece.key == key) {
            return Arc::clone(&piece.bytes);
        }
        if pieces.len() == CACHED_PIECES {
            pieces.pop_front();
        }
        let bytes = Arc::default();
        pieces.push_back(CachedPiece { key: key.to_owned(), offset, bytes: Arc::clone(&bytes) });
        bytes
    }
}

impl WorkerExchange {
    /// Fetches a value that many workers need. Without relays it comes from the coordinator, in pieces of `piece_bytes`
    /// bytes.
    pub(crate) async fn fetch_broadcast(&self, key: &str, piece_bytes: usize) -> Result<Bytes, Status> {
        let relays = self.peers.list();
        if relays.len() < 2 {
            return fetch::document(&self.client, key, piece_bytes).await;
        }
        // Read the first bytes and the total size from the coordinator. `most` is the maximum number of bytes to
        // return.
        let most = if is_transient_key(key) { TRANSIENT_HEAD_BYTES } else { HEAD_BYTES };
        let (head, size) = fetch::document_piece(&self.client, key, v1::Piece { from: 0, most }).await?;
        // All workers derive the same first relay from the key. The pieces then go round-robin over the relays.
        let first_relay = xxhash_rust::xxh3::xxh3_64(key.as_bytes()) as u32 as usize;
        let offsets = (head.len() as u64..size).step_by(PIECE_BYTES as usize).enumerate();
        let fetches = offsets.map(|(index, offset)| self.fetch_piece(relays[(first_relay + index) % relays.len()], key, offset));
        let mut pieces = futures::stream::iter(fetches.collect::<Vec<_>>()).buffered(CONCURRENT_PIECES);
        let mut value = BytesMut::with_capacity(size as usize);
        value.extend_from_slice(&head);
        while let Some(piece) = pieces.try_next().await? {
            value.extend_from_slice(&piece);
        }
        fetch::verify(value.freeze(), key)
    }

    /// Returns a piece from the cache, after reading it from the coordinator if it is not there.
    pub(super) async fn relay_piece(&self, key: &str, offset: u64) -> Result<Bytes, Status> {
        let cached = self.relay.find_or_insert(key, offset);
        cached.get_or_try_init(|| self.read_piece(key, offset)).await.cloned()
    }

    /// Fetches a piece through the worker `relay`, or from the coordinator if that fails.
    async fn fetch_piece(&self, relay: u64, key: &str, offset: u64) -> Result<Bytes, Status> {
        if relay == self.worker {
            return self.relay_piece(key, offset).await;
        }
        if self.peers.can_relay(relay) {
            let relay_request = tokio::time::timeout(RELAY_TIMEOUT, async {
                let request = v1::RelayPieceRequest { key: key.to_owned(), offset };
                self.peers.connect(relay).await?.relay_piece(request).await
            });
            match relay_request.await.unwrap_or_else(|_| Err(Status::deadline_exceeded("the request timed out"))) {
                Ok(response) => {
                    self.peers.record_received(response.get_ref().piece.len());
                    return Ok(response.into_inner().piece);
                }
                // The value is gone because its step has ended, which is not the relay's fault.
                Err(status) if status.code() == Code::NotFound => return Err(status),
                Err(status) => {
                    debug!(relay, error = status.message(), "a relay failed; reading from the coordinator");
                    self.peers.record_relay_failure(relay);
                }
            }
        }
        self.read_piece(key, offset).await
    }

    /// Reads a piece directly from the coordinator.
    async fn read_piece(&self, key: &str, offset: u64) -> Result<Bytes, Status> {
        Ok(fetch::document_piece(&self.client, key, v1::Piece { from: offset, most: PIECE_BYTES }).await?.0)
    }
}

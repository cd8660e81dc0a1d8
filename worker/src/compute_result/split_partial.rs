//! A partial that is split into one piece per partition, for a reduce-scatter step.

use std::ops::Range;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The partial of a range of shards, with one encoded piece per partition.
#[derive(Debug)]
pub struct SplitPartial {
    pub(crate) shards: Range<u32>,
    /// The encoded piece of each partition, or `None` for an empty one. The list is empty if the shards contribute
    /// nothing to the step.
    pub(crate) pieces: Vec<Option<Bytes>>,
}

impl SplitPartial {
    /// Returns a hash of all pieces. The coordinator compares it when two workers have computed the same shards.
    /// An empty partial has no hash.
    pub(crate) fn compute_digest(&self) -> Option<u64> {
        let hash = self.pieces.iter().fold(0, |seed, piece| xxh3_64_with_seed(piece.as_deref().unwrap_or_default(), seed));
        self.pieces.iter().any(Option::is_some).then_some(hash)
    }
}

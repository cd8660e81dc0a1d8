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
    pub(crate) fn compute_digest(&self) -> u64 {
        self.pieces.iter().fold(0, |seed, piece| xxh3_64_with_seed(piece.as_deref().unwrap_or_default(), seed))
    }
}

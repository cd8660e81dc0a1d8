//! Training rows that stand for all: whom the draw takes is a function of seed, shard and row alone.

use serde::{Deserialize, Serialize};

use crate::philox::Stream;
use crate::shard::{EncodedShard, Segment};

/// Rows that a draw aims at: shares of a twentieth are then known to within 0.2 % of all rows, as a rule.
pub const SAMPLE: u64 = 1 << 14;

/// A draw among the rows of a dataset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Draw {
    /// The job's seed.
    pub seed: u64,
    /// Rows of the dataset.
    pub rows: u64,
    /// Edges by which the spread of a column's values is kept; 0: it is not.
    #[serde(default)]
    pub edges: u64,
}

impl Draw {
    /// Edges of each of so many columns: beyond a hundred columns fewer, always with the deciles among them.
    pub(crate) fn edges_of(&self, columns: usize) -> Option<u64> {
        (self.edges > 0).then(|| (self.edges * 10 / columns.max(100) as u64).max(1) * 10)
    }

    /// The drawn training rows of a shard, ascending.
    pub(crate) fn rows(&self, shard: &EncodedShard) -> Vec<usize> {
        self.some(shard, SAMPLE)
    }

    /// The same where no more than about `most` may be drawn.
    pub(crate) fn some(&self, shard: &EncodedShard, most: u64) -> Vec<usize> {
        let rows = shard.range(Segment::Train);
        if self.rows <= most {
            return rows.collect();
        }
        let threshold = ((u128::from(most) << 64) / u128::from(self.rows)) as u64;
        let stream = Stream::new(self.seed, "profile", 0, u64::from(shard.index));
        rows.filter(|row| stream.bits(*row as u128) < threshold).collect()
    }
}

//! Bernoulli sampling of training rows for profiles. The selection depends only on the seed, the shard index and the
//! row's position.

use serde::{Deserialize, Serialize};

use crate::philox::Stream;
use crate::shard::{EncodedShard, Segment};

/// The target sample size. A proportion of 5% then has a standard error of about 0.2 percentage points.
pub const SAMPLE: u64 = 1 << 14;

/// Selects a reproducible random sample of a dataset's training rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Draw {
    /// The job's seed.
    pub seed: u64,
    /// The number of rows in the dataset.
    pub rows: u64,
    /// The number of edges in each column's drift histogram, or 0 to store no histograms.
    #[serde(default)]
    pub edges: u64,
}

impl Draw {
    /// Returns the number of histogram edges per column. It shrinks beyond 100 columns, and is always a multiple of 10
    /// so that the deciles are edges.
    pub(crate) fn edges_of(&self, columns: usize) -> Option<u64> {
        (self.edges > 0).then(|| (self.edges * 10 / columns.max(100) as u64).max(1) * 10)
    }

    /// Returns the indices of the sampled training rows of a shard, in ascending order.
    pub(crate) fn rows(&self, shard: &EncodedShard) -> Vec<usize> {
        self.some(shard, SAMPLE)
    }

    /// Returns the sampled training rows of a shard for a total sample size of about `target_size`.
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

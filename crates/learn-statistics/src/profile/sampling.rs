//! Bernoulli sampling of training rows for profiles. The selection depends only on the seed, the shard index and the
//! row's position.

use serde::{Deserialize, Serialize};
use sheaf_learn_core::kernels::random::generate_bits;
use sheaf_learn_core::shard::{DataSplit, EncodedShard};
use sheaf_numeric::philox::RandomStream;

/// The target sample size. A proportion of 5% then has a standard error of about 0.2 percentage points.
pub const PROFILE_SAMPLE_ROWS: u64 = 1 << 14;

/// Selects a reproducible random sample of a dataset's training rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProfileSampler {
    /// The job's seed.
    pub seed: u64,
    /// The number of rows in the dataset.
    pub rows: u64,
    /// The number of edges in each column's drift histogram, or 0 to store no histograms.
    #[serde(default)]
    pub edges: u64,
}

impl ProfileSampler {
    /// Returns the number of histogram edges per column. It shrinks beyond 100 columns, and is always a multiple of 10
    /// so that the deciles are edges.
    pub fn edges_per_column(&self, columns: usize) -> Option<u64> {
        // With up to 100 columns, this is `edges` rounded down to a multiple of 10, but at least 10.
        (self.edges > 0).then(|| (self.edges * 10 / columns.max(100) as u64).max(1) * 10)
    }

    /// Returns the indices of the sampled training rows of a shard, in ascending order.
    pub(crate) fn sample_rows(&self, shard: &EncodedShard) -> Vec<usize> {
        self.sample_rows_with_size(shard, DataSplit::Train, PROFILE_SAMPLE_ROWS)
    }

    /// Returns the sampled rows of a shard's data split, for a total sample size of about `target_size`.
    pub fn sample_rows_with_size(&self, shard: &EncodedShard, split: DataSplit, target_size: u64) -> Vec<usize> {
        let rows = shard.range(split);
        if self.rows <= target_size {
            return rows.collect();
        }
        // A uniform 64-bit value is below this threshold with probability `target_size / rows`.
        let threshold = ((u128::from(target_size) << 64) / u128::from(self.rows)) as u64;
        let stream = RandomStream::new(self.seed, "profile", 0, u64::from(shard.index));
        let bits = generate_bits(stream, rows.end as u32);
        rows.filter(|row| bits[*row] < threshold).collect()
    }
}

//! The bins of sparse features, computed from a sample of their stored entries.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_learn_core::kernels::DesignMatrix;
use sheaf_learn_core::shard::{DataSplit, EncodedSchema, EncodedShard};

use crate::binning::bin_edges::{MIN_DATA_IN_BIN, find_bins};
use crate::binning::bin_sample::{self, ColumnSample, SAMPLE_ROWS, sample_rows};
use crate::binning::bins::{self, BinMappers, SparseColumns};
use crate::loss::dataset_statistics::TreeDatasetStatistics;
use crate::params::TreeSettings;

/// The target number of sampled entries. It also bounds the total number of bins.
const SAMPLE_ENTRIES: u64 = 1 << 22;

/// The stored entries of the sampled rows.
#[derive(Debug, Serialize, Deserialize)]
pub struct EntrySample {
    /// The number of sampled rows.
    rows: u64,
    /// Each 64-bit key has a feature index in its upper half, and the order-preserving key of an `f32` value in its
    /// lower half.
    entries: ColumnSample,
}

/// Returns the number of stored entries in the training rows.
pub(super) fn count_entries(stats: &TreeDatasetStatistics) -> u64 {
    let count = |(counts, nonzeros): (&Vec<u64>, &u64)| if counts.is_empty() { *nonzeros } else { counts.iter().sum() };
    stats.category_counts.iter().zip(&stats.max_nonzeros).map(count).sum()
}

/// Returns the threshold for [`sample_rows`] that keeps both the rows and the entries of the sample within their
/// limits.
pub(super) fn sample_threshold(stats: &TreeDatasetStatistics) -> Option<u64> {
    bin_sample::threshold(stats.rows.max(count_entries(stats).div_ceil(SAMPLE_ENTRIES / SAMPLE_ROWS)))
}

impl EntrySample {
    /// Samples the training rows of a shard.
    pub(super) fn from_shard(
        schema: &EncodedSchema,
        shard: &EncodedShard,
        seed: u64,
        threshold: Option<u64>,
    ) -> Result<Self, LearnError> {
        let matrix = DesignMatrix::new(schema, shard, shard.range(DataSplit::Train))?;
        let rows = sample_rows(seed, shard.index, matrix.rows, threshold);
        let mut entries = ColumnSample::default();
        for &row in &rows {
            matrix.for_each_value(row as usize, |feature, value| {
                if value != 0.0 {
                    entries.keys.push(((feature as u64) << 32) | u64::from(bins::key_of(value as f32)));
                }
            });
        }
        Ok(Self { rows: rows.len() as u64, entries })
    }

    /// Adds the sample of other shards.
    pub(super) fn merge(&mut self, other: Self) {
        self.rows += other.rows;
        self.entries.merge(other.entries);
    }

    /// Computes the same bins that dense columns with these values would get.
    pub(super) fn into_bins(self, settings: &TreeSettings, width: u32) -> BinMappers {
        let min_data_in_bin =
            if settings.regularization.min_samples_leaf as usize >= MIN_DATA_IN_BIN { MIN_DATA_IN_BIN } else { 1 };
        let (mut features, mut columns) = (Vec::new(), SparseColumns { width, ..SparseColumns::default() });
        // Process the entries of one feature at a time.
        for entries in self.entries.sorted().chunk_by(|a, b| a >> 32 == b >> 32) {
            let values = entries.iter().map(|key| f64::from(bins::value_of(*key as u32)));
            let values: Vec<f64> = values.filter(|value| !value.is_nan()).collect();
            let zeros = (self.rows as usize).saturating_sub(entries.len());
            let feature_bins = find_bins(&values, zeros, settings.max_bins, min_data_in_bin);
            let has_missing = values.len() < entries.len();
            // A single value bin can still be split from the missing values.
            if feature_bins.count() > 1 || has_missing {
                columns.feature_indices.push((entries[0] >> 32) as u32);
                columns.bin_count += feature_bins.count() as u64;
                features.push(feature_bins);
            }
        }
        BinMappers { features, sparse: Some(columns), ..BinMappers::default() }
    }
}

//! Bottom-k row sampling for isolation trees.
//!
//! Each training row gets a random key derived from (seed, tree, shard, row), and a tree is built from the rows with
//! the smallest keys. The k smallest keys of a union are among the k smallest of each part, so samples can be merged in
//! any order and grouping.

use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_learn_core::shard::{DataSplit, EncodedColumn, EncodedSchema, EncodedShard, FeatureKind};
use sheaf_numeric::philox::RandomStream;

use crate::binning::bins::round_up;

/// Marks a missing or unknown category.
pub const NO_CATEGORY: u32 = u32::MAX;
/// The canonical NaN bit pattern that represents a missing number.
const MISSING_BITS: u32 = 0x7fc0_0000;
/// The number of trees that share one 128-bit random block per row. Each tree uses 64 bits.
pub const TREES_PER_RANDOM_BLOCK: u32 = 2;

/// A row in the sample of one tree.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SampledRow {
    /// The random sampling key.
    #[serde(rename = "number")]
    pub sampling_key: u64,
    /// The index of the row's shard.
    pub shard: u32,
    /// The row's index within the shard.
    pub row: u32,
    /// One value per feature: the bits of a number rounded up to `f32`, or a category index. For sparse features, the
    /// feature index and the value bits of each stored entry, in ascending index order.
    pub values: Vec<u32>,
}

impl SampledRow {
    /// Returns the sort key. The row's position breaks ties between equal sampling keys.
    fn key(&self) -> (u64, u32, u32) {
        (self.sampling_key, self.shard, self.row)
    }

    /// Returns the bits of the value at `feature_index` in a sparse row.
    pub(super) fn sparse_value(&self, feature_index: u32) -> u32 {
        let (entries, _) = self.values.as_chunks::<2>();
        entries.binary_search_by_key(&feature_index, |entry| entry[0]).map_or(0.0_f32.to_bits(), |position| entries[position][1])
    }
}

/// The sampled rows for a batch of trees.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IsolationSample {
    /// The maximum number of rows per tree.
    pub size: u32,
    /// The number of training rows scanned.
    pub rows: u64,
    /// The rows of each tree, sorted by sampling key.
    pub trees: Vec<Vec<SampledRow>>,
}

impl IsolationSample {
    /// Creates an empty sample for `trees` trees of at most `size` rows each.
    pub fn new(size: u32, trees: u32) -> Self {
        Self { size, rows: 0, trees: vec![Vec::new(); trees as usize] }
    }

    /// Returns whether both samples have the same size limit and number of trees.
    pub fn has_same_shape(&self, other: &Self) -> bool {
        self.size == other.size && self.trees.len() == other.trees.len()
    }

    /// Merges `other` into this sample, keeping the rows with the smallest keys.
    pub fn merge(&mut self, other: Self) {
        self.rows += other.rows;
        for (rows, other) in self.trees.iter_mut().zip(other.trees) {
            rows.extend(other);
            keep_smallest(rows, self.size as usize);
        }
    }

    /// Samples the training rows of a shard for the trees numbered from `first_tree`, which must be a multiple of
    /// [`TREES_PER_RANDOM_BLOCK`].
    ///
    /// # Panics
    /// Panics if the shard does not match the schema.
    pub fn add_shard(&mut self, seed: u64, first_tree: u32, schema: &EncodedSchema, shard: &EncodedShard) {
        let rows = shard.range(DataSplit::Train);
        self.rows += rows.len() as u64;
        let size = self.size as usize;
        for (pair, samples) in self.trees.chunks_mut(TREES_PER_RANDOM_BLOCK as usize).enumerate() {
            let pair_index = u64::from(first_tree / TREES_PER_RANDOM_BLOCK) + pair as u64;
            let stream = RandomStream::new(seed, "isolation rows", pair_index, u64::from(shard.index));
            let candidates = find_candidates(stream, rows.clone(), samples, size);
            for (samples, candidates) in samples.iter_mut().zip(candidates) {
                samples.extend(candidates.into_iter().map(|(sampling_key, row)| {
                    let values = encode_row(schema, shard, row as usize);
                    SampledRow { sampling_key, shard: shard.index, row, values }
                }));
                keep_smallest(samples, size);
            }
        }
    }
}

/// Returns the (key, row) pairs that may belong in the samples of a pair of trees, given their current `samples`.
fn find_candidates(
    stream: RandomStream,
    rows: Range<usize>,
    samples: &[Vec<SampledRow>],
    size: usize,
) -> [Vec<(u64, u32)>; TREES_PER_RANDOM_BLOCK as usize] {
    // Once a sample is full, rows with a key above its largest key can be skipped.
    let max_key =
        |tree: usize| samples.get(tree).and_then(|samples| samples.get(size - 1)).map_or(u64::MAX, |last| last.sampling_key);
    let max_key = [max_key(0), max_key(1)];
    let mut candidates = [Vec::new(), Vec::new()];
    for row in rows {
        let block = stream.block(row as u128);
        for (tree, (tree_candidates, max_key)) in candidates.iter_mut().zip(max_key).enumerate().take(samples.len()) {
            // A block is four 32-bit words, two for each tree.
            let sampling_key = u64::from(block[2 * tree]) | u64::from(block[2 * tree + 1]) << 32;
            if sampling_key <= max_key {
                tree_candidates.push((sampling_key, row as u32));
            }
        }
    }
    for tree_candidates in &mut candidates {
        if tree_candidates.len() > size {
            tree_candidates.select_nth_unstable(size - 1);
            tree_candidates.truncate(size);
        }
    }
    candidates
}

fn keep_smallest(rows: &mut Vec<SampledRow>, size: usize) {
    rows.sort_unstable_by_key(SampledRow::key);
    rows.truncate(size);
}

/// Returns the feature values of a row, encoded as in [`SampledRow::values`].
fn encode_row(schema: &EncodedSchema, shard: &EncodedShard, row: usize) -> Vec<u32> {
    if schema.is_sparse() {
        let (mut values, mut column_start) = (Vec::new(), 0);
        for (column, feature) in shard.columns.iter().zip(&schema.features) {
            values.extend(
                column
                    .entries(row)
                    .into_iter()
                    .flat_map(|(index, value)| [column_start + index, canonical_bits(f64::from(value))]),
            );
            column_start += feature.kind.width() as u32;
        }
        return values;
    }
    let encode_value = |(column, kind): (&EncodedColumn, &FeatureKind)| match (column, kind) {
        (EncodedColumn::F32(x), _) => canonical_bits(f64::from(x.value(row))),
        (EncodedColumn::F64(x), _) => canonical_bits(x[row]),
        (EncodedColumn::Code(x), FeatureKind::Categorical { names }) if (x[row] as usize) < names.len() => x[row],
        _ => NO_CATEGORY,
    };
    shard.columns.iter().zip(schema.features.iter().map(|f| &f.kind)).map(encode_value).collect()
}

/// Rounds `x` up to `f32` and returns its bits, using a single bit pattern for NaN and a single one for zero.
fn canonical_bits(x: f64) -> u32 {
    let x = round_up(x);
    // Adding 0.0 turns −0.0 into 0.0.
    if x.is_nan() { MISSING_BITS } else { (x + 0.0).to_bits() }
}

#[cfg(test)]
mod tests {
    use sheaf_learn_core::shard::EncodedFeature;

    use super::*;

    fn shard(index: u32, rows: usize) -> EncodedShard {
        let column = EncodedColumn::F64((0..rows).map(|i| f64::from(index) * 1e3 + i as f64).collect());
        EncodedShard { index, rows, bounds: [0, rows - 1, rows, rows], columns: vec![column], ..Default::default() }
    }

    fn schema() -> EncodedSchema {
        let kind = FeatureKind::Numeric { shift: 0.0, scale: 1.0 };
        EncodedSchema { features: vec![EncodedFeature { name: "x".into(), kind }], classes: Vec::new() }
    }

    #[test]
    fn sample_is_independent_of_merge_order() {
        let shards: Vec<EncodedShard> = (0..7).map(|i| shard(i, 50 + i as usize)).collect();
        let sample = |shard_order: &[usize]| {
            let mut out = IsolationSample::new(20, 3);
            shard_order.iter().for_each(|&i| out.add_shard(5, 4, &schema(), &shards[i]));
            out
        };
        let combined = sample(&[0, 1, 2, 3, 4, 5, 6]);
        let mut parts = sample(&[6, 2]);
        parts.merge(sample(&[5, 0, 1]));
        parts.merge(sample(&[4, 3]));
        assert_eq!(parts, combined);
        assert_eq!(combined.rows, 7 * 49 + 21);
        assert!(combined.trees.iter().all(|t| t.len() == 20) && combined.trees[0] != combined.trees[1]);
        // Reference implementation: compute the key of every row and sort.
        let stream = |shard: u32| RandomStream::new(5, "isolation rows", 2, u64::from(shard));
        let mut sorted_keys: Vec<(u64, u32, u32)> = (0..7u32)
            .flat_map(|s| (0..49 + s).map(move |r| (s, r)))
            .map(|(s, r)| (stream(s).bits(u128::from(r)), s, r))
            .collect();
        sorted_keys.sort_unstable();
        assert!(combined.trees[0].iter().map(SampledRow::key).eq(sorted_keys[..20].iter().copied()));
        let first = &combined.trees[0][0];
        assert_eq!(f32::from_bits(first.values[0]), first.shard as f32 * 1e3 + first.row as f32);
    }

    #[test]
    fn small_dataset_is_sampled_entirely() {
        let mut sample = IsolationSample::new(256, 1);
        sample.add_shard(1, 0, &schema(), &shard(0, 31));
        let mut rows: Vec<u32> = sample.trees[0].iter().map(|d| d.row).collect();
        rows.sort_unstable();
        assert!(rows.into_iter().eq(0..30));
    }
}

//! Bottom-k row sampling for isolation trees.
//!
//! Each training row gets a random key derived from (seed, tree, shard, row), and a tree is built from the rows with
//! the smallest keys. The k smallest keys of a union are among the k smallest of each part, so samples can be merged in
//! any order and grouping.

use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::philox::Stream;
use crate::shard::{Column, EncodedShard, FeatureKind, Schema, Segment};
use crate::trees::bins::round_up;

/// Marks a missing or unknown category.
pub const NO_SLOT: u32 = u32::MAX;
/// The canonical NaN bit pattern that represents a missing number.
const MISSING: u32 = 0x7fc0_0000;
/// The number of trees that share one 128-bit random block per row. Each tree uses 64 bits.
pub const TOGETHER: u32 = 2;

/// A row in the sample of one tree.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drawn {
    /// The random sampling key.
    pub number: u64,
    /// The index of the row's shard.
    pub shard: u32,
    /// The row's index within the shard.
    pub row: u32,
    /// One value per feature: the bits of a number rounded up to `f32`, or a category index. For sparse features, the
    /// feature index and the value bits of each stored entry, in ascending index order.
    pub values: Vec<u32>,
}

impl Drawn {
    fn key(&self) -> (u64, u32, u32) {
        (self.number, self.shard, self.row)
    }

    /// Returns the bits of the value at feature index `slot` of a sparse row.
    pub(super) fn sparse_value(&self, slot: u32) -> u32 {
        let (entries, _) = self.values.as_chunks::<2>();
        entries.binary_search_by_key(&slot, |entry| entry[0]).map_or(0.0_f32.to_bits(), |at| entries[at][1])
    }
}

/// The sampled rows for a batch of trees.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sample {
    /// The maximum number of rows per tree.
    pub size: u32,
    /// The number of training rows scanned.
    pub rows: u64,
    /// The rows of each tree, sorted by sampling key.
    pub trees: Vec<Vec<Drawn>>,
}

impl Sample {
    /// Creates an empty sample for `trees` trees of at most `size` rows each.
    pub fn new(size: u32, trees: u32) -> Self {
        Self { size, rows: 0, trees: vec![Vec::new(); trees as usize] }
    }

    /// Returns whether both samples have the same size limit and number of trees.
    pub fn is_like(&self, other: &Self) -> bool {
        self.size == other.size && self.trees.len() == other.trees.len()
    }

    /// Merges `other` into this sample, keeping the rows with the smallest keys.
    pub fn merge(&mut self, other: Self) {
        self.rows += other.rows;
        for (own, other) in self.trees.iter_mut().zip(other.trees) {
            own.extend(other);
            keep_smallest(own, self.size as usize);
        }
    }

    /// Samples the training rows of a shard for the trees numbered from `first`, which must be a multiple of
    /// [`TREES_PER_RANDOM_BLOCK`].
    ///
    /// # Panics
    /// Panics if the shard does not match the schema.
    pub fn add(&mut self, seed: u64, first: u32, schema: &Schema, shard: &EncodedShard) {
        let rows = shard.range(Segment::Train);
        self.rows += rows.len() as u64;
        let size = self.size as usize;
        for (pair, own) in self.trees.chunks_mut(TOGETHER as usize).enumerate() {
            let step = u64::from(first / TOGETHER) + pair as u64;
            let stream = Stream::new(seed, "isolation rows", step, u64::from(shard.index));
            let found = smallest(stream, rows.clone(), own, size);
            for (own, found) in own.iter_mut().zip(found) {
                own.extend(found.into_iter().map(|(number, row)| {
                    let values = values(schema, shard, row as usize);
                    Drawn { number, shard: shard.index, row, values }
                }));
                keep_smallest(own, size);
            }
        }
    }
}

/// Returns the (key, row) pairs that may belong in the samples of a pair of trees, given their current `samples`.
fn smallest(stream: Stream, rows: Range<usize>, own: &[Vec<Drawn>], size: usize) -> [Vec<(u64, u32)>; TOGETHER as usize] {
    // Once a sample is full, rows with a key above its largest key can be skipped.
    let most = |tree: usize| own.get(tree).and_then(|own| own.get(size - 1)).map_or(u64::MAX, |last| last.number);
    let most = [most(0), most(1)];
    let mut out = [Vec::new(), Vec::new()];
    for row in rows {
        let block = stream.block(row as u128);
        for (tree, (found, most)) in out.iter_mut().zip(most).enumerate().take(own.len()) {
            let number = u64::from(block[2 * tree]) | u64::from(block[2 * tree + 1]) << 32;
            if number <= most {
                found.push((number, row as u32));
            }
        }
    }
    for found in &mut out {
        if found.len() > size {
            found.select_nth_unstable(size - 1);
            found.truncate(size);
        }
    }
    out
}

fn keep_smallest(rows: &mut Vec<Drawn>, size: usize) {
    rows.sort_unstable_by_key(Drawn::key);
    rows.truncate(size);
}

/// Returns the feature values of a row, encoded as in [`SampledRow::values`].
fn values(schema: &Schema, shard: &EncodedShard, row: usize) -> Vec<u32> {
    if schema.is_sparse() {
        let (mut out, mut first) = (Vec::new(), 0);
        for (column, feature) in shard.columns.iter().zip(&schema.features) {
            out.extend(column.entries(row).into_iter().flat_map(|(slot, value)| [first + slot, bits(f64::from(value))]));
            first += feature.kind.width() as u32;
        }
        return out;
    }
    let of = |(column, kind): (&Column, &FeatureKind)| match (column, kind) {
        (Column::F32(x), _) => bits(f64::from(x[row])),
        (Column::F64(x), _) => bits(x[row]),
        (Column::Code(x), FeatureKind::Slots { names }) if (x[row] as usize) < names.len() => x[row],
        _ => NO_SLOT,
    };
    shard.columns.iter().zip(schema.features.iter().map(|f| &f.kind)).map(of).collect()
}

/// Rounds `x` up to `f32` and returns its bits, using a single bit pattern for NaN and a single one for zero.
fn bits(x: f64) -> u32 {
    let x = round_up(x);
    if x.is_nan() { MISSING } else { (x + 0.0).to_bits() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::Feature;

    fn shard(index: u32, rows: usize) -> EncodedShard {
        let column = Column::F64((0..rows).map(|i| f64::from(index) * 1e3 + i as f64).collect());
        EncodedShard { index, rows, bounds: [0, rows - 1, rows, rows], columns: vec![column], ..Default::default() }
    }

    fn schema() -> Schema {
        let kind = FeatureKind::Numeric { shift: 0.0, scale: 1.0 };
        Schema { features: vec![Feature { name: "x".into(), kind }], classes: Vec::new() }
    }

    #[test]
    fn the_smallest_are_drawn_in_any_order_and_grouping() {
        let shards: Vec<EncodedShard> = (0..7).map(|i| shard(i, 50 + i as usize)).collect();
        let sample = |order: &[usize]| {
            let mut out = Sample::new(20, 3);
            order.iter().for_each(|&i| out.add(5, 4, &schema(), &shards[i]));
            out
        };
        let whole = sample(&[0, 1, 2, 3, 4, 5, 6]);
        let mut parts = sample(&[6, 2]);
        parts.merge(sample(&[5, 0, 1]));
        parts.merge(sample(&[4, 3]));
        assert_eq!(parts, whole);
        assert_eq!(whole.rows, 7 * 49 + 21);
        assert!(whole.trees.iter().all(|t| t.len() == 20) && whole.trees[0] != whole.trees[1]);
        // Reference implementation: compute the key of every row and sort.
        let stream = |shard: u32| Stream::new(5, "isolation rows", 2, u64::from(shard));
        let mut all: Vec<(u64, u32, u32)> = (0..7u32)
            .flat_map(|s| (0..49 + s).map(move |r| (s, r)))
            .map(|(s, r)| (stream(s).bits(u128::from(r)), s, r))
            .collect();
        all.sort_unstable();
        assert!(whole.trees[0].iter().map(Drawn::key).eq(all[..20].iter().copied()));
        let first = &whole.trees[0][0];
        assert_eq!(f32::from_bits(first.values[0]), first.shard as f32 * 1e3 + first.row as f32);
    }

    #[test]
    fn fewer_rows_than_a_sample_are_all_drawn() {
        let mut sample = Sample::new(256, 1);
        sample.add(1, 0, &schema(), &shard(0, 31));
        let mut rows: Vec<u32> = sample.trees[0].iter().map(|d| d.row).collect();
        rows.sort_unstable();
        assert!(rows.into_iter().eq(0..30));
    }
}

//! SIMD traversal of trees with at most 256 leaves, over binned columns.
//!
//! Each row's position in the tree fits in one byte, so one vector instruction evaluates a split for 32 or more rows.
//! For trees this small, evaluating every split for every row is several times faster than walking the tree row by row.

use sheaf_numeric::simd::{SimdKernel, SimdLevel, SimdVector};

use super::binned_tree::{BinRange, BinnedTree};
use super::tree::DecisionTree;
use crate::binning::bins::BinMappers;

/// The maximum number of leaves.
pub(crate) const MAX_SIMD_LEAVES: usize = 256;
/// The number of rows per chunk, chosen so that their bins stay in cache.
pub(crate) const CHUNK_ROWS: usize = 2_048;
/// The minimum number of rows for which SIMD traversal is faster.
pub(crate) const MIN_SIMD_ROWS: usize = 128;

/// The test that a split applies to each byte of its column.
#[derive(Clone, Copy)]
pub(crate) enum ByteTest {
    /// The bins in this range go right.
    RightBins(BinRange),
    /// The bytes that have this bit go left.
    LeftBit(u8),
}

/// A split of the rows at `position`. Rows that go left keep their position, and rows that go right at split `i` move
/// to position `i + 1`.
#[derive(Clone, Copy)]
struct SimdSplit {
    column: u32,
    position: u8,
    test: ByteTest,
}

/// A tree that is prepared for SIMD traversal.
pub(crate) struct SimdTree {
    splits: Vec<SimdSplit>,
    /// The leaf value at each position.
    values: Box<[f64; MAX_SIMD_LEAVES]>,
}

impl SimdTree {
    /// Creates an empty tree, or returns `None` if `splits` splits would give too many leaves.
    fn with_capacity(splits: usize) -> Option<Self> {
        (splits < MAX_SIMD_LEAVES).then(|| Self { splits: Vec::with_capacity(splits), values: Box::new([0.0; MAX_SIMD_LEAVES]) })
    }

    /// Converts a binned tree, multiplying its values by `factor`. Returns `None` if it is too large or has categorical
    /// splits.
    pub(crate) fn from_binned(tree: &BinnedTree, bins: &BinMappers, factor: f64) -> Option<Self> {
        let (mut simd_tree, mut positions) = (Self::with_capacity(tree.splits.len())?, vec![0]);
        for split in &tree.splits {
            let (position, missing_bin) = (positions[split.node as usize], bins.features[split.feature as usize].missing_bin());
            let test = ByteTest::RightBins(split.rule.right_bins(missing_bin)?);
            simd_tree.splits.push(SimdSplit { column: split.feature, position, test });
            positions.extend([position, simd_tree.splits.len() as u8]);
        }
        // The last node assigned to a position is its leaf, so later values overwrite earlier ones.
        positions
            .iter()
            .zip(&tree.values)
            .for_each(|(position, value)| simd_tree.values[usize::from(*position)] = value * factor);
        Some(simd_tree)
    }

    /// Converts a validated model tree. `rule` returns a split's column and its test.
    pub(crate) fn from_tree(tree: &DecisionTree, mut rule: impl FnMut(usize) -> Option<(usize, ByteTest)>) -> Option<Self> {
        let (mut simd_tree, mut positions) = (Self::with_capacity(tree.splits())?, [0; MAX_SIMD_LEAVES]);
        simd_tree.values[0] = tree.value[0];
        for split in 0..tree.splits() {
            let ((column, test), position) = (rule(split)?, positions[split]);
            simd_tree.splits.push(SimdSplit { column: column as u32, position, test });
            for (child, position) in [(tree.left[split], position), (tree.right[split], split as u8 + 1)] {
                // A negative child is the leaf `!child`.
                match usize::try_from(child) {
                    Ok(split) => positions[split] = position,
                    Err(_) => simd_tree.values[usize::from(position)] = tree.value[!child as usize],
                }
            }
        }
        Some(simd_tree)
    }

    /// Adds each row's leaf value to its score. The bin of row `i` in column `j` is `bins[j * stride + i]`.
    pub(crate) fn add(&self, simd_level: SimdLevel, bins: &[u8], stride: usize, scores: &mut [f64]) {
        for (chunk, scores) in scores.chunks_mut(CHUNK_ROWS).enumerate() {
            simd_level.run(TraversalKernel {
                tree: self,
                bins: bins.get(chunk * CHUNK_ROWS..).unwrap_or_default(),
                stride,
                scores,
            });
        }
    }
}

/// Adds the leaf values of one tree to the scores of one chunk of rows.
struct TraversalKernel<'a> {
    tree: &'a SimdTree,
    bins: &'a [u8],
    stride: usize,
    scores: &'a mut [f64],
}

/// The position of each row of a chunk. It is aligned so that no SIMD load straddles two cache lines.
#[repr(align(64))]
struct RowPositions([u8; CHUNK_ROWS]);

impl RowPositions {
    /// Moves the rows at position `from` that go right to position `to`.
    #[inline(always)]
    fn split(&mut self, from: u8, to: u8, bins: &[u8], goes_right: impl Fn(u8) -> bool) {
        for (position, &bin) in self.0[..bins.len()].iter_mut().zip(bins) {
            // Positions only grow, so `max` selects the new one without a branch.
            *position = (*position).max(if (*position == from) & goes_right(bin) { to } else { 0 });
        }
    }
}

impl SimdKernel for TraversalKernel<'_> {
    type Output = ();

    #[inline(always)]
    fn run<V: SimdVector>(self) {
        let (mut positions, rows) = (RowPositions([0; CHUNK_ROWS]), self.scores.len());
        for (&split, new_position) in self.tree.splits.iter().zip(1..=u8::MAX) {
            let bins = &self.bins[split.column as usize * self.stride..][..rows];
            match split.test {
                ByteTest::RightBins(range) => positions.split(split.position, new_position, bins, |bin| range.contains(bin)),
                ByteTest::LeftBit(bit) => positions.split(split.position, new_position, bins, |byte| byte & bit == 0),
            }
        }
        let values: &[f64; MAX_SIMD_LEAVES] = &self.tree.values;
        for (score, position) in self.scores.iter_mut().zip(&positions.0) {
            *score += values[usize::from(*position)];
        }
    }
}

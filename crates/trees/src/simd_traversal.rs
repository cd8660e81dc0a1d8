//! SIMD traversal of trees with at most 256 leaves, over binned columns.
//!
//! Each row's position in the tree fits in one byte, so one vector instruction evaluates a split for 32 or more rows.
//! For trees this small, evaluating every split for every row is several times faster than walking the tree row by row.

use std::ops::Range;

use sheaf_learn_core::shard::{EncodedSchema, EncodedShard, FeatureKind};
use sheaf_numeric::simd::{SimdKernel, SimdLevel, SimdVector};

use super::MAX_BINS;
use super::binned_tree::{BinRange, BinnedTree, SplitRule};
use super::bins::{BinMappers, FeatureBins, bin_rows};
use super::tree::DecisionTree;

/// The maximum number of leaves.
const MAX_SIMD_LEAVES: usize = 256;
/// The number of rows per chunk, chosen so that their bins stay in cache.
const CHUNK_ROWS: usize = 2_048;
/// The minimum number of rows for which SIMD traversal is faster.
pub(super) const MIN_SIMD_ROWS: usize = 128;

/// A split of the rows at `position`. Rows that go left keep their position, and rows that go right at split `i` move
/// to position `i + 1`.
#[derive(Clone, Copy)]
struct SimdSplit {
    column: u32,
    position: u8,
    right_bins: BinRange,
}

/// A tree with only numeric splits, prepared for SIMD traversal.
pub(super) struct SimdTree {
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
    pub(super) fn from_binned(tree: &BinnedTree, bins: &BinMappers, factor: f64) -> Option<Self> {
        let (mut simd_tree, mut positions) = (Self::with_capacity(tree.splits.len())?, vec![0]);
        for split in &tree.splits {
            let (position, missing_bin) = (positions[split.node as usize], bins.features[split.feature as usize].missing_bin());
            simd_tree.splits.push(SimdSplit { column: split.feature, position, right_bins: split.rule.right_bins(missing_bin)? });
            positions.extend([position, simd_tree.splits.len() as u8]);
        }
        // The last node assigned to a position is its leaf, so later values overwrite earlier ones.
        positions
            .iter()
            .zip(&tree.values)
            .for_each(|(position, value)| simd_tree.values[usize::from(*position)] = value * factor);
        Some(simd_tree)
    }

    /// Converts a validated model tree. `rule` returns a split's column and the bins that go right.
    fn from_tree(tree: &DecisionTree, rule: impl Fn(usize) -> Option<(u32, BinRange)>) -> Option<Self> {
        let (mut simd_tree, mut positions) = (Self::with_capacity(tree.splits())?, [0; MAX_SIMD_LEAVES]);
        simd_tree.values[0] = tree.value[0];
        for split in 0..tree.splits() {
            let ((column, right), position) = (rule(split)?, positions[split]);
            simd_tree.splits.push(SimdSplit { column, position, right_bins: right });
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
    pub(super) fn add(&self, simd_level: SimdLevel, bins: &[u8], stride: usize, scores: &mut [f64]) {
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

impl SimdKernel for TraversalKernel<'_> {
    type Output = ();

    #[inline(always)]
    fn run<V: SimdVector>(self) {
        let (mut positions, rows) = (RowPositions([0; CHUNK_ROWS]), self.scores.len());
        for (&split, new_position) in self.tree.splits.iter().zip(1..=u8::MAX) {
            for (position, &bin) in positions.0[..rows].iter_mut().zip(&self.bins[split.column as usize * self.stride..][..rows])
            {
                let goes_right = (*position == split.position) & split.right_bins.contains(bin);
                // Positions only grow, so `max` selects the new one without a branch.
                *position = (*position).max(if goes_right { new_position } else { 0 });
            }
        }
        let values: &[f64; MAX_SIMD_LEAVES] = &self.tree.values;
        for (score, position) in self.scores.iter_mut().zip(&positions.0) {
            *score += values[usize::from(*position)];
        }
    }
}

/// A model's trees prepared for SIMD traversal, with bins whose edges are the model's own thresholds.
pub(super) struct SimdEnsemble {
    /// The features that splits use, with their bins.
    columns: Vec<(usize, FeatureBins)>,
    trees: Vec<SimdTree>,
}

impl SimdEnsemble {
    /// Converts validated trees.
    ///
    /// Returns `None` unless all trees are small and numeric, and the bins of every column fit in a byte.
    pub(super) fn new(trees: &[DecisionTree], schema: &EncodedSchema) -> Option<Self> {
        let mut edges = vec![Vec::new(); schema.features.len()];
        for tree in trees {
            if tree.splits() >= MAX_SIMD_LEAVES || tree.categorical.contains(&true) {
                return None;
            }
            tree.feature.iter().zip(&tree.threshold).for_each(|(j, threshold)| edges[*j as usize].push(*threshold));
        }
        let used_features: Vec<usize> = (0..edges.len()).filter(|j| !edges[*j].is_empty()).collect();
        for edges in &mut edges {
            // Values are clamped to `f32::MAX`, so a threshold at or above it needs no edge.
            edges.retain(|edge| *edge < f64::from(f32::MAX));
            edges.sort_unstable_by(f64::total_cmp);
            edges.dedup();
        }
        let fits = |j: &usize| edges[*j].len() < MAX_BINS && matches!(schema.features[*j].kind, FeatureKind::Numeric { .. });
        if !used_features.iter().all(fits) {
            return None;
        }
        let rule = |tree: &DecisionTree, split: usize| {
            let j = tree.feature[split] as usize;
            let bin = edges[j].partition_point(|edge| *edge < tree.threshold[split]) as u8;
            let right =
                SplitRule::Threshold { bin, missing_left: tree.missing_left[split] }.right_bins(edges[j].len() as u8 + 1)?;
            Some((used_features.binary_search(&j).ok()? as u32, right))
        };
        let trees = trees.iter().map(|tree| SimdTree::from_tree(tree, |split| rule(tree, split))).collect::<Option<_>>()?;
        Some(Self { columns: used_features.iter().map(|j| (*j, FeatureBins::from_edges(edges[*j].clone()))).collect(), trees })
    }

    /// Adds all trees, in order, to the row-major `scores` of `rows`, which have `outputs` values per row.
    ///
    /// # Panics
    /// Panics if the shard does not match the schema.
    pub(super) fn add(
        &self,
        simd_level: SimdLevel,
        shard: &EncodedShard,
        rows: Range<usize>,
        outputs: usize,
        scores: &mut [f64],
    ) {
        let stride = rows.len().min(CHUNK_ROWS);
        let mut bins = vec![0; self.columns.len() * stride];
        for (first_row, scores) in rows.step_by(CHUNK_ROWS).zip(scores.chunks_mut(CHUNK_ROWS * outputs)) {
            for ((j, feature), bins) in self.columns.iter().zip(bins.chunks_mut(stride)) {
                let bins = &mut bins[..scores.len() / outputs];
                bin_rows(simd_level, feature, &shard.columns[*j], first_row, bins).expect("the shard was encoded for this model");
            }
            for output in 0..outputs {
                let mut output_scores: Vec<f64> = scores[output..].iter().step_by(outputs).copied().collect();
                self.trees
                    .iter()
                    .skip(output)
                    .step_by(outputs)
                    .for_each(|tree| tree.add(simd_level, &bins, stride, &mut output_scores));
                scores[output..].iter_mut().step_by(outputs).zip(output_scores).for_each(|(score, new_score)| *score = new_score);
            }
        }
    }
}

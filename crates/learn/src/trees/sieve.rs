//! SIMD traversal of trees with at most 256 leaves, over binned columns.
//!
//! Each row's position in the tree fits in one byte, so one vector instruction evaluates a split for 32 or more rows.
//! For trees this small, evaluating every split for every row is several times faster than walking the tree row by row.

use std::ops::Range;

use crate::kernels::level::Kernel;
use crate::kernels::{Level, Vector};
use crate::shard::{EncodedShard, FeatureKind, Schema};

use super::MOST_BINS;
use super::bins::{Bins, FeatureBins, bin_rows};
use super::grown::{Grown, Rule, Span};
use super::tree::Tree;

/// The maximum number of leaves.
const PLACES: usize = 256;
/// The number of rows per chunk, chosen so that their bins stay in cache.
const ROWS: usize = 2_048;
/// The minimum number of rows for which SIMD traversal is faster.
pub(super) const LEAST_ROWS: usize = 128;
/// The minimum average number of splits per column for which binning the input pays off.
const LEAST_SPLITS: usize = 8;

/// A split of the rows at `position`. Rows that go left keep their position, and rows that go right at split `i` move
/// to position `i + 1`.
#[derive(Clone, Copy)]
struct Cut {
    column: u32,
    place: u8,
    right: Span,
}

/// A tree with only numeric splits, prepared for SIMD traversal.
pub(super) struct Sieve {
    cuts: Vec<Cut>,
    /// The leaf value at each position.
    values: Box<[f64; PLACES]>,
}

impl Sieve {
    fn with_room(splits: usize) -> Option<Self> {
        (splits < PLACES).then(|| Self { cuts: Vec::with_capacity(splits), values: Box::new([0.0; PLACES]) })
    }

    /// Converts a binned tree, multiplying its values by `factor`. Returns `None` if it is too large or has categorical
    /// splits.
    pub(super) fn of_grown(tree: &Grown, bins: &Bins, factor: f64) -> Option<Self> {
        let (mut out, mut places) = (Self::with_room(tree.splits.len())?, vec![0]);
        for split in &tree.splits {
            let (place, missing) = (places[split.node as usize], bins.features[split.feature as usize].missing());
            out.cuts.push(Cut { column: split.feature, place, right: split.rule.right(missing)? });
            places.extend([place, out.cuts.len() as u8]);
        }
        // The last node assigned to a position is its leaf, so later values overwrite earlier ones.
        places.iter().zip(&tree.values).for_each(|(place, value)| out.values[usize::from(*place)] = value * factor);
        Some(out)
    }

    /// Converts a validated model tree. `rule` returns a split's column and the bins that go right.
    fn of_tree(tree: &Tree, rule: impl Fn(usize) -> Option<(u32, Span)>) -> Option<Self> {
        let (mut out, mut places) = (Self::with_room(tree.splits())?, [0; PLACES]);
        out.values[0] = tree.value[0];
        for split in 0..tree.splits() {
            let ((column, right), place) = (rule(split)?, places[split]);
            out.cuts.push(Cut { column, place, right });
            for (child, place) in [(tree.left[split], place), (tree.right[split], split as u8 + 1)] {
                match usize::try_from(child) {
                    Ok(split) => places[split] = place,
                    Err(_) => out.values[usize::from(place)] = tree.value[!child as usize],
                }
            }
        }
        Some(out)
    }

    /// Adds each row's leaf value to its score. The bin of row `i` in column `j` is `bins[j * stride + i]`.
    pub(super) fn add(&self, level: Level, bins: &[u8], stride: usize, scores: &mut [f64]) {
        for (chunk, scores) in scores.chunks_mut(ROWS).enumerate() {
            level.run(Sift { sieve: self, bins: bins.get(chunk * ROWS..).unwrap_or_default(), stride, scores });
        }
    }
}

struct Sift<'a> {
    sieve: &'a Sieve,
    bins: &'a [u8],
    stride: usize,
    scores: &'a mut [f64],
}

/// The position of each row of a chunk. It is aligned so that no SIMD load straddles two cache lines.
#[repr(align(64))]
struct Places([u8; ROWS]);

impl Kernel for Sift<'_> {
    type Output = ();

    #[inline(always)]
    fn run<V: Vector>(self) {
        let (mut places, rows) = (Places([0; ROWS]), self.scores.len());
        for (&cut, new) in self.sieve.cuts.iter().zip(1..=u8::MAX) {
            for (place, &bin) in places.0[..rows].iter_mut().zip(&self.bins[cut.column as usize * self.stride..][..rows]) {
                let moves = (*place == cut.place) & cut.right.has(bin);
                *place = (*place).max(if moves { new } else { 0 });
            }
        }
        let values: &[f64; PLACES] = &self.sieve.values;
        for (score, place) in self.scores.iter_mut().zip(&places.0) {
            *score += values[usize::from(*place)];
        }
    }
}

/// A model's trees prepared for SIMD traversal, with bins whose edges are the model's own thresholds.
pub(super) struct Sieves {
    /// The features that splits use, with their bins.
    columns: Vec<(usize, FeatureBins)>,
    trees: Vec<Sieve>,
}

impl Sieves {
    /// Converts validated trees.
    ///
    /// Returns `None` unless all trees are small and numeric, the bins of every column fit in a byte, and there are
    /// enough splits for binning to pay off.
    pub(super) fn new(trees: &[Tree], schema: &Schema) -> Option<Self> {
        let mut edges = vec![Vec::new(); schema.features.len()];
        for tree in trees {
            if tree.splits() >= PLACES || tree.categorical.contains(&true) {
                return None;
            }
            tree.feature.iter().zip(&tree.threshold).for_each(|(j, threshold)| edges[*j as usize].push(*threshold));
        }
        let used: Vec<usize> = (0..edges.len()).filter(|j| !edges[*j].is_empty()).collect();
        for edges in &mut edges {
            // Values are clamped to `f32::MAX`, so a threshold at or above it needs no edge.
            edges.retain(|edge| *edge < f64::from(f32::MAX));
            edges.sort_unstable_by(f64::total_cmp);
            edges.dedup();
        }
        let fits = |j: &usize| edges[*j].len() < MOST_BINS && matches!(schema.features[*j].kind, FeatureKind::Numeric { .. });
        if !used.iter().all(fits) || trees.iter().map(Tree::splits).sum::<usize>() < LEAST_SPLITS * used.len() {
            return None;
        }
        let rule = |tree: &Tree, split: usize| {
            let j = tree.feature[split] as usize;
            let bin = edges[j].partition_point(|edge| *edge < tree.threshold[split]) as u8;
            let right = Rule::Below { bin, missing_left: tree.missing_left[split] }.right(edges[j].len() as u8 + 1)?;
            Some((used.binary_search(&j).ok()? as u32, right))
        };
        let trees = trees.iter().map(|tree| Sieve::of_tree(tree, |split| rule(tree, split))).collect::<Option<_>>()?;
        Some(Self { columns: used.iter().map(|j| (*j, FeatureBins::between(edges[*j].clone()))).collect(), trees })
    }

    /// Adds all trees, in order, to the row-major `scores` of `rows`, which have `outputs` values per row.
    ///
    /// # Panics
    /// Panics if the shard does not match the schema.
    pub(super) fn add(&self, level: Level, shard: &EncodedShard, rows: Range<usize>, outputs: usize, scores: &mut [f64]) {
        let stride = rows.len().min(ROWS);
        let mut bins = vec![0; self.columns.len() * stride];
        for (first, scores) in rows.step_by(ROWS).zip(scores.chunks_mut(ROWS * outputs)) {
            for ((j, feature), bins) in self.columns.iter().zip(bins.chunks_mut(stride)) {
                let bins = &mut bins[..scores.len() / outputs];
                bin_rows(level, feature, &shard.columns[*j], first, bins).expect("the shard was encoded for this model");
            }
            for output in 0..outputs {
                let mut own: Vec<f64> = scores[output..].iter().step_by(outputs).copied().collect();
                self.trees.iter().skip(output).step_by(outputs).for_each(|tree| tree.add(level, &bins, stride, &mut own));
                scores[output..].iter_mut().step_by(outputs).zip(own).for_each(|(score, own)| *score = own);
            }
        }
    }
}

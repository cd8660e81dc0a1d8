//! Trees whose thresholds are bins. Workers apply them to binned rows during training.
//!
//! Splits are stored in the order in which they were applied. Node 0 is the root, and split `i` creates nodes `2i + 1`
//! (left) and `2i + 2` (right).

use serde::{Deserialize, Serialize};

use crate::CELLS_PER_FEATURE;

/// The split of a node on a bin column.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BinnedSplit {
    /// The node that is split.
    pub node: u32,
    /// The bin column to split on.
    pub feature: u32,
    /// The bins that go left.
    pub rule: SplitRule,
    /// The split gain: twice the reduction in the objective.
    pub gain: f64,
}

/// The set of bins that a split sends to the left child.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SplitRule {
    /// A numeric split: all bins up to a threshold.
    #[serde(rename = "Below")]
    Threshold {
        /// The last bin that goes left.
        bin: u8,
        /// Whether missing values go left.
        missing_left: bool,
    },
    /// A categorical split: a bitset of bins, which may include the missing-value bin.
    #[serde(rename = "Among")]
    Categorical([u64; CELLS_PER_FEATURE / 64]),
}

impl SplitRule {
    /// Returns whether `bin` goes left. `missing_bin` is the feature's missing-value bin.
    #[inline(always)]
    pub fn goes_left(self, bin: u8, missing_bin: u8) -> bool {
        match self {
            SplitRule::Threshold { missing_left, .. } if bin == missing_bin => missing_left,
            SplitRule::Threshold { bin: last, .. } => bin <= last,
            SplitRule::Categorical(set) => set[usize::from(bin) / 64] >> (bin % 64) & 1 == 1,
        }
    }

    /// Returns the range of bins that go right, or `None` for a categorical split. `missing_bin` is the feature's
    /// missing-value bin, which is its last.
    pub(crate) fn right_bins(self, missing_bin: u8) -> Option<BinRange> {
        let SplitRule::Threshold { bin, missing_left } = self else { return None };
        Some(BinRange::new(bin + 1, missing_bin - bin - u8::from(missing_left)))
    }
}

/// A contiguous range of bins, encoded so that membership takes one signed byte comparison in SIMD code. Adding `shift`
/// maps the first bin to `i8::MIN`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BinRange {
    /// The offset that is added to a bin before the comparison.
    pub shift: i8,
    /// The exclusive end of the range, after shifting.
    pub end: i8,
}

impl BinRange {
    /// Creates the range of `count` bins that starts at `first`.
    pub fn new(first: u8, count: u8) -> Self {
        Self { shift: i8::MIN.wrapping_sub_unsigned(first), end: i8::MIN.wrapping_add_unsigned(count) }
    }

    #[inline(always)]
    pub fn contains(self, bin: u8) -> bool {
        self.shift.wrapping_add_unsigned(bin) < self.end
    }
}

/// A finished tree with bin thresholds.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BinnedTree {
    /// The splits, in the order in which they were committed.
    pub splits: Vec<BinnedSplit>,
    /// For each split, its index among the splits that workers applied during growth, which include speculative ones.
    #[serde(rename = "taken")]
    pub growth_split_indices: Vec<u32>,
    /// The leaf value of each node, or 0 for internal nodes.
    pub values: Vec<f64>,
    /// The total sample weight of each node.
    pub covers: Vec<f64>,
    /// The number of rows in each node.
    pub rows: Vec<u64>,
}

impl BinnedTree {
    /// Returns the split index of each node, or `None` for a leaf.
    pub fn node_splits(&self) -> Vec<Option<u32>> {
        node_splits(&self.splits)
    }

    /// Returns the index that `node` had during growth, before uncommitted speculative splits were removed.
    pub fn growth_node_index(&self, node: usize) -> usize {
        match node.checked_sub(1) {
            None => 0,
            Some(child) => 2 * self.growth_split_indices[child / 2] as usize + 1 + child % 2,
        }
    }

    /// Returns how many of the growth-time splits a worker must have applied to have all nodes of this tree.
    pub fn growth_split_count(&self) -> usize {
        self.growth_split_indices.iter().max().map_or(0, |last| *last as usize + 1)
    }
}

/// Returns the split index of each node, or `None` for a leaf.
pub fn node_splits(splits: &[BinnedSplit]) -> Vec<Option<u32>> {
    let mut split_indices = vec![None; 2 * splits.len() + 1];
    for (i, split) in splits.iter().enumerate() {
        split_indices[split.node as usize] = Some(i as u32);
    }
    split_indices
}

//! Decision trees as stored in a model, with thresholds in feature values. A tree is a set of flat arrays indexed by
//! split or by leaf.

use serde::{Deserialize, Serialize};

use super::binned_tree::{BinnedSplit, BinnedTree, SplitRule};
use super::category_set::CategorySet;
use crate::CELLS_PER_FEATURE;
use crate::binning::bins::{BinMappers, FeatureBins};
use crate::binning::category_encoding::CategoryEncoding;

/// The splits on a column may list this many categories on average, in addition to the size of the column's table.
const LISTED_CATEGORIES_PER_SPLIT: usize = 32;

/// A binary decision tree.
///
/// A non-negative child is a split index, and a negative one is the leaf `!child`. Split 0 is the root. A tree without
/// splits consists of leaf 0.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct DecisionTree {
    /// The feature of each split. The indices after those of the schema refer to the model's category encodings.
    pub feature: Vec<u32>,
    /// The threshold of each split: `x <= threshold` goes left. It is 0 for categorical splits.
    pub threshold: Vec<f64>,
    /// Whether missing values go left. For categorical splits, this applies to all rows without a category.
    pub missing_left: Vec<bool>,
    /// The categories that go left or, for a split on an encoding, its values that do. Empty for numeric splits.
    #[serde(rename = "slots")]
    pub left_categories: Vec<CategorySet>,
    /// Whether the split is categorical.
    pub categorical: Vec<bool>,
    /// Left child.
    pub left: Vec<i32>,
    /// Right child.
    pub right: Vec<i32>,
    /// The gain of each split.
    pub gain: Vec<f64>,
    /// The weight of the training rows that reached each split. Up to numeric version 4, this was their Hessian sum.
    pub cover: Vec<f64>,
    /// The value that each leaf adds to the score.
    pub value: Vec<f64>,
    /// The cover of each leaf.
    pub leaf_cover: Vec<f64>,
    /// The number of training rows in each leaf.
    pub leaf_rows: Vec<u64>,
}

/// Returns the rule that a model stores for a split, and whether it swaps the children.
///
/// The rare categories of a feature with statistics go right, so that the split need not list them.
fn orient_rule(split: &BinnedSplit, bins: &BinMappers) -> (SplitRule, bool) {
    let missing_bin = bins.features[split.feature as usize].missing_bin();
    match split.rule {
        SplitRule::Categorical(set) if bins.has_statistics(split.feature) && split.rule.goes_left(missing_bin, missing_bin) => {
            (SplitRule::Categorical(set.map(|word| !word)), true)
        }
        rule => (rule, false),
    }
}

/// Returns the encodings of a model with these trees, each with its column.
///
/// The target statistics come first. A categorical column follows if its splits would list too many categories. They then
/// store its bins, so that the size of a model never grows with the product of its splits and categories.
pub(crate) fn choose_encodings(trees: &[BinnedTree], bins: &BinMappers) -> (Vec<u32>, Vec<CategoryEncoding>) {
    let statistics = bins.encodings.iter().map(|(column, table)| (*column, table.to_encoding(bins.source_feature(*column))));
    let mut splits_by_column: Vec<Vec<&BinnedSplit>> = vec![Vec::new(); bins.features.len()];
    for split in trees.iter().flat_map(|tree| &tree.splits).filter(|split| matches!(split.rule, SplitRule::Categorical(_))) {
        splits_by_column[split.feature as usize].push(split);
    }

    let tables = (0..).zip(&bins.features).zip(splits_by_column).filter_map(|((column, feature), splits)| {
        let FeatureBins::Categories { bins: category_bins, .. } = feature else { return None };
        let missing_bin = feature.missing_bin();
        let mut bin_sizes = [0_usize; CELLS_PER_FEATURE];
        category_bins.iter().for_each(|bin| bin_sizes[usize::from(*bin)] += 1);
        let count_listed = |split: &&BinnedSplit| -> usize {
            let (rule, _) = orient_rule(split, bins);
            (0..=missing_bin).filter(|bin| rule.goes_left(*bin, missing_bin)).map(|bin| bin_sizes[usize::from(bin)]).sum()
        };
        let listed: usize = splits.iter().map(count_listed).sum();
        (listed > category_bins.len() + LISTED_CATEGORIES_PER_SPLIT * splits.len()).then(|| {
            let values = category_bins.iter().copied().chain([missing_bin]).collect();
            (column, CategoryEncoding { feature: bins.source_feature(column), values })
        })
    });
    statistics.chain(tables).unzip()
}

impl DecisionTree {
    /// Converts a binned tree, replacing bins with thresholds and categories. `encoded_columns` has the column of each of
    /// the model's encodings.
    pub(crate) fn new(binned: &BinnedTree, bins: &BinMappers, encoded_columns: &[u32]) -> Self {
        let split_indices = binned.node_splits();
        let mut tree = Self::default();
        // Compute how a parent refers to each node: by its split index, or by the complement of its leaf index.
        let mut child_ids = vec![0; split_indices.len()];
        for (node, split) in split_indices.iter().enumerate() {
            child_ids[node] = match split {
                Some(i) => *i as i32,
                None => {
                    tree.value.push(binned.values[node]);
                    tree.leaf_cover.push(binned.covers[node]);
                    tree.leaf_rows.push(binned.rows[node]);
                    !(tree.value.len() as i32 - 1)
                }
            };
        }
        // In a binned tree, the children of split `i` are the nodes `2 * i + 1` and `2 * i + 2`.
        for (i, split) in binned.splits.iter().enumerate() {
            let (rule, is_swapped) = orient_rule(split, bins);
            let (left, right) = if is_swapped { (2 * i + 2, 2 * i + 1) } else { (2 * i + 1, 2 * i + 2) };
            tree.left.push(child_ids[left]);
            tree.right.push(child_ids[right]);
            tree.gain.push(split.gain);
            tree.cover.push(binned.covers[split.node as usize]);
            let encoding = encoded_columns.iter().position(|column| *column == split.feature);
            let encoded_input = encoding.map(|encoding| (bins.source_feature_count() + encoding) as u32);
            tree.feature.push(encoded_input.unwrap_or_else(|| bins.source_feature(split.feature)));
            tree.push_rule(rule, &bins.features[split.feature as usize], encoding.is_some());
        }
        tree
    }

    /// Appends the threshold or categories of a split, and its direction for missing values. The values of an encoding are
    /// the bins themselves.
    fn push_rule(&mut self, rule: SplitRule, feature: &FeatureBins, is_encoded: bool) {
        let missing_bin = feature.missing_bin();
        let goes_left = |bin: u8| rule.goes_left(bin, missing_bin);
        let threshold = match (feature, rule) {
            (FeatureBins::Numeric { .. }, SplitRule::Threshold { bin, .. }) if is_encoded => f64::from(bin),
            // A bin past the last edge sends every non-missing value left.
            (FeatureBins::Numeric { edges, .. }, SplitRule::Threshold { bin, .. }) => {
                edges.get(usize::from(bin)).copied().unwrap_or(f64::from(f32::MAX))
            }
            _ => 0.0,
        };
        let left_categories = match feature {
            FeatureBins::Numeric { .. } => CategorySet::default(),
            FeatureBins::Categories { .. } if is_encoded => {
                CategorySet::from_bins((0..=missing_bin).filter(|bin| goes_left(*bin)))
            }
            FeatureBins::Categories { bins, .. } => {
                CategorySet::Listed((0..bins.len() as u32).filter(|category| goes_left(bins[*category as usize])).collect())
            }
        };
        self.missing_left.push(goes_left(missing_bin));
        self.threshold.push(threshold);
        self.left_categories.push(left_categories);
        self.categorical.push(!feature.is_numeric());
    }

    /// Returns the number of splits.
    pub fn splits(&self) -> usize {
        self.feature.len()
    }

    /// Returns the number of leaves.
    pub fn leaves(&self) -> usize {
        self.value.len()
    }

    /// Returns whether the tree is well formed: the array lengths agree, all feature indices are below `features`, and
    /// every child exists, follows its parent and has only one parent.
    pub fn is_valid(&self, features: usize) -> bool {
        let split_count = self.splits();
        let lengths = [
            self.threshold.len(),
            self.missing_left.len(),
            self.left_categories.len(),
            self.categorical.len(),
            self.left.len(),
            self.right.len(),
            self.gain.len(),
            self.cover.len(),
        ];
        let leaves = [self.value.len(), self.leaf_cover.len(), self.leaf_rows.len()];
        let is_valid_child = |i: usize, child: i32| {
            if child < 0 { !child as usize <= split_count } else { child as usize > i && (child as usize) < split_count }
        };
        lengths.iter().all(|&l| l == split_count)
            && leaves.iter().all(|&l| l == split_count + 1)
            && (0..split_count).all(|i| {
                (self.feature[i] as usize) < features && is_valid_child(i, self.left[i]) && is_valid_child(i, self.right[i])
            })
            && self.has_one_parent_each()
    }

    /// Returns whether no node has two parents.
    fn has_one_parent_each(&self) -> bool {
        let split_count = self.splits();
        let mut visited = vec![false; 2 * split_count + 1];
        // Number the splits first, and the leaves after them.
        let node_index = |child: i32| if child < 0 { split_count + !child as usize } else { child as usize };
        self.left.iter().chain(&self.right).all(|child| !std::mem::replace(&mut visited[node_index(*child)], true))
    }
}

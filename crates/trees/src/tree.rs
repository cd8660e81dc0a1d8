//! Decision trees as stored in a model, with thresholds in feature values. A tree is a set of flat arrays indexed by
//! split or by leaf.

use serde::{Deserialize, Serialize};

use super::binned_tree::{BinnedTree, SplitRule};
use super::bins::{BinMappers, FeatureBins};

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
    /// The categories that go left, in ascending order. Empty for numeric splits.
    #[serde(rename = "slots")]
    pub left_categories: Vec<Vec<u32>>,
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

impl DecisionTree {
    /// Converts a binned tree, replacing bins with thresholds and categories.
    pub fn new(binned: &BinnedTree, bins: &BinMappers) -> Self {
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
            let column = &bins.features[split.feature as usize];
            // The rare categories of a feature with statistics go right, so that the split need not list them.
            let sends_rare_left =
                bins.has_statistics(split.feature) && split.rule.goes_left(column.missing_bin(), column.missing_bin());
            let (rule, left, right) = match split.rule {
                SplitRule::Categorical(set) if sends_rare_left => {
                    (SplitRule::Categorical(set.map(|word| !word)), 2 * i + 2, 2 * i + 1)
                }
                rule => (rule, 2 * i + 1, 2 * i + 2),
            };
            tree.left.push(child_ids[left]);
            tree.right.push(child_ids[right]);
            tree.gain.push(split.gain);
            tree.cover.push(binned.covers[split.node as usize]);
            tree.push_rule(rule, column);
            match (bins.encodings.keys().position(|column| *column == split.feature), split.rule) {
                // The values of an encoding are its bins.
                (Some(encoding), SplitRule::Threshold { bin, .. }) => {
                    tree.feature.push((bins.source_feature_count() + encoding) as u32);
                    tree.threshold[i] = f64::from(bin);
                }
                _ => tree.feature.push(bins.source_feature(split.feature)),
            }
        }
        tree
    }

    /// Appends the threshold or categories of a split, and its direction for missing values.
    fn push_rule(&mut self, rule: SplitRule, feature: &FeatureBins) {
        let missing_bin = feature.missing_bin();
        self.missing_left.push(rule.goes_left(missing_bin, missing_bin));
        let (mut threshold, mut left_categories) = (0.0, Vec::new());
        match (feature, rule) {
            (FeatureBins::Numeric { edges, .. }, SplitRule::Threshold { bin, .. }) => {
                // A bin past the last edge sends every non-missing value left.
                threshold = edges.get(usize::from(bin)).copied().unwrap_or(f64::from(f32::MAX));
            }
            (FeatureBins::Categories { bins, .. }, rule) => {
                let left = (0..bins.len() as u32).filter(|&category| rule.goes_left(bins[category as usize], missing_bin));
                left_categories = left.collect();
            }
            // The split search never produces a categorical rule for a numeric feature.
            (FeatureBins::Numeric { .. }, SplitRule::Categorical(_)) => {}
        }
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

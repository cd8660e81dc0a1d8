//! Step inputs and broadcast variables: the messages that tree training sends to the workers.

use serde::{Deserialize, Serialize};
use sheaf_learn_core::shard::EncodedShard;

use super::quantile_leaves::QuantilePass;
use crate::binning::bins::BinMappers;
use crate::binning::category_folds::FoldRule;
use crate::loss::gradient_pair::GradientScale;
use crate::model::binned_tree::{BinnedSplit, BinnedTree};

/// A broadcast variable: data that never changes once computed, and that each worker fetches once.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum BoostingBroadcast {
    /// The bins and base scores.
    Init(BoostingInit),
    /// A finished tree.
    Tree(BinnedTree),
}

/// The initialization that all trees share: bins, base scores and class weights.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BoostingInit {
    /// The bins of all features.
    pub bins: BinMappers,
    /// The base score (initial prediction) of each output.
    pub base: Vec<f64>,
    /// The factor by which each class's sample weights are multiplied.
    pub class_weight: Option<Vec<f64>>,
    /// The scale applied to sample weights before they are rounded to integers and summed.
    #[serde(rename = "weight_unit")]
    pub weight_scale: f64,
}

impl BoostingInit {
    /// Returns a function that gives each row's sample weight times its class weight, or `None` if all weights are 1.
    pub fn row_weights<'a>(&'a self, shard: &'a EncodedShard) -> Option<impl Fn(usize) -> f64 + 'a> {
        let (weights, factors) = (shard.weight.as_ref(), self.class_weight.as_ref());
        let class = |row: usize| shard.target.as_ref().map_or(0, |target| target[row] as usize);
        let factor = move |row: usize| factors.and_then(|factors| factors.get(class(row))).copied().unwrap_or(1.0);
        let weight = move |row: usize| weights.map_or(1.0, |weights| weights[row]) * factor(row);
        (weights.is_some() || factors.is_some()).then_some(weight)
    }
}

/// The step input, sent to every shard.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum BoostingStepInput {
    /// Compute the dataset statistics.
    Statistics,
    /// Sample the values of some columns for binning.
    Sample {
        /// The column indices.
        columns: Vec<u32>,
        /// A row is sampled if its random key is below this. `None` samples all rows.
        threshold: Option<u64>,
    },
    /// Compute the gradients and losses of the current ensemble.
    Gradients {
        /// The number of trees in the ensemble.
        trees: u32,
    },
    /// Build histograms for the trees that are being grown.
    Histograms {
        /// The half-open range of features.
        range: [u32; 2],
        /// The trees, each with the nodes whose histograms are requested.
        #[serde(rename = "parts")]
        partial_trees: Vec<PartialTree>,
    },
    /// Compute the exact leaf sums of fully grown trees.
    Leaves(Vec<PartialTree>),
    /// Count the targets for one pass of the quantile search for the base score.
    Targets(QuantilePass),
    /// Count each leaf's residuals for one pass of the quantile search, tree by tree.
    Residuals(Vec<PartialTree>, QuantilePass),
    /// Return the binned training rows, from which whole trees are grown.
    Rows {
        /// The approximate size of one worker's rows.
        bytes: usize,
    },
    /// Return nothing, because the owners grow whole trees from the rows that they already have.
    Idle,
    /// Sum the weights and targets of each category.
    CategorySums {
        /// The features, each with its number of sums.
        features: Vec<(usize, usize)>,
        /// The factors that convert weights and weighted targets to integers.
        scales: [f64; 2],
        /// The folds.
        fold_rule: FoldRule,
    },
}

/// A tree that is being grown, and the nodes that a step requests from it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PartialTree {
    /// The tree index.
    pub tree: u32,
    /// The gradient quantization scale.
    pub scale: GradientScale,
    /// The splits applied so far. Their gains are not sent.
    #[serde(with = "super::compact::splits")]
    pub splits: Vec<BinnedSplit>,
    /// The requested nodes.
    pub nodes: Vec<u32>,
    /// The requested nodes, in ascending order, whose rows are wanted even if their histograms would be smaller.
    pub subtree_roots: Vec<u32>,
}

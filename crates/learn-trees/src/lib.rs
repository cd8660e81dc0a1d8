//! Histogram-based decision trees, shared by gradient boosting and random forests.
//!
//! Integer histograms make a tree identical on any cluster. Gradients are quantized to 16 bits with a scale that
//! depends only on the data, so their sums commute, and every split is chosen from those sums. Leaf values use
//! separate, higher-precision integer sums. Floating-point values (gradients, gains, scores) are computed in a fixed
//! order, without FMA or libm.
//!
//! * Binning: [`bin_sample`] samples values, [`bin_edges`] computes the edges, [`bins`] applies them, and [`layout`]
//!   stores the result.
//! * Many categories: [`category_statistics`] computes cross-fitted means and counts for a [`category_encoding`].
//! * Per shard: [`partition`] tracks the rows of each node, [`histogram`] sums their gradients, and [`wire`] serializes
//!   the sums.
//! * Histogram size: [`histogram_plan`] chooses a [`cell_layout`] from the bins and the [`column_sampling`]. Mostly
//!   constant columns are skipped by [`bundled_bins`].
//! * Merged histograms: [`node_sums`], or [`small_node_rows`] for nodes that are cheaper to store as rows.
//! * Split search: [`split`] and [`categorical_split`] maximize the [`split_gain`], per range of features
//!   ([`feature_partitions`]).
//! * Tree growth: [`growth`] chooses the splits to apply, for several trees at a time ([`batch`]).
//! * Split search on the workers of a large cluster: [`reduce_scatter`], with the coordinator's routing table in
//!   [`owner_routing`].
//! * Forests that fit into one worker's memory: [`forest_plan`] chooses [`whole_trees`], which collects the
//!   [`shard_rows`] in a [`row_table`] for [`table_growth`].
//! * Multiclass forests with the Gini criterion: [`gini_split`].
//! * Variants: [`quantile_leaves`] (leaf values that are quantiles of residuals) and [`dropout`] (DART).
//! * Finished trees: [`binned_tree`] (thresholds are bins, applied by workers) and [`tree`] (thresholds are values,
//!   stored in the model), whose categorical splits have a [`category_set`]. Stages exchange [`packed_trees`].
//! * Prediction: [`split_inputs`] converts feature values, and [`simd_ensemble`] evaluates many rows at once.
//! * Sparse features: [`sparse`] for training, and [`sparse_predict`] for prediction.
//! * Imported models that accumulate in `f32`: [`predict_f32`].
//! * Explanations: [`importance`] and [`shap`].
//! * Gradients: [`gradients`] for pointwise losses, and [`ranking_gradients`] for learning to rank.
//!   [`gradient_pair`] defines their quantized form.
//! * Training: [`boosting`] implements [`sheaf_learn_core::algorithm::DistributedAlgorithm`] for an [`objective`].
//!   It sends a [`step_input`] to the workers.

mod active_trees;
pub mod batch;
mod best_first_lookahead;
pub mod bin_edges;
pub mod bin_sample;
mod bin_search;
mod binned_traversal;
pub mod binned_tree;
pub mod bins;
pub mod boosting;
mod bundled_bins;
pub mod categorical_split;
pub mod category_encoding;
pub mod category_folds;
pub mod category_set;
mod category_statistics;
pub mod cell_layout;
mod column_sampling;
mod compact;
pub mod dataset_statistics;
pub mod dropout;
pub mod exact_sum;
pub mod feature_partitions;
mod fit_warnings;
mod forest_plan;
mod gain_prefilter;
pub mod gini_split;
pub mod gradient_pair;
pub mod gradients;
pub mod growth;
pub mod histogram;
mod histogram_kernels;
mod histogram_plan;
pub mod importance;
mod initialization;
pub mod isolation;
pub mod layout;
pub mod model;
pub mod node_sums;
mod numeric_traversal;
pub mod objective;
pub mod owner_routing;
mod packed_trees;
pub mod params;
pub mod partial;
pub mod partition;
pub(crate) mod predict_f32;
pub mod quantile_leaves;
mod quantile_steps;
pub mod ranking_gradients;
pub mod reduce_scatter;
mod rounds;
pub mod row_table;
mod scored_shard;
pub mod shap;
pub mod shard_rows;
pub mod shard_state;
mod simd_ensemble;
mod simd_traversal;
pub mod small_node_rows;
pub mod sparse;
mod sparse_histogram;
mod sparse_layout;
mod sparse_predict;
pub mod split;
pub mod split_gain;
mod split_inputs;
mod splitmix;
pub mod step_context;
pub mod step_input;
mod table_growth;
pub mod tree;
pub mod trial_pruning;
mod weight_histogram;
mod whole_trees;
pub mod wire;

/// The number of histogram cells per feature: 255 value bins and one bin for missing values. A cell holds the gradient
/// and Hessian sums of one bin of one feature.
pub const CELLS_PER_FEATURE: usize = 256;
/// The maximum number of value bins per feature.
pub const MAX_BINS: usize = CELLS_PER_FEATURE - 1;
/// The number of one-byte bins in a 64-bit word.
pub const BINS_PER_WORD: usize = 8;
/// The maximum number of rows per shard, because row indices are 16-bit.
pub const MAX_SHARD_ROWS: usize = 1 << 16;

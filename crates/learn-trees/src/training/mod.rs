//! Distributed training of tree ensembles: the state machine, its kinds of steps, and the state of each shard.
//!
//! [`boosting`] implements [`sheaf_learn_core::algorithm::DistributedAlgorithm`]. Its variants are [`reduce_scatter`] (split
//! search on the workers of a large cluster), [`whole_trees`] (each worker grows trees of a forest) and [`sparse`].
//! [`category_statistics`] computes the cross-fitted means and counts of features with many categories.

pub mod boosting;
mod category_statistics;
mod fit_warnings;
mod initialization;
mod quantile_steps;
pub mod reduce_scatter;
mod rounds;
mod scored_shard;
pub mod shard_state;
pub mod sparse;
pub mod trial_pruning;
mod whole_trees;

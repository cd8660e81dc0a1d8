//! The learners, models and metrics, and the registry of all distributed algorithms.
//!
//! Each algorithm is a [`sheaf_learn_core::algorithm::DistributedAlgorithm`], and [`registry`] looks them up by name. Tree
//! growth is in `sheaf-learn-trees`, and the statistics of columns are in `sheaf-learn-statistics`.
//!
//! The crate is pure. It uses no tokio, files, clocks or sources of entropy.

pub mod algorithms;
pub mod clusters;
pub mod conformal;
pub mod decision;
pub mod explain;
pub mod metrics;
pub mod model;
pub mod networks;
pub mod optimizer;
pub mod patterns;
pub mod prediction_statistics;
pub mod recommender;
pub mod registry;
mod registry_entry;
pub mod search;
pub mod stacking;
mod summation;

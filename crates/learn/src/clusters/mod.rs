//! Clusters around centres: k-means over shards, its first centres, and the model that it leaves.

mod assign;
pub mod kmeans;
pub mod model;
pub(crate) mod points;
mod seeds;
mod sparse;

//! K-means clustering: distributed training, center initialization, and the fitted model.

mod assign;
mod assignment;
mod bounds;
pub(crate) mod cluster_rows;
mod coreset;
pub(crate) mod distances;
pub(crate) mod initialization;
pub mod kmeans;
pub mod model;
mod nearest;
mod prefetch;
mod screening;
mod sparse;
mod tile;

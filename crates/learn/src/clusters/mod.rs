//! K-means clustering: distributed training, center initialization, and the fitted model.

mod assign;
pub mod kmeans;
pub mod model;
pub(crate) mod points;
mod seeds;
mod sparse;

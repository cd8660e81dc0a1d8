//! K-means clustering: distributed training, center initialization, and the fitted model.

mod assign;
mod assignment;
pub(crate) mod distances;
pub(crate) mod initialization;
pub mod kmeans;
pub mod model;
mod screening;
mod sparse;

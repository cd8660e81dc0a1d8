//! Feature binning: finds the bins of each feature, and maps values and categories to them.
//!
//! [`bin_sample`] samples values, [`bin_edges`] computes the edges, and [`bins`] applies them. A feature with many
//! categories gets a [`category_encoding`].

pub mod bin_edges;
pub mod bin_sample;
mod bin_search;
pub mod bins;
pub mod category_encoding;
pub mod category_folds;
pub(crate) mod splitmix;

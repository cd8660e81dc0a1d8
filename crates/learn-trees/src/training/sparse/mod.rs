//! Trees over sparse features. Each component of a sparse vector is a numeric feature, and an absent entry is zero.
//!
//! Binning, gradients, tree growth and split gains are the same as for dense features. Only the storage differs: shards
//! and histograms hold the entries outside the zero bin (the bin that contains 0), and that bin is the node's total
//! minus the others. The splits of a model refer to feature indices, numbered consecutively across all columns of the
//! schema.
//!
//! The storage is defined in [`crate::histogram::sparse_layout`] and [`crate::histogram::sparse_histogram`].

pub mod algorithm;
pub mod columns;
mod sampling;
mod search;

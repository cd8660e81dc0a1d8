//! Histogram-based decision trees, shared by gradient boosting and random forests.
//!
//! Integer histograms make a tree identical on any cluster. Gradients are quantized to 16 bits with a scale that
//! depends only on the data, so their sums commute, and every split is chosen from those sums. Leaf values use
//! separate, higher-precision integer sums. Floating-point values (gradients, gains, scores) are computed in a fixed
//! order, without FMA or libm.
//!
//! Each of these folders uses only those before it: [`binning`], [`loss`], [`model`], [`histogram`], [`split`], [`growth`]
//! and [`training`].

pub mod binning;
pub mod dropout;
pub mod growth;
pub mod histogram;
pub mod isolation;
pub mod loss;
pub mod model;
pub mod params;
pub mod split;
pub mod training;

/// The number of histogram cells per feature: 255 value bins and one bin for missing values. A cell holds the gradient
/// and Hessian sums of one bin of one feature.
pub const CELLS_PER_FEATURE: usize = 256;
/// The maximum number of value bins per feature.
pub const MAX_BINS: usize = CELLS_PER_FEATURE - 1;
/// The number of one-byte bins in a 64-bit word.
pub const BINS_PER_WORD: usize = 8;
/// The maximum number of rows per shard, because row indices are 16-bit.
pub const MAX_SHARD_ROWS: usize = 1 << 16;

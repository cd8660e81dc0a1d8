//! Trees over sparse features. Each slot is a numeric feature, and an absent entry is a zero.
//!
//! Bins, gradients, the growth of trees and the gain of a split are those of dense features. Only the storage differs: shards
//! and histograms hold the entries outside the bin of zero, and that bin is the node's total minus the others. The splits of a
//! model refer to slots, numbered through all features of the schema.

pub mod algorithm;
pub mod columns;
pub(super) mod histogram;
pub(super) mod layout;
pub(super) mod predict;
mod sampling;
mod search;

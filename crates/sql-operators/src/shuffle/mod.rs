//! Kernels of shuffles: hash partitioning, and the Bloom filters and samples of keys.

pub mod key_summaries;
pub mod partitioner;

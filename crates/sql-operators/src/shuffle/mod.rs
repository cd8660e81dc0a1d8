//! Kernels of shuffles: hash partitioning, the packing of columns, and the Bloom filters and samples of keys.

pub mod key_bucket;
pub mod key_summaries;
pub mod packing;
pub mod partitioner;

//! Numerical primitives that give the same bits on every machine: elementary functions, exact sums, linear algebra,
//! hashes, random numbers, SIMD dispatch and the reduction tree.
//!
//! The crate is pure. It uses no tokio, files, clocks or sources of entropy.

pub mod association;
pub mod canonical_json;
pub mod distributions;
pub mod eigen;
pub mod hash;
pub mod linalg;
pub mod math;
pub mod moments;
pub mod murmur3;
pub mod number_format;
pub mod partial;
pub mod philox;
pub mod reduction_tree;
pub mod reproducible;
pub mod simd;
pub mod target_transform;
pub mod time_series;
pub mod version;

//! The interface that every learner, statistic and metric implements, and the data that it computes on.
//!
//! In an [`algorithm::DistributedAlgorithm`], workers compute partial results from encoded shards (fixed ranges of rows,
//! converted to the algorithm's input columns), and the coordinator merges them into a model or another result.
//! [`kernels`] has the SIMD loops over shards that several learners share.
//!
//! The crate is pure. It uses no tokio, files, clocks or sources of entropy.

pub mod algorithm;
mod binned_sums;
pub mod bit_packing;
pub mod blob;
mod erased;
pub mod exchange;
pub mod fit_result;
pub mod interner;
pub mod kernels;
pub mod model_kind;
pub mod model_table;
pub mod parallel;
pub mod plain_vector;
pub mod program;
mod progress;
pub mod query_group;
pub mod radix_sort;
pub mod random_split;
pub mod scaling;
pub mod shard;
pub mod shared_merger;
pub mod sparse_entry;
pub mod spill;
mod wire;

//! Physical planning for a cluster: join strategies, parallelism and batch sizes, from estimated sizes.

pub(crate) mod batch_size;
pub(crate) mod joins;
pub(crate) mod output_key;
pub(crate) mod python_parallelism;
mod semi_join_reduction;
pub(crate) mod shuffle_reuse;
pub(crate) mod size_estimate;
pub(crate) mod small_broadcasts;

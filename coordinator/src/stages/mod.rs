//! Running stages: what the event loop and a stage's aggregator share, and the pool that merges partial results.

pub mod aggregator_handle;
pub mod merge_pool;
pub mod stage_progress;
pub(crate) mod stage_timings;

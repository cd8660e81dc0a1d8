//! The worker process of a Sheaf cluster.
//!
//! A worker joins a coordinator, which leases (assigns) shards to it. A shard is a fixed range of rows. The worker
//! encodes and caches its shards, and computes their *partials* (partial results, such as gradients) in each step of a
//! distributed algorithm. It also runs query tasks. All scheduling decisions are made by the coordinator.

mod accumulate;
pub mod cache;
pub mod compute_result;
mod control_client;
pub mod dispatcher;
mod error;
mod exchange;
mod fetch;
mod file_pages;
mod heap;
mod inspection;
mod iterative_stage;
pub mod metrics;
mod options;
mod owner_cache;
mod partial_merge;
mod partition_owner;
mod push;
pub mod queries;
pub mod reconnect;
pub mod resources;
pub mod session;
pub mod shard_parts;
pub mod shard_state;
pub mod spill;
mod split_partial;
pub mod stage;
mod state_file;
mod step_loop;
mod threads;
mod timing;
mod user_code;
mod value_batches;

pub use crate::error::WorkerError;
pub use crate::options::WorkerOptions;
pub use reconnect::{DRAIN_TIMEOUT, WorkerExit, run};

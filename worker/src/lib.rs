//! The worker process. It joins a coordinator, encodes and caches the shards that are leased to it, and computes their
//! partials (partial results) in each step. It also runs query tasks. All scheduling decisions are made by the
//! coordinator.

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
pub mod metrics;
mod options;
mod owner_cache;
mod partial_merge;
mod partition_owner;
pub mod parts;
mod push;
pub mod queries;
pub mod reconnect;
pub mod resources;
pub mod session;
mod shard_state;
pub mod spill;
mod split_partial;
pub mod stage;
mod state_file;
mod steps;
mod timing;
mod value_batches;

pub use crate::error::WorkerError;
pub use crate::options::WorkerOptions;
pub use reconnect::{DRAIN_TIMEOUT, WorkerExit, run};

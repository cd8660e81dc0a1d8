//! The worker process. It joins a coordinator, encodes and caches the shards that are leased to it, and computes their
//! partials (partial results) in each step. It also runs query tasks. All scheduling decisions are made by the
//! coordinator.

pub mod agent;
pub mod cache;
mod control_client;
mod error;
mod exchange;
mod fetch;
mod file_pages;
mod leaves;
pub mod life;
pub mod metrics;
mod options;
pub mod parts;
mod push;
pub mod queries;
pub mod session;
mod shard_state;
pub mod spill;
pub mod stage;
mod state_file;
mod steps;
mod sums;
mod timing;

pub use crate::error::WorkerError;
pub use crate::options::WorkerOptions;
pub use life::{DRAIN_TIMEOUT, Ended, run};

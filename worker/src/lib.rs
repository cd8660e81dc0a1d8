//! The worker process of a Sheaf cluster.
//!
//! A worker joins a coordinator, which leases (assigns) shards to it. A shard is a fixed range of rows. The worker
//! encodes and caches its shards, and computes their *partials* (partial results, such as gradients) in each step of a
//! distributed algorithm. It also runs query tasks. All scheduling decisions are made by the coordinator.

pub mod cache;
pub mod compute_result;
mod control_client;
mod error;
mod exchange;
mod inspection;
pub mod metrics;
mod options;
pub mod resources;
pub mod script_nodes;
mod session;
pub mod stage;
mod user_code;

pub use crate::error::WorkerError;
pub use crate::options::WorkerOptions;
pub use crate::session::reconnect::{DRAIN_TIMEOUT, WorkerExit, run, run_until};

//! The coordinator: gRPC services, the event loop around the scheduler state machine, the job drivers and the Raft log.
//!
//! A driver takes one job through its phases. The coordinator implements no numerical algorithms itself; it calls
//! `sheaf-learn`.

pub mod accepted;
mod account;
pub mod admin;
pub mod board;
pub mod consensus;
pub mod context;
pub mod crash;
pub mod driver;
pub mod duty;
pub mod event_loop;
pub mod feed;
pub mod health;
pub mod host;
pub mod joblog;
pub mod machine;
pub mod merge_pool;
pub mod metrics;
pub mod server;
pub mod service;
pub mod validate;

pub use driver::checkpoint::CHECKPOINT_EVERY;
pub use event_loop::ReduceScatterMode;
pub use server::{Coordinator, CoordinatorOptions};

//! The coordinator: gRPC services, the event loop around the scheduler state machine, the job drivers and the Raft log.
//!
//! A driver takes one job through its phases. The coordinator implements no numerical algorithms itself; it calls
//! `sheaf-learn`.

pub mod access;
pub mod background_tasks;
pub mod backups;
pub mod catalog;
pub mod clock;
pub mod context;
pub mod crash;
pub mod driver;
pub mod event_loop;
pub mod fleet;
pub mod job_events;
pub mod jobs;
mod memory_guard;
pub mod monitoring;
pub mod plan_cache;
pub mod replicated_state;
pub mod server;
pub mod service;
pub mod stages;
mod tenancy;
mod wire;

pub use driver::checkpoint::DEFAULT_CHECKPOINT_INTERVAL;
pub use event_loop::ReduceScatterMode;
pub use server::{Coordinator, CoordinatorOptions, DEFAULT_REPLICATION_DELAY, THREAD_STACK_BYTES};

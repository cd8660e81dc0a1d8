//! The coordinator: gRPC services, the event loop around the scheduler state machine, the job drivers and the Raft log.
//!
//! A driver takes one job through its phases. The coordinator implements no numerical algorithms itself; it calls
//! `sheaf-learn`.

pub mod access;
mod admin;
pub mod aggregator_handle;
pub mod background_tasks;
pub mod backup;
pub mod catalog;
pub mod clock;
pub mod context;
pub mod crash;
pub mod dead_jobs;
pub mod driver;
mod evaluation_view;
pub mod event_loop;
mod fencing;
pub mod fleet;
mod fleet_status;
pub mod gc;
pub mod health;
mod job_activity;
pub mod job_events;
pub mod job_log;
mod keyed_slots;
pub mod merge_pool;
pub mod metrics;
pub mod plan_cache;
mod program_usage;
pub mod query_registry;
pub mod replicated_state;
pub mod server;
pub mod service;
pub mod stage_aggregator;
pub mod stage_progress;
mod stage_timings;
mod store_health;
pub mod stored_backups;
mod stored_outcome;
mod submit;
mod tenancy;
mod timeline;
pub mod validate;
mod wire;

pub use driver::checkpoint::DEFAULT_CHECKPOINT_INTERVAL;
pub use event_loop::ReduceScatterMode;
pub use server::{Coordinator, CoordinatorOptions, THREAD_STACK_BYTES};

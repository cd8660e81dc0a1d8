//! Cluster scheduling as pure state machines: job queue, stages, shard leases, membership, placement, retries and
//! draining.
//!
//! This crate does not use tokio, files, clocks or entropy. It has two parts, which share no state:
//!
//! * [`ReplicatedState`] holds everything that was acknowledged to clients. It changes only when a Raft log entry is
//!   applied.
//! * [`SchedulerStateMachine`] is the leader's in-memory state, such as which worker computes which shards. A new
//!   leader starts with an empty one and fills it from `ReplicatedState`.
//!
//! ```text
//! SchedulerEvent  ──▶ SchedulerStateMachine::handle ──▶ Vec<SchedulerCommand>, executed by the leader only
//! ClusterLogEntry ──▶ ReplicatedState::apply        ──▶ LogEntryReply, returned to the proposer
//! ```

pub mod command;
pub mod coverage;
pub mod durable;
pub mod engine;
pub mod event;
pub mod exchange;
pub mod id;
pub mod job;
pub mod lease;
pub mod membership;
pub mod note;
mod options;
mod pace;
pub mod placement;
mod run;
pub mod stage;
mod suspect;

pub use crate::options::Options;
pub use command::Command;
pub use coverage::{Block, Coverage};
pub use durable::{Durable, Entry, FailKind, JobRecord, JobState, Outcome, Pointer, Reply};
pub use engine::Engine;
pub use event::Event;
pub use id::{Generation, JobId, Millis, Stage, Step, Term, Token, WorkerId};
pub use job::Waiting;
pub use lease::LeaseStatus;
pub use membership::WorkerStatus;
pub use note::{Note, What};
pub use stage::{PlanError, StagePlan, StageProgress};

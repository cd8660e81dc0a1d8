//! Cluster scheduling as pure state machines: job queue, stages, shard leases, membership, placement, retries and
//! draining.
//!
//! A job runs as a sequence of *stages*, and a stage as a sequence of *steps*. In each step, the scheduler *leases* the
//! *shards* (fixed ranges of rows) to workers, which return *partials* (partial results) to be merged.
//!
//! This crate does not use tokio, files, clocks or entropy. Besides [`autoscale`], [`fair_share`] and [`usage`], it has two
//! parts, which share no state:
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

pub mod autoscale;
pub mod capabilities;
pub mod command;
pub mod coverage;
pub mod event;
pub mod exchange;
pub mod fair_share;
pub mod gang;
pub mod id;
pub mod job_queue;
pub mod lease;
pub mod membership;
mod options;
pub mod placement;
mod poison_shards;
pub mod replicated_state;
pub mod scheduler;
pub mod scheduling_note;
pub mod stage;
mod stage_run;
pub mod step_loop;
mod throughput;
pub mod usage;

pub use crate::options::SchedulingOptions;
pub use capabilities::{PythonRequirement, WorkerCapabilities, WorkerRequirement};
pub use command::{GangCommand, SchedulerCommand};
pub use coverage::{ShardBlock, ShardCoverage};
pub use event::SchedulerEvent;
pub use fair_share::ShareClaim;
pub use id::{FencingToken, Generation, JobId, Millis, StageId, Step, Term, WorkerId};
pub use job_queue::{GangSlots, WaitReason};
pub use lease::{EMPTY_PARTIAL_DIGEST, LeaseStatus};
pub use membership::WorkerStatus;
pub use replicated_state::{
    CheckpointLocation, ClusterLogEntry, FailKind, JobOutcome, JobRecord, JobState, LogEntryReply, ReplicatedState,
};
pub use scheduler::SchedulerStateMachine;
pub use scheduling_note::{SchedulingNote, SchedulingNoteKind};
pub use stage::{PlanError, StagePlan, StageProgress};

//! The events and commands of a reduce-scatter step (an *exchange*), in which workers merge their partial results
//! (*partials*) among themselves instead of sending them to the coordinator.
//!
//! ```text
//! StepReady ─▶ Compute ─▶ every shard reported ─▶ Reduce ─▶ every partition reduced ─▶ CompleteStep
//!                              │                     │
//!                              └─ a holder is lost ──┴─ or an owner fails ─▶ Abort ─▶ StepReady, with a higher number
//! ```
//!
//! Shards are leased (assigned) to workers as in any other step, but a worker reports only the digest of a partial and
//! *holds* its bytes. Each partial is divided into the same partitions. Once a partial has been accepted for every
//! shard, each partition gets an *owner* among the holders, which fetches that partition of the accepted partials and
//! merges them. If a holder is lost, so are its partials, so the step is aborted and computed again by the other
//! workers.
//!
//! As long as the same workers complete step after step, `Reduce` is sent together with `Compute` and refers to the
//! leased shards rather than the accepted ones. Owners then fetch each partial as soon as it exists, which halves the
//! round trips. Partials are pure functions of their shards, so these early results are valid whichever copy the
//! coordinator accepts. If a leaseholder has not reported by the time that all shards are accepted, the remaining
//! partitions are assigned again in the usual way.

use std::ops::Range;
use std::sync::Arc;

use crate::id::{FencingToken, StageId, Step, WorkerId};

/// The accepted or leased shards of a step, by the worker that holds them.
pub type PartialHolders = Arc<[(WorkerId, Vec<Range<u32>>)]>;

/// An event of a reduce-scatter step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExchangeEvent {
    /// Begins a step, in place of [`crate::SchedulerEvent::StepReady`].
    StepReady {
        /// The partitions that need an owner.
        partitions: Vec<u32>,
    },
    /// The result of a partition has arrived. Its bytes are used only if [`ExchangeCommand::AcceptResult`] follows.
    Reduced {
        /// The owner.
        worker: WorkerId,
        /// The token of its [`ExchangeCommand::Reduce`].
        token: FencingToken,
        /// The partition.
        partition: u32,
    },
    /// An owner could not fetch or reduce its partition.
    Failed {
        /// The owner.
        worker: WorkerId,
        /// The token of its [`ExchangeCommand::Reduce`].
        token: FencingToken,
        /// The cause, for the job's log.
        message: String,
    },
}

/// A command of a reduce-scatter step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExchangeCommand {
    /// Asks a worker to merge and reduce a partition.
    Reduce {
        /// The owner.
        worker: WorkerId,
        /// The fencing token.
        token: FencingToken,
        /// The partition.
        partition: u32,
        /// The partials to merge. They cover every shard exactly once.
        holders: PartialHolders,
    },
    /// Keeps the result that has just arrived.
    AcceptResult {
        /// Its partition.
        partition: u32,
    },
    /// Discards all results of the step. The driver begins it again under a higher step number.
    Abort,
}

/// An event or command of a reduce-scatter step or a step loop, with the step that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExchangeMessage<T> {
    /// The stage.
    pub stage: StageId,
    /// The step.
    pub step: Step,
    /// The event or command.
    pub body: T,
}

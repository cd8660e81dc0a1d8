//! The events and commands of a *step loop*: a lease under which workers run many steps without the coordinator.
//!
//! ```text
//! Ready ─▶ Start ─▶ Progress … ─▶ every member has finished ─▶ Complete
//!   │                  │
//!   └─ no stable layout┴─ a member fails, is lost or falls silent ─▶ Abort ─▶ StepReady, with a higher number
//! ```
//!
//! A loop takes the place of one step, and uses the layout of the step before it. Its members have therefore computed
//! their shards at least once. A loop never recovers from a failure. It is aborted, and the stage continues step by step
//! from the state before the loop, with reassignment, speculative execution and the detection of poison shards.

use crate::exchange::PartialHolders;
use crate::id::{FencingToken, Millis, WorkerId};

/// An event of a step loop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepLoopEvent {
    /// Begins a loop, in place of [`crate::SchedulerEvent::StepReady`].
    Ready {
        /// The number of members for which the driver has planned the loop.
        workers: usize,
        /// The time after which the members should stop.
        duration: Millis,
    },
    /// A member's periodic report.
    Progress {
        /// The member.
        worker: WorkerId,
        /// The token of [`StepLoopCommand::Start`].
        token: FencingToken,
        /// The time that it has spent on its own shards since its previous report.
        busy: Millis,
        /// Whether this is its last report.
        is_finished: bool,
    },
    /// A member cannot continue.
    Failed {
        /// The member.
        worker: WorkerId,
        /// The token of [`StepLoopCommand::Start`].
        token: FencingToken,
        /// The cause, for the job's log.
        message: String,
    },
}

/// A command of a step loop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepLoopCommand {
    /// Sends the lease to every member.
    Start {
        /// The fencing token.
        token: FencingToken,
        /// The members and their shards, which cover every shard exactly once.
        members: PartialHolders,
        /// Whether the same members have just completed a loop, so that they already have the state.
        continues: bool,
    },
    /// Continues the stage from the state that the first member has returned.
    Complete,
    /// Discards the loop's steps. The driver begins the first of them again under a higher step number.
    Abort,
}

//! Scheduler commands: the output of the scheduler state machine.
//!
//! The leading coordinator executes commands in order. Every command is idempotent.
//!
//! A job's *driver* is the coordinator task that runs its stages. In each step of a stage, workers compute *partials*
//! (partial results) for their shards. Floating-point partials are sent as [`ShardBlock`]s, subtrees of the fixed tree
//! along which they are merged. Integer partials can be added in any order, so they are sent as sums over any range of
//! shards.

use std::ops::Range;

use crate::coverage::ShardBlock;
use crate::exchange::{ExchangeCommand, ExchangeMessage};
use crate::id::{FencingToken, JobId, StageId, Step, WorkerId};
use crate::replicated_state::FailKind;
use crate::scheduling_note::SchedulingNote;
use crate::step_loop::StepLoopCommand;

/// An action for the leader to execute.
///
/// No command is addressed to a worker that the scheduler considers lost, except the [`Disconnect`](Self::Disconnect)
/// that removes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SchedulerCommand {
    /// Logs `JobStarted`, then starts the job's driver.
    StartJob {
        /// The job to start.
        job: JobId,
    },
    /// Stops the driver, logs `JobEnded` with a failure, and then reports
    /// [`JobEnded`](crate::SchedulerEvent::JobEnded).
    FailJob {
        /// The job to fail.
        job: JobId,
        /// The kind of failure.
        kind: FailKind,
        /// The error message for the user.
        message: String,
        /// The shard that caused the failure, if any. The coordinator adds its file and rows to the message.
        shard: Option<(StageId, u32)>,
    },
    /// Stops the driver, logs `JobEnded` as canceled, and then reports [`JobEnded`](crate::SchedulerEvent::JobEnded).
    CancelJob {
        /// The job to cancel.
        job: JobId,
    },
    /// Sends the stage specification to a worker, with the shards that it will take over if the stage is already
    /// running.
    ///
    /// The worker preloads those shards and responds with `Prepared` under the same token. If it already has the stage
    /// open, it only preloads the shards.
    OpenStage {
        /// The recipient.
        worker: WorkerId,
        /// The stage to open.
        stage: StageId,
        /// Fencing token.
        token: FencingToken,
        /// The shards to preload, as ascending disjoint ranges. Empty if the worker has nothing to preload.
        preload: Vec<Range<u32>>,
    },
    /// Assigns shards of a step to a worker, which returns their partials as complete blocks of the reduction tree, or
    /// as one integer sum per range.
    ///
    /// Assignments are cumulative: a later one for the same step adds to the earlier ones. If a shard fails, the worker
    /// reports the failure and still sends the blocks of the other shards.
    Compute {
        /// The recipient.
        worker: WorkerId,
        /// The stage.
        stage: StageId,
        /// The step.
        step: Step,
        /// The fencing token. The worker returns it with every block and failure of this assignment.
        token: FencingToken,
        /// The shards to compute, as ascending disjoint ranges with adjacent ones merged.
        ranges: Vec<Range<u32>>,
    },
    /// Tells a worker to drop the stage. It may keep the encoded shards in its cache.
    CloseStage {
        /// The recipient.
        worker: WorkerId,
        /// The stage to close.
        stage: StageId,
    },
    /// Passes the block that has just arrived to the step's merger.
    Accept {
        /// The stage.
        stage: StageId,
        /// The step.
        step: Step,
        /// The block.
        block: ShardBlock,
    },
    /// Discards the block that has just arrived.
    Reject {
        /// The sender.
        worker: WorkerId,
        /// The stage.
        stage: StageId,
        /// The step.
        step: Step,
        /// The block.
        block: ShardBlock,
        /// The reason for the rejection.
        reason: String,
    },
    /// Like [`Self::Accept`], for an integer sum.
    AcceptSum {
        /// The stage.
        stage: StageId,
        /// The step.
        step: Step,
        /// The shards that it covers.
        range: Range<u32>,
    },
    /// Like [`Self::Reject`], for an integer sum.
    RejectSum {
        /// The sender.
        worker: WorkerId,
        /// The stage.
        stage: StageId,
        /// The step.
        step: Step,
        /// The shards that it covers.
        range: Range<u32>,
        /// The reason.
        reason: String,
    },
    /// A command of a reduce-scatter step.
    Exchange(ExchangeMessage<ExchangeCommand>),
    /// A command of a step loop, in which workers run many steps under one lease.
    StepLoop(ExchangeMessage<StepLoopCommand>),
    /// Completes a step whose shards are all covered exactly once: the coordinator merges up to the root and updates
    /// the algorithm's state.
    CompleteStep {
        /// The stage.
        stage: StageId,
        /// The step.
        step: Step,
    },
    /// A command for the gang that runs a job's training script.
    Gang {
        /// The job.
        job: JobId,
        /// The command.
        command: GangCommand,
    },
    /// Records a scheduling event, such as a worker loss or a retry, in the job's log.
    Note(SchedulingNote),
    /// Closes the streams of a worker that the scheduler considers lost.
    Disconnect {
        /// The worker to disconnect.
        worker: WorkerId,
        /// The reason, for the log.
        reason: String,
    },
    /// Tells a draining worker that it has no outstanding shards and may exit. The scheduler has already removed it.
    DrainDone {
        /// The drained worker.
        worker: WorkerId,
    },
}

/// A command for a job's gang.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GangCommand {
    /// Starts an attempt.
    Start {
        /// Identifies the attempt.
        token: FencingToken,
        /// The worker of each node, in the order of the ranks.
        nodes: Vec<WorkerId>,
    },
    /// Ends the attempt, whose slots are free again.
    Stop {
        /// The reason, if the gang will be started again.
        interruption: Option<String>,
    },
}

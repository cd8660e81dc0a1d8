//! Scheduler events: the input of the scheduler state machine.
//!
//! Events come from workers, from clients and from each job's *driver*, the coordinator task that runs the job's
//! stages. In each step of a stage, workers compute *partials* (partial results) for their shards and report them as
//! [`ShardBlock`]s or as integer sums.
//!
//! Events may arrive late, twice, or after their job or stage has ended. The scheduler ignores such events.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::capabilities::{WorkerCapabilities, WorkerRequirement};
use crate::coverage::ShardBlock;
use crate::exchange::{ExchangeEvent, ExchangeMessage};
use crate::gang::GangEvent;
use crate::id::{FencingToken, JobId, Millis, StageId, Step, WorkerId};
use crate::stage::StagePlan;
use crate::step_loop::StepLoopEvent;

/// An input to the scheduler state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SchedulerEvent {
    /// A worker opened its control stream. If the ID is already known, the old session is first treated as lost.
    WorkerJoined {
        /// The worker.
        worker: WorkerId,
        /// Number of compute threads, which is the worker's weight in shard placement. 0 is treated as 1.
        threads: u32,
    },
    /// Like [`Self::WorkerJoined`], for a worker of any pool. The pool cannot be announced later, because the worker would
    /// have joined the stages of the default pool by then.
    WorkerJoinedPool {
        /// The worker.
        worker: WorkerId,
        /// Its number of compute threads.
        threads: u32,
        /// Its pool.
        pool: String,
    },
    /// A worker that has just joined has optional features. They do not change while it is connected.
    CapabilitiesAnnounced {
        /// The worker.
        worker: WorkerId,
        /// Its features.
        capabilities: WorkerCapabilities,
    },
    /// A worker's control stream broke.
    WorkerLost {
        /// The worker.
        worker: WorkerId,
        /// The observed cause, for the log.
        reason: String,
    },
    /// A worker is alive.
    Heartbeat {
        /// The worker.
        worker: WorkerId,
    },
    /// A worker asked to drain: it finishes its current shards and gets no new leases.
    DrainRequested {
        /// The worker.
        worker: WorkerId,
    },
    /// A job is queued, once per job and term. A new leader first queues the jobs that were already running.
    JobQueued {
        /// The job.
        job: JobId,
        /// The namespace that the job counts against for fair sharing.
        namespace: String,
        /// Higher runs first.
        priority: i32,
        /// The time on the log's clock at which the job fails if it has not finished.
        deadline: Option<Millis>,
        /// The submission time on the log's clock.
        submitted: Millis,
    },
    /// A job is a statement on few rows, which needs none of the cluster's job slots. This may precede `JobQueued`.
    ShortStatementFound {
        /// The job.
        job: JobId,
    },
    /// A namespace was created or its quota has changed. A new leader sends this before it queues any job.
    QuotasChanged {
        /// Every created namespace, with its maximum number of running jobs if it has one.
        quotas: BTreeMap<String, Option<usize>>,
    },
    /// A client requested that the job be canceled.
    CancelRequested {
        /// The job.
        job: JobId,
    },
    /// The job fails, because it has reached a limit that the coordinator enforces, such as a hard budget.
    LimitReached {
        /// The job.
        job: JobId,
        /// The error message for the user.
        message: String,
    },
    /// The job's end was committed to the log: its driver finished or failed, or a `FailJob` or `CancelJob` was
    /// executed.
    JobEnded {
        /// The job.
        job: JobId,
    },
    /// The driver of a running job restricts it to some workers, before it opens any stage.
    RequirementSet {
        /// The job.
        job: JobId,
        /// The features that its workers must have.
        requirement: WorkerRequirement,
    },
    /// The driver of a running job starts a stage.
    StageOpened {
        /// The stage.
        stage: StageId,
        /// The shards to distribute, and the constraints on their placement.
        plan: StagePlan,
    },
    /// The driver is ready to broadcast the input of a step. Step numbers must increase, but may start at any value.
    StepReady {
        /// The stage.
        stage: StageId,
        /// The step.
        step: Step,
    },
    /// A worker has opened a stage and preloaded the requested shards.
    Prepared {
        /// The worker.
        worker: WorkerId,
        /// The stage.
        stage: StageId,
        /// The token of the `OpenStage` command that this responds to.
        token: FencingToken,
    },
    /// A block's payload has been received in full and verified. The caller holds it until `Accept` or `Reject`.
    ///
    /// If the worker or stage is unknown, neither command is returned, and the block counts as rejected.
    BlockArrived {
        /// The sender.
        worker: WorkerId,
        /// The stage.
        stage: StageId,
        /// The step.
        step: Step,
        /// The token of the `Compute` command that this responds to.
        token: FencingToken,
        /// The shards that the partial covers.
        block: ShardBlock,
        /// The hash of the partial's bytes, with which duplicates are compared.
        digest: u64,
    },
    /// Like `BlockArrived`, for an integer sum over any range of shards. The response is `AcceptSum` or `RejectSum`.
    SumArrived {
        /// The sender.
        worker: WorkerId,
        /// The stage.
        stage: StageId,
        /// The step.
        step: Step,
        /// The token of the `Compute` command that this responds to.
        token: FencingToken,
        /// The shards that it covers.
        range: Range<u32>,
        /// The hash of its bytes.
        digest: u64,
    },
    /// An event of a reduce-scatter step.
    Exchange(ExchangeMessage<ExchangeEvent>),
    /// An event of a step loop, in which workers run many steps under one lease.
    StepLoop(ExchangeMessage<StepLoopEvent>),
    /// A worker could not compute a shard.
    ShardFailed {
        /// The worker.
        worker: WorkerId,
        /// The stage.
        stage: StageId,
        /// The token of the `Compute` command that this responds to.
        token: FencingToken,
        /// The failed shard.
        shard: u32,
        /// Whether the failure is retryable.
        retry: bool,
        /// Whether the failure may be local to this worker, such as a denied path or a full disk.
        is_worker_local: bool,
        /// The error message for the user.
        message: String,
    },
    /// A worker returns shards uncomputed because another shard of the same assignment failed. This does not count as a
    /// failed attempt for the returned shards.
    ShardsReturned {
        /// The worker.
        worker: WorkerId,
        /// The stage.
        stage: StageId,
        /// The token of the `Compute` command that this responds to.
        token: FencingToken,
        /// The returned shards.
        ranges: Vec<Range<u32>>,
    },
    /// The driver is done with a stage.
    StageClosed {
        /// The stage.
        stage: StageId,
    },
    /// An event of the gang that runs a job's training script.
    Gang {
        /// The job.
        job: JobId,
        /// The event.
        event: GangEvent,
    },
    /// A timer tick, sent several times per second, on which timeouts, stragglers and deadlines are checked.
    Tick,
}

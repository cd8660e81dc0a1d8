//! Message types of the event loop: its inputs, its commands to job drivers, and the handle for sending inputs.
//!
//! A *partial* is a worker's partial result for some shards in one step of a stage. The stage's aggregator merges the
//! partials and computes the input of the next step.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sheaf_cluster_scheduler::coverage::ShardBlock;
use sheaf_cluster_scheduler::id::{FencingToken, JobId, StageId, Step, WorkerId};
use sheaf_cluster_scheduler::stage::StagePlan;
use sheaf_cluster_scheduler::{SchedulerEvent, ShareClaim, WaitReason};
use sheaf_data_features::script::messages::NodeCommand;
use sheaf_data_features::stage_spec::StageSpecification;
use sheaf_errors::ExecutionError;
use sheaf_learn_core::algorithm::ProgressMetric;
use sheaf_learn_core::program::reduce_scatter::{ExchangePlan, ExchangeResources};
use sheaf_proto::v1;
use tokio::sync::{mpsc, oneshot, watch};

use super::{KeyedPayload, LoadSnapshot};
use crate::stages::aggregator_handle::{StageAggregator, StageOutput};
use crate::stages::stage_progress::StagePosition;
use crate::stages::stage_timings::StageTimings;

/// An input to the event loop.
#[derive(Debug)]
pub enum LoopInput {
    /// An event that only concerns the scheduler state machine.
    Event(SchedulerEvent),
    /// A worker has connected.
    WorkerJoined {
        /// The worker's handshake message.
        hello: v1::Hello,
        /// The worker's remote address.
        address: String,
        /// Its control stream.
        commands: mpsc::UnboundedSender<Result<v1::JoinClusterResponse, tonic::Status>>,
        /// Receives the id assigned to the worker.
        reply: oneshot::Sender<WorkerId>,
    },
    /// A worker has pushed partials.
    Partials(PushedPartials),
    /// A member of a step loop reports its progress.
    LoopProgress(Box<LoopProgress>),
    /// A worker could not compute a shard.
    ShardFailed {
        /// The reporting worker.
        worker: WorkerId,
        /// The stage.
        stage: StageId,
        /// The fencing token of the assignment.
        token: FencingToken,
        /// The shard that failed.
        shard: u32,
        /// The error.
        error: ExecutionError,
    },
    /// A driver starts a stage.
    OpenStage(Box<StageLaunch>),
    /// The input of a stage's next step is ready.
    StepReady(Box<ReadyStep>),
    /// A stage has serialized its state for a checkpoint.
    StateSaved {
        /// The stage.
        stage: StageId,
        /// The state before the step that was announced last.
        state: Vec<u8>,
    },
    /// A stage has finished.
    StageDone {
        /// The stage.
        stage: StageId,
        /// The output of the stage.
        output: StageOutput,
        /// The report of the last step.
        report: Vec<ProgressMetric>,
    },
    /// A stage has failed.
    StageFailed {
        /// The stage.
        stage: StageId,
        /// The error.
        error: ExecutionError,
    },
    /// A worker requests the input of a step.
    FetchStepInput {
        /// The stage.
        stage: StageId,
        /// The step.
        step: Step,
        /// Receives the step input, or `None` if the step is over.
        reply: oneshot::Sender<Option<Bytes>>,
    },
    /// A worker requests broadcast variables of a stage.
    FetchBroadcastVariables {
        /// The stage.
        stage: StageId,
        /// The indices of the variables. The response may contain only a prefix of them, but at least one.
        range: Range<u32>,
        /// Whether large variables are referenced by content key instead of being sent inline.
        accepts_keys: bool,
        /// Receives the variables, or `None` if the stage is over or the range is out of bounds.
        reply: oneshot::Sender<Option<v1::FetchChaptersResponse>>,
    },
    /// A worker requests a step input, reduce request or broadcast variable by content key. The reply is `None` once
    /// its step or stage is over.
    FetchPayload(String, oneshot::Sender<Option<Bytes>>),
    /// Provides the channel for starting and stopping drivers. It is sent once, when the coordinator becomes the
    /// leader.
    SetDriverChannel(mpsc::UnboundedSender<DriverCommand>),
    /// Requests the list of connected workers.
    ListWorkers(oneshot::Sender<Vec<v1::WorkerSummary>>),
    /// Requests the load since the previous request.
    TakeLoad(oneshot::Sender<LoadSnapshot>),
    /// A worker's heartbeat, with its cache usage.
    Heartbeat(WorkerId, v1::Heartbeat),
    /// A line that a job's Python code has printed on a worker.
    JobOutput(WorkerId, v1::JobOutput),
    /// A driver follows its job's gang from now on.
    OpenGang(JobId, mpsc::UnboundedSender<GangUpdate>),
    /// A driver releases the slots of its job's gang, and no longer follows it.
    CloseGang(JobId),
    /// A driver's command for all nodes of one attempt of its gang.
    NodeCommand(JobId, FencingToken, Box<NodeCommand>),
    /// A report from a node of a gang.
    NodeReport(WorkerId, v1::NodeMessage),
    /// The end of an ad-hoc query that could call Python. Workers treat its ID like a job's.
    PythonQueryEnded(JobId),
    /// Requests a refresh of the gauges. The reply also shows that the loop is responsive.
    RefreshGauges(oneshot::Sender<()>),
    /// Requests the stage timings of a job.
    GetTimings(JobId, oneshot::Sender<Vec<(String, StageTimings)>>),
    /// Requests the reason why a job is waiting.
    GetWaitReason(JobId, oneshot::Sender<Option<WaitReason>>),
    /// Requests the number of jobs of a namespace that are waiting to start.
    CountQueuedJobs(String, oneshot::Sender<usize>),
}

/// News for the driver of a training script.
#[derive(Debug)]
pub enum GangUpdate {
    /// The gang has its slots.
    Started {
        /// Identifies the attempt.
        token: FencingToken,
        /// The worker and the host of each node.
        nodes: Vec<(WorkerId, String)>,
    },
    /// A node of the attempt has sent a report.
    Report {
        /// The node.
        node: u32,
        /// The report as JSON.
        body: Bytes,
    },
    /// The gang has lost its slots, for this reason if it had not given them up.
    Stopped(Option<String>),
}

/// A step that is ready to start.
#[derive(Debug)]
pub struct ReadyStep {
    /// Its stage.
    pub stage: StageId,
    /// The step number that is sent to workers. A repeated attempt at a step gets a new number.
    pub step: Step,
    /// The number of completed steps, which is lower than `step` if attempts were aborted.
    pub completed_steps: u64,
    /// The step input, which is sent to all workers.
    pub step_input: KeyedPayload,
    /// The broadcast variables that were added for this step.
    pub broadcast_variables: Vec<KeyedPayload>,
    /// The partitions of a reduce-scatter step.
    pub exchange: Option<ExchangePlan<Bytes, KeyedPayload>>,
    /// Present if the workers run many steps from this one on. The step input is then the algorithm's state.
    pub step_loop: Option<LoopLease>,
    /// The report of the step that has just been completed, if one has.
    pub report: Option<Vec<ProgressMetric>>,
}

/// The terms of a step loop, in which workers run many steps without the coordinator.
#[derive(Debug, Clone, Copy)]
pub struct LoopLease {
    /// The number of workers.
    pub workers: usize,
    /// The time after which they stop.
    pub duration: Duration,
    /// The number of steps after which they stop.
    pub max_steps: u64,
    /// The resources from which they plan a reduce-scatter among themselves.
    pub resources: ExchangeResources,
}

/// The work of one member of a step loop since its previous report.
#[derive(Debug)]
pub struct LoopProgress {
    /// The member.
    pub worker: WorkerId,
    /// The stage.
    pub stage: StageId,
    /// The number of the loop's first step.
    pub step: Step,
    /// The fencing token of the loop.
    pub token: FencingToken,
    /// Whether the loop has ended, and why.
    pub status: v1::LoopStatus,
    /// The number of completed steps.
    pub steps: u64,
    /// The report of each of these steps, if the worker is the first member.
    pub reports: Vec<Vec<ProgressMetric>>,
    /// The time that the worker spent on each activity.
    pub worker_times: v1::Spent,
    /// The error that ended the loop.
    pub error: Option<ExecutionError>,
}

/// A value that a worker has pushed to the coordinator: a partial, or the reduced result of a partition.
#[derive(Debug)]
pub struct PushedValue {
    /// The part of the step that it is for.
    pub label: ValueLabel,
    /// The serialized value. `None` is an empty leaf of the reduction tree, the fixed order in which partials are
    /// merged.
    pub value: Option<Bytes>,
    /// The hash of `value`.
    pub digest: u64,
}

/// The part of a step that a pushed value is for.
#[derive(Debug)]
pub enum ValueLabel {
    /// A node of the reduction tree.
    Block(ShardBlock),
    /// Any range of shards, for an integer sum.
    Sum(Range<u32>),
    /// A partition of a reduce-scatter step.
    Partition(u32),
}

/// The partials that one worker pushed for one step.
#[derive(Debug)]
pub struct PushedPartials {
    /// The sending worker.
    pub worker: WorkerId,
    /// The stage.
    pub stage: StageId,
    /// The step.
    pub step: Step,
    /// The fencing token of the assignment.
    pub token: FencingToken,
    /// The partials or results.
    pub values: Vec<PushedValue>,
    /// The time that the worker spent on each activity.
    pub worker_times: v1::Spent,
}

/// A driver's request to start a stage.
#[derive(Debug)]
pub struct StageLaunch {
    /// The stage.
    pub stage: StageId,
    /// The phase name shown to users.
    pub phase: String,
    /// Whether the stage may overlap with others of its phase. If so, its steps are not reported individually.
    pub is_concurrent: bool,
    /// The shards or tasks to distribute.
    pub plan: StagePlan,
    /// The document hash of the stage specification.
    pub spec_hash: String,
    /// The scope of the stage's Python calls as JSON, if the job may make any.
    pub user_code_scope: Option<String>,
    /// The job's claim to a share of the workers.
    pub claim: ShareClaim,
    /// The stage specification, which maps a shard to its source rows for error messages.
    pub spec: Arc<StageSpecification>,
    /// The handle to the stage's aggregator thread.
    pub aggregator: StageAggregator,
    /// The position to resume from, which the loop updates for checkpoints. `None` if the stage does not use
    /// checkpoints.
    pub position: Option<watch::Sender<StagePosition>>,
    /// Receives the result of the stage.
    pub reply: oneshot::Sender<Result<FinishedStage, ExecutionError>>,
}

/// A finished stage.
#[derive(Debug, Clone)]
pub struct FinishedStage {
    /// The output of the stage.
    pub output: StageOutput,
    /// The number of completed steps.
    pub steps: u64,
    /// Reports of all steps.
    pub reports: Vec<Vec<ProgressMetric>>,
    /// The timings of the stage.
    pub timings: StageTimings,
}

/// A command from the event loop to the driver supervisor.
#[derive(Debug)]
pub enum DriverCommand {
    /// Starts a driver for the job.
    Start(JobId),
    /// Stops the job's driver and records the outcome.
    Stop(JobId, DriverStopReason),
}

/// The reason for stopping a driver.
#[derive(Debug, Clone)]
pub enum DriverStopReason {
    /// The job failed.
    Fail(ExecutionError),
    /// A user cancelled the job.
    Cancel,
}

/// A handle for sending inputs to the event loop. It is cheap to clone.
#[derive(Debug, Clone)]
pub struct LoopHandle {
    inputs: mpsc::UnboundedSender<LoopInput>,
}

impl LoopHandle {
    /// Sends an input. It is silently dropped if the coordinator has shut down.
    pub fn send(&self, input: LoopInput) {
        let _ = self.inputs.send(input);
    }
}

/// Creates the handle and the input queue of an event loop.
pub fn channel() -> (LoopHandle, mpsc::UnboundedReceiver<LoopInput>) {
    let (inputs, inbox) = mpsc::unbounded_channel();
    (LoopHandle { inputs }, inbox)
}

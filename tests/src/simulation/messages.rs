//! The messages that simulated clients and workers exchange with a coordinator.

use std::ops::Range;
use std::sync::Arc;

use sheaf_cluster_scheduler::{FencingToken, JobId, JobState, StageId, Step, Term, WorkerId};
use sheaf_numeric::reduction_tree::ReductionBlock;

use super::job::JobSubmission;
use super::problem::{BlockPayload, LoopOutput, SimStageSpec};

/// A request from a client.
#[derive(Debug, Clone)]
pub(super) enum ClientRequest {
    Submit(JobSubmission),
    Show(JobId),
    Cancel(JobId),
}

/// A response to a client.
#[derive(Debug, Clone)]
pub(super) enum ClientResponse {
    Accepted,
    State(JobState),
    NotFound,
    Done,
}

/// A control stream frame from the coordinator to a worker.
#[derive(Debug, Clone)]
pub(super) enum CoordinatorFrame {
    Welcome { worker: WorkerId, term: Term },
    Open { stage: StageId, token: FencingToken, prepare: Vec<Range<u32>>, work: SimStageSpec },
    Compute { stage: StageId, step: Step, token: FencingToken, ranges: Vec<Range<u32>>, message: Option<Arc<Vec<u8>>> },
    Loop { stage: StageId, lease: LoopLease },
    Close { stage: StageId },
    Leave { drained: bool },
}

/// The lease of one member of a step loop.
#[derive(Debug, Clone)]
pub(super) struct LoopLease {
    pub step: Step,
    pub token: FencingToken,
    pub work: SimStageSpec,
    pub members: usize,
    pub is_first: bool,
    pub steps: u64,
    /// The algorithm's state, unless the member continues from its previous loop.
    pub state: Option<Arc<Vec<u8>>>,
}

/// A control stream frame from a worker to the coordinator.
#[derive(Debug, Clone)]
pub(super) enum WorkerFrame {
    Hello { threads: u32 },
    Heartbeat,
    Draining,
    Prepared { stage: StageId, token: FencingToken },
    Failed { stage: StageId, token: FencingToken, shard: u32, message: String },
    Returned { stage: StageId, token: FencingToken, shards: Vec<Range<u32>> },
    LoopProgress { stage: StageId, step: Step, token: FencingToken, is_finished: bool },
}

/// The partial results of one step from one worker.
#[derive(Debug, Clone)]
pub(super) struct BlockBatch {
    pub worker: WorkerId,
    pub stage: StageId,
    pub step: Step,
    pub token: FencingToken,
    pub blocks: Vec<(ReductionBlock, BlockPayload)>,
}

/// An RPC from a worker, outside the control stream.
#[derive(Debug, Clone)]
pub(super) struct WorkerCall {
    pub machine: usize,
    pub connection: u64,
    pub number: u64,
    pub request: CallRequest,
}

/// The request of a worker's RPC.
#[derive(Debug, Clone)]
pub(super) enum CallRequest {
    FetchStageSpec { work: SimStageSpec },
    FetchStepInput { stage: StageId, step: Step },
    Push(BlockBatch),
    PushState { stage: StageId, token: FencingToken, output: LoopOutput },
}

/// The response to a worker's RPC.
#[derive(Debug, Clone)]
pub(super) enum CallResponse {
    StageSpec(SimStageSpec),
    StepInput(Option<Arc<Vec<u8>>>),
    Pushed,
}

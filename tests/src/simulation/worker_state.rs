//! The state of a simulated [worker](super::worker): its machine, process, session and tasks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use sheaf_cluster_scheduler::{FencingToken, StageId, Step, Term, WorkerId};
use sheaf_numeric::reduction_tree::ReductionBlock;

use super::event_queue::{EventOwner, SimEvent};
use super::messages::LoopLease;
use super::network_state::NetworkLink;
use super::problem::{BlockPayload, SimStageSpec};

/// A machine that can run a worker.
#[derive(Debug, Default)]
pub(super) struct WorkerMachine {
    pub incarnation: u32,
    pub process: Option<SimWorkerProcess>,
    /// The events that are deferred while the process is suspended. `None` if it is not suspended.
    pub backlog: Option<Vec<(EventOwner, SimEvent)>>,
    pub link: NetworkLink,
    /// The factor by which the machine computes more slowly than usual.
    pub slowdown: u64,
    /// The clock drift: the actual heartbeat interval, per mille of the nominal one.
    pub drift: u64,
    /// Whether the spill directory is full.
    pub spill_full: bool,
    pub threads: u32,
}

impl WorkerMachine {
    pub fn new(threads: u32, drift: u64) -> Self {
        Self { threads, drift, slowdown: 1, ..Self::default() }
    }

    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    pub fn session(&mut self) -> Option<&mut Session> {
        self.process.as_mut()?.session.as_mut()
    }

    pub fn loops(&mut self) -> Option<&mut BTreeMap<StageId, MemberLoop>> {
        Some(&mut self.session()?.loops)
    }

    pub fn is_in_loop(&mut self) -> bool {
        self.loops().is_some_and(|loops| loops.values().any(|run| !run.is_finished))
    }

    /// Returns the current session if it uses the given connection.
    pub fn session_for(&mut self, connection: u64) -> Option<&mut Session> {
        self.session().filter(|session| session.connection == connection)
    }

    /// Returns the connection of the worker process, if it has one.
    pub fn connection(&self) -> Option<u64> {
        Some(self.process.as_ref()?.session.as_ref()?.connection)
    }
}

/// A worker process.
#[derive(Debug, Default)]
pub(super) struct SimWorkerProcess {
    pub session: Option<Session>,
    pub draining: bool,
    /// The encoded shards in the cache, as (problem, shard).
    pub cache: BTreeSet<(usize, u32)>,
    /// The term of the latest leader that the process has served.
    pub term: Term,
    pub last_id: u64,
}

/// The state of a worker while it is connected to a coordinator.
#[derive(Debug)]
pub(super) struct Session {
    pub connection: u64,
    pub worker: Option<WorkerId>,
    pub stages: BTreeMap<StageId, WorkerStage>,
    pub tasks: BTreeMap<u64, Task>,
    pub pending_calls: BTreeMap<u64, CallPurpose>,
    pub loops: BTreeMap<StageId, MemberLoop>,
}

/// A worker's latest step loop in a stage.
#[derive(Debug)]
pub(super) struct MemberLoop {
    pub lease: LoopLease,
    pub completed_steps: u64,
    pub is_finished: bool,
}

/// The stage or task that is waiting for the response to an RPC.
#[derive(Debug, Clone)]
pub(super) enum CallPurpose {
    Stage(StageId),
    StepInput(u64),
    Push(u64),
    LoopState(StageId, FencingToken),
}

/// A stage that is open on a worker.
#[derive(Debug, Default)]
pub(super) struct WorkerStage {
    pub spec: Option<SimStageSpec>,
    /// The `WorkerStage` frames that are waiting for the stage specification.
    pub pending_opens: Vec<(FencingToken, Vec<Range<u32>>)>,
    /// The tasks that are waiting for the stage specification.
    pub waiting: Vec<u64>,
    /// The tasks that are ready to run. They run one at a time.
    pub queue: VecDeque<u64>,
    pub busy: bool,
}

/// A shard assignment in progress.
#[derive(Debug)]
pub(super) struct Task {
    pub stage: StageId,
    pub step: Step,
    pub token: FencingToken,
    pub ranges: Vec<Range<u32>>,
    pub message: Option<Arc<Vec<u8>>>,
    pub pushes: VecDeque<Vec<(ReductionBlock, BlockPayload)>>,
}

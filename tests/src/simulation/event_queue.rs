//! The event queue of the discrete-event simulation. Events with the same time are delivered in insertion order, so a
//! run depends only on its seed.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use sheaf_cluster_scheduler::{CheckpointLocation, FencingToken, JobId, JobOutcome, StageId, Term};

use super::job::JobSubmission;
use super::messages::{CallResponse, ClientRequest, ClientResponse, WorkerCall};
use super::raft::RaftMessage;
use super::store::StoreWrite;

/// The process that receives an event. Events for a dead process are dropped. Events for a suspended process are
/// delivered when it resumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EventOwner {
    /// No process. Faults, repairs and client events are always delivered.
    Environment,
    /// A coordinator process, identified by its node and its incarnation number.
    Coordinator(usize, u32),
    /// The tasks of one leadership term, identified by the node and the Raft term. They stop when the term ends.
    Leader(usize, u64),
    /// A worker process, identified by its machine and its incarnation number.
    Worker(usize, u32),
}

/// An event in the simulation.
#[derive(Debug)]
pub(super) enum SimEvent {
    /// The next frame of a control stream arrives.
    Frame { connection: u64, up: bool },
    /// A worker's RPC arrives at the coordinator.
    Call(WorkerCall),
    /// The response to a worker's RPC arrives.
    Reply { connection: u64, call: u64, reply: CallResponse },
    /// One side notices that the connection is closed.
    ConnectionClosed { connection: u64 },
    /// A partition has outlasted the keep-alive timeout, so both sides close the connection.
    KeepaliveTimeout { machine: usize, partition: u64 },
    /// A worker tries to connect to the leader.
    Connect,
    /// A worker's heartbeat is due.
    HeartbeatDue { connection: u64 },
    /// A worker has opened a stage and loaded its shards.
    StageOpened { connection: u64, stage: StageId, token: FencingToken },
    /// A worker has finished computing a shard assignment.
    Computed { connection: u64, task: u64 },
    /// A member of a step loop reports its progress.
    LoopReportDue { connection: u64, stage: StageId, token: FencingToken },
    /// The drain timeout of a worker expires.
    DrainTimeout,
    /// A leader's event loop ticks.
    Tick,
    /// A member of the Raft group checks its timers.
    RaftTick,
    /// A message from another member of the Raft group arrives.
    Raft(RaftMessage),
    /// A write reaches the object store.
    StoreWrite(Box<PendingWrite>),
    /// The pending log entries have been synced to disk.
    LogSynced,
    /// A stage's aggregator processes its next command.
    AggregatorTurn { stage: StageId, driver_id: u64 },
    /// An object store operation or other delay in the coordinator has finished.
    Continue(Continuation),
    /// A random fault is injected.
    InjectFault,
    /// The chaos period ends.
    EndChaos,
    /// A fault is repaired.
    Repair(FaultRepair),
    /// A client takes its next action.
    Client(usize, ClientAction),
    /// A client's request arrives.
    Request { client: usize, number: u64, request: ClientRequest },
    /// The response to a client's request arrives.
    Response { client: usize, number: u64, job: Option<JobId>, response: ClientResponse },
}

/// The action to take when a log write, a quorum round, an object store operation or a delay has finished. It replaces
/// an `await` in the real coordinator.
#[derive(Debug, Clone)]
pub(super) enum Continuation {
    /// The new term is committed: start leading.
    Lead,
    /// A quorum has confirmed the leader: send the write to the store.
    SendWrite(Box<PendingWrite>),
    /// A quorum has confirmed the leader: read the job's record.
    ReadJob(JobRead),
    /// The job specification is stored: propose the job to the log.
    SpecStored { client: usize, number: u64, submission: JobSubmission },
    /// The job is in the log: queue it and respond to the client.
    Submitted { client: usize, number: u64, submission: JobSubmission },
    /// The cancellation request is in the log.
    Cancelled { client: usize, number: u64, job: JobId },
    /// The scheduler has started a job.
    StartDriver { job: JobId },
    /// The scheduler has failed or canceled a job.
    StopDriver { job: JobId, outcome: JobOutcome },
    /// A driver continues.
    Driver { job: JobId, driver_id: u64 },
    /// A checkpoint's object is stored: propose its pointer.
    StateStored { stage: StageId, driver_id: u64, step: u64, state: CheckpointLocation },
    /// A checkpoint is committed: delete the object that it supersedes.
    CheckpointCommitted { stage: StageId, driver_id: u64, superseded: Option<String> },
    /// The job's result is stored: log the end of the job.
    ResultStored { job: JobId, outcome: JobOutcome },
    /// The end of the job is in the log.
    Ended { job: JobId, outcome: JobOutcome },
}

/// A write that has not reached the store yet.
#[derive(Debug, Clone)]
pub(super) struct PendingWrite {
    pub write: StoreWrite,
    /// The term that made the write, and its epoch.
    pub writer: EventOwner,
    pub epoch: Term,
    /// Whether a later leader had already been elected when the lease check began.
    pub was_deposed: bool,
    pub continuation: Option<Continuation>,
}

/// A client's request that begins with a linearizable read of its job's record.
#[derive(Debug, Clone)]
pub(super) struct JobRead {
    pub client: usize,
    pub number: u64,
    pub job: JobId,
    /// Whether the client wants to cancel the job, and not just to see its state.
    pub cancels: bool,
    /// The number of entries that were committed when the request arrived. Only the invariants use it.
    pub committed_before: usize,
}

/// The next action of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientAction {
    Submit,
    PollStatus,
    Cancel,
    /// Checks whether the request with this number has timed out.
    CheckTimeout(u64),
}

/// The repair of an injected fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FaultRepair {
    /// A worker process starts on its machine.
    StartWorker(usize),
    /// A coordinator process starts on its machine.
    StartCoordinator(usize),
    /// A suspended worker resumes.
    ResumeWorker(usize, u32),
    /// A suspended coordinator resumes.
    ResumeCoordinator(usize, u32),
    /// The partition of a worker machine heals.
    HealPartition(usize, u64),
    /// A partition between coordinators heals.
    HealPeerPartition(u64),
    /// A slow worker returns to normal speed.
    RestoreSpeed(usize),
    /// A coordinator's disk returns to normal speed and has free space again.
    RestoreLogDisk(usize),
    /// A worker's spill directory has free space again.
    FreeSpillSpace(usize),
}

#[derive(Debug)]
struct ScheduledEvent {
    at: u64,
    sequence: u64,
    owner: EventOwner,
    event: SimEvent,
}

impl PartialEq for ScheduledEvent {
    fn eq(&self, other: &Self) -> bool {
        self.sequence == other.sequence
    }
}

impl Eq for ScheduledEvent {}

impl PartialOrd for ScheduledEvent {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for ScheduledEvent {
    fn cmp(&self, other: &Self) -> Ordering {
        // `BinaryHeap` is a max-heap, so reverse the order to pop the earliest event first.
        (other.at, other.sequence).cmp(&(self.at, self.sequence))
    }
}

/// The pending events, ordered by time.
#[derive(Debug, Default)]
pub(super) struct SimEventQueue {
    heap: BinaryHeap<ScheduledEvent>,
    next_sequence: u64,
}

impl SimEventQueue {
    pub fn push(&mut self, at: u64, owner: EventOwner, event: SimEvent) {
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        self.heap.push(ScheduledEvent { at, sequence, owner, event });
    }

    pub fn pop(&mut self) -> Option<(u64, EventOwner, SimEvent)> {
        self.heap.pop().map(|scheduled| (scheduled.at, scheduled.owner, scheduled.event))
    }
}

//! The event queue of the discrete-event simulation. Events with the same time are delivered in insertion order, so a
//! run depends only on its seed.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use sheaf_cluster::{FencingToken, JobId, StageId};

use super::clients::{ClientAction, ClientRequest, ClientResponse};
use super::coordinator::Continuation;
use super::fencing::PendingWrite;
use super::network::{CallResponse, WorkerCall};
use super::raft::RaftMessage;

/// One millisecond. Simulated time is measured in microseconds.
pub(super) const MS: u64 = 1_000;
/// One second.
pub(super) const SECOND: u64 = 1_000_000;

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

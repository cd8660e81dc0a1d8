//! The event queue of the discrete-event simulation. Events with the same time are delivered in insertion order, so a
//! run depends only on its seed.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use sheaf_cluster::{JobId, Stage, Token};

use super::clients::{Answer, Errand, Request};
use super::coordinator::Then;
use super::network::{Call, Reply};

/// One millisecond. Simulated time is measured in microseconds.
pub(super) const MS: u64 = 1_000;
/// One second.
pub(super) const SECOND: u64 = 1_000_000;

/// The process that receives an event. Events for a dead process are dropped. Events for a suspended process are
/// delivered when it resumes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    /// No process. Faults, repairs and client events are always delivered.
    Nature,
    /// A coordinator process, identified by its incarnation number.
    Coordinator(u32),
    /// A worker process, identified by its machine and its incarnation number.
    Worker(usize, u32),
}

/// An event in the simulation.
#[derive(Debug)]
pub(super) enum Happening {
    /// The next frame of a control stream arrives.
    Frame { connection: u64, up: bool },
    /// A worker's RPC arrives at the coordinator.
    Call(Call),
    /// The response to a worker's RPC arrives.
    Reply { connection: u64, call: u64, reply: Reply },
    /// One side notices that the connection is closed.
    Broken { connection: u64 },
    /// A partition has outlasted the keep-alive timeout, so both sides close the connection.
    Keepalive { machine: usize, cut: u64 },
    /// A worker tries to connect to the coordinator.
    Connect,
    /// A worker's heartbeat is due.
    Beat { connection: u64 },
    /// A worker has opened a stage and loaded its shards.
    Opened { connection: u64, stage: Stage, token: Token },
    /// A worker has finished computing a shard assignment.
    Computed { connection: u64, task: u64 },
    /// The drain timeout of a worker expires.
    GiveUp,
    /// The coordinator's clock ticks.
    Tick,
    /// The pending log entries have been synced to disk.
    Synced,
    /// A stage's aggregator processes its next command.
    Host { stage: Stage, life: u64 },
    /// An object store operation or other delay in the coordinator has finished.
    Done(Then),
    /// A random fault is injected.
    Strike,
    /// The chaos period ends.
    Calm,
    /// A fault is repaired.
    Mend(Mend),
    /// A client takes its next action.
    Client(usize, Errand),
    /// A client's request arrives.
    Request { client: usize, number: u64, request: Request },
    /// The response to a client's request arrives.
    Answer { client: usize, number: u64, job: Option<JobId>, answer: Answer },
}

/// The repair of an injected fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mend {
    /// A worker process starts on its machine.
    Worker(usize),
    /// The coordinator starts.
    Coordinator,
    /// A suspended worker resumes.
    GoOn(usize, u32),
    /// A suspended coordinator resumes.
    CoordinatorGoesOn(u32),
    /// A network partition heals.
    Path(usize, u64),
    /// A slow worker returns to normal speed.
    Quick(usize),
    /// The log's disk returns to normal speed and has free space again.
    Disk,
    /// A worker's spill directory has free space again.
    Spill(usize),
}

#[derive(Debug)]
struct Due {
    at: u64,
    number: u64,
    owner: Owner,
    what: Happening,
}

impl PartialEq for Due {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

impl Eq for Due {}

impl PartialOrd for Due {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Due {
    fn cmp(&self, other: &Self) -> Ordering {
        // `BinaryHeap` is a max-heap, so reverse the order to pop the earliest event first.
        (other.at, other.number).cmp(&(self.at, self.number))
    }
}

/// The pending events, ordered by time.
#[derive(Debug, Default)]
pub(super) struct Agenda {
    due: BinaryHeap<Due>,
    next: u64,
}

impl Agenda {
    pub fn push(&mut self, at: u64, owner: Owner, what: Happening) {
        let number = self.next;
        self.next += 1;
        self.due.push(Due { at, number, owner, what });
    }

    pub fn pop(&mut self) -> Option<(u64, Owner, Happening)> {
        self.due.pop().map(|due| (due.at, due.owner, due.what))
    }
}

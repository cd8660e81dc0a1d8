//! The state of a simulated [coordinator](super::coordinator): its machine and its leadership term.

use std::collections::{BTreeMap, BTreeSet};

use sheaf_cluster_scheduler::{JobId, ReplicatedState, StageId, WorkerId};

use super::disk::SimLogDisk;
use super::driver_state::SimDriver;
use super::event_queue::{Continuation, EventOwner, SimEvent};
use super::mutation::SimMutation;
use super::raft::RaftNode;
use super::rng::SeededRng;
use super::scheduler::SchedulerUnderTest;
use super::stage_state::StageEntry;

/// A coordinator's machine, which outlives its processes.
#[derive(Debug)]
pub(super) struct CoordinatorMachine {
    pub incarnation: u32,
    /// Whether a process is running.
    pub is_up: bool,
    /// The events that are deferred while the process is suspended. `None` if it is not suspended.
    pub backlog: Option<Vec<(EventOwner, SimEvent)>>,
    /// The offset of its wall clock, in milliseconds. Raft and the lease use a monotonic clock, which has none.
    pub skew: i64,
    pub disk: SimLogDisk,
    pub raft: RaftNode,
    /// The process's replica of the state, which is the result of applying the first `applied` entries.
    pub durable: ReplicatedState,
    pub applied: usize,
    /// The state of the current term, if the process believes that it is the leader.
    pub leader: Option<LeaderState>,
}

impl CoordinatorMachine {
    pub fn new(seed: u64, node: usize, group_size: usize, mutation: Option<SimMutation>) -> Self {
        let mut raft = RaftNode::new(node, group_size, SeededRng::new(seed, &format!("raft {node}")));
        if mutation == Some(SimMutation::CommitWithoutQuorum) {
            raft.commit_quorum = 1;
        }
        Self {
            incarnation: 0,
            is_up: false,
            backlog: None,
            skew: 0,
            disk: SimLogDisk::new(SeededRng::new(seed, &format!("disk {node}"))),
            raft,
            durable: ReplicatedState::default(),
            applied: 0,
            leader: None,
        }
    }

    /// Returns the Raft term in which the coordinator accepts workers and clients, if it does.
    pub fn serving_term(&self) -> Option<u64> {
        self.leader.as_ref().filter(|leader| leader.scheduler.is_some()).map(|leader| leader.raft_term)
    }
}

/// The in-memory state of one leadership term, which is lost when the leader steps down or crashes.
#[derive(Debug, Default)]
pub(super) struct LeaderState {
    pub raft_term: u64,
    /// The scheduler state machine. It exists once the term's first entry is committed.
    pub scheduler: Option<SchedulerUnderTest>,
    /// The continuations that wait for a log entry, by its position.
    pub proposals: BTreeMap<usize, Continuation>,
    /// The continuations that wait for a quorum round, each with the earliest time at which that round may have begun.
    pub confirmations: Vec<(u64, Continuation)>,
    pub last_worker: u64,
    pub sessions: BTreeMap<WorkerId, u64>,
    pub stages: BTreeMap<StageId, StageEntry>,
    pub drivers: BTreeMap<JobId, SimDriver>,
    /// The jobs whose drivers have been started and not yet stopped.
    pub stoppable_jobs: BTreeSet<JobId>,
    /// The ID of the most recently started driver. IDs distinguish the events of a stopped driver from those of its
    /// successor.
    pub last_driver_id: u64,
    /// The clients that are notified when a job ends.
    pub watchers: BTreeSet<(JobId, usize)>,
    pub job_logs_stored_at: u64,
}

impl LeaderState {
    pub fn new(raft_term: u64) -> Self {
        Self { raft_term, ..Self::default() }
    }
}

/// The winner of the election with the highest term so far. The term is 0 before the first election.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct LatestElection {
    pub node: usize,
    pub raft_term: u64,
}

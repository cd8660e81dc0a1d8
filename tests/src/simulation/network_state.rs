//! The state of the simulated [network](super::network): connections, delays and partitions.

use std::collections::{BTreeMap, VecDeque};

use sheaf_cluster_scheduler::WorkerId;

use super::event_queue::{EventOwner, SimEvent};
use super::messages::{CoordinatorFrame, WorkerFrame};
use super::rng::SeededRng;
use super::time::{MS, SECOND};

/// A connection between a worker process and a leader.
#[derive(Debug)]
pub(super) struct SimConnection {
    pub machine: usize,
    pub worker: EventOwner,
    pub coordinator: EventOwner,
    /// The worker ID that the coordinator assigned.
    pub id: Option<WorkerId>,
    pub up: VecDeque<WorkerFrame>,
    pub down: VecDeque<CoordinatorFrame>,
    /// Whether the connection is still open on the worker's side.
    pub worker_side: bool,
    /// Whether the connection is still open on the coordinator's side.
    pub coordinator_side: bool,
    /// The arrival time of the latest upstream frame. Later frames never arrive before it.
    pub last_up: u64,
    pub last_down: u64,
}

/// The network link of one worker machine.
#[derive(Debug, Default)]
pub(super) struct NetworkLink {
    /// The ID of the partition that blocks the upstream direction, if any.
    pub up: Option<u64>,
    /// The ID of the partition that blocks the downstream direction, if any.
    pub down: Option<u64>,
    /// The events that a partition is holding back. The flag is `true` for upstream events.
    pub held: Vec<(bool, EventOwner, SimEvent)>,
}

impl NetworkLink {
    pub fn is_partitioned(&self) -> bool {
        self.up.is_some() || self.down.is_some()
    }

    pub fn blocks(&self, up: bool) -> bool {
        if up { self.up.is_some() } else { self.down.is_some() }
    }
}

/// All connections, and the network conditions of this run.
#[derive(Debug)]
pub(super) struct SimNetwork {
    pub rng: SeededRng,
    pub connections: BTreeMap<u64, SimConnection>,
    /// The mean delay in microseconds. Actual delays range from 0.5 to 1.5 times this value.
    pub delay: u64,
    /// The probability that a message is delayed by up to a second, per mille.
    pub slow_messages_per_mille: u64,
    /// The probability that an RPC arrives twice, per mille.
    pub duplicate_calls_per_mille: u64,
    /// The partitions between coordinators by ID, each with the directed links (from, to) that it cuts.
    pub peer_partitions: BTreeMap<u64, Vec<(usize, usize)>>,
    pub next_id: u64,
}

impl SimNetwork {
    pub fn new(rng: SeededRng, delay: u64, slow_messages_per_mille: u64, duplicate_calls_per_mille: u64) -> Self {
        let (connections, peer_partitions) = (BTreeMap::new(), BTreeMap::new());
        Self { rng, connections, delay, slow_messages_per_mille, duplicate_calls_per_mille, peer_partitions, next_id: 1 }
    }

    /// Cuts directed links between coordinators, and returns the ID of the partition.
    pub fn partition_peers(&mut self, links: Vec<(usize, usize)>) -> u64 {
        let partition = self.next_id;
        self.next_id += 1;
        self.peer_partitions.insert(partition, links);
        partition
    }

    pub fn is_peer_link_cut(&self, from: usize, to: usize) -> bool {
        self.peer_partitions.values().any(|links| links.contains(&(from, to)))
    }

    pub fn delay(&mut self) -> u64 {
        if self.rng.chance(self.slow_messages_per_mille) {
            return self.rng.between(10 * MS, SECOND);
        }
        self.delay / 2 + self.rng.below(self.delay + 1)
    }
}

//! The simulated network between the workers and the coordinators, and among the coordinators.
//!
//! Control streams deliver their frames in order. RPCs may be reordered and duplicated. The link of a worker machine
//! can be partitioned in one or both directions. "Up" is the direction from a worker to a coordinator. Raft messages
//! may be reordered, and each direction between two coordinators can be cut separately.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use sheaf_cluster::{FencingToken, StageId, Step, Term, WorkerId};
use sheaf_numeric::reduction_tree::ReductionBlock;

use super::event_queue::{EventOwner, MS, SECOND, SimEvent};
use super::problem::{BlockPayload, LoopOutput, SimStageSpec};
use super::rng::SeededRng;
use super::world::SimWorld;

/// A partition that lasts longer than this closes the affected connections.
const KEEPALIVE_TIMEOUT: u64 = 15 * SECOND;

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
    last_up: u64,
    last_down: u64,
}

/// The network link of one worker machine.
#[derive(Debug, Default)]
pub(super) struct NetworkLink {
    /// The ID of the partition that blocks the upstream direction, if any.
    pub up: Option<u64>,
    /// The ID of the partition that blocks the downstream direction, if any.
    pub down: Option<u64>,
    /// The events that a partition is holding back. The flag is `true` for upstream events.
    held: Vec<(bool, EventOwner, SimEvent)>,
}

impl NetworkLink {
    pub fn is_partitioned(&self) -> bool {
        self.up.is_some() || self.down.is_some()
    }

    fn blocks(&self, up: bool) -> bool {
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
    next_id: u64,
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

impl SimWorld {
    /// Opens a connection between a worker process and a leader, and returns its ID.
    pub fn connect(&mut self, machine: usize, worker: EventOwner, coordinator: EventOwner) -> u64 {
        let number = self.network.next_id;
        self.network.next_id += 1;
        let connection = SimConnection {
            machine,
            worker,
            coordinator,
            id: None,
            up: VecDeque::new(),
            down: VecDeque::new(),
            worker_side: true,
            coordinator_side: true,
            last_up: 0,
            last_down: 0,
        };
        self.network.connections.insert(number, connection);
        number
    }

    /// Sends a frame to the coordinator. The frame is dropped if the worker has closed the connection.
    pub fn send_up(&mut self, connection: u64, frame: WorkerFrame) {
        let delay = self.network.delay();
        let Some(link) = self.network.connections.get_mut(&connection).filter(|link| link.worker_side) else { return };
        link.up.push_back(frame);
        link.last_up = link.last_up.max(self.now + delay);
        self.queue.push(link.last_up, link.coordinator, SimEvent::Frame { connection, up: true });
    }

    /// Sends a frame to the worker. The frame is dropped if the coordinator has closed the connection.
    pub fn send_down(&mut self, connection: u64, frame: CoordinatorFrame) {
        let delay = self.network.delay();
        let Some(link) = self.network.connections.get_mut(&connection).filter(|link| link.coordinator_side) else { return };
        link.down.push_back(frame);
        link.last_down = link.last_down.max(self.now + delay);
        self.queue.push(link.last_down, link.worker, SimEvent::Frame { connection, up: false });
    }

    /// Sends an RPC to the worker's leader. Occasionally a duplicate arrives later.
    pub fn send_call(&mut self, call: WorkerCall) {
        let Some(leader) = self.network.connections.get(&call.connection).map(|link| link.coordinator) else { return };
        let copies = 1 + u64::from(self.network.rng.chance(self.network.duplicate_calls_per_mille));
        for copy in 0..copies {
            let extra_delay = if copy > 0 { self.network.rng.between(0, 8 * SECOND) } else { 0 };
            let at = self.now + self.network.delay() + extra_delay;
            if copy > 0 {
                self.counts.record_fault("duplicate call");
                // A duplicate that a middlebox delayed reaches the latest leader, which may be another one.
                self.queue.push(at, EventOwner::Environment, SimEvent::Call(call.clone()));
            } else {
                self.queue.push(at, leader, SimEvent::Call(call.clone()));
            }
        }
    }

    /// Responds to an RPC, unless it was meant for another leader.
    pub fn send_reply(&mut self, call: &WorkerCall, reply: CallResponse) {
        let (delay, leader) = (self.network.delay(), self.term_owner());
        let link = self.network.connections.get(&call.connection);
        let Some(link) = link.filter(|link| link.worker_side && link.coordinator == leader) else { return };
        let (connection, call) = (call.connection, call.number);
        self.queue.push(self.now + delay, link.worker, SimEvent::Reply { connection, call, reply });
    }

    /// Closes one side of a connection. The other side notices after a network delay or, if `silent`, after the
    /// keep-alive timeout.
    pub fn close_connection(&mut self, connection: u64, by_worker: bool, silent: bool) {
        let delay = self.network.delay();
        let Some(link) = self.network.connections.get_mut(&connection) else { return };
        let peer = if by_worker { link.coordinator } else { link.worker };
        let peer_is_open = if by_worker { link.coordinator_side } else { link.worker_side };
        if by_worker {
            link.worker_side = false;
        } else {
            link.coordinator_side = false;
        }
        if peer_is_open {
            let last = if by_worker { link.last_up } else { link.last_down };
            // A machine that loses power sends no reset, so the peer only finds out through its keep-alive.
            let delay = if silent { KEEPALIVE_TIMEOUT } else { delay };
            self.queue.push(last.max(self.now + delay), peer, SimEvent::ConnectionClosed { connection });
        } else {
            self.network.connections.remove(&connection);
        }
    }

    /// Resets a connection on both sides.
    pub fn reset_connection(&mut self, connection: u64) {
        let Some(link) = self.network.connections.get(&connection) else { return };
        let sides = [(link.worker, link.worker_side), (link.coordinator, link.coordinator_side)];
        for (owner, _) in sides.into_iter().filter(|(_, is_open)| *is_open) {
            let delay = self.network.delay();
            self.queue.push(self.now + delay, owner, SimEvent::ConnectionClosed { connection });
        }
    }

    /// Blocks one or both directions of a machine's link, and returns the ID of the partition.
    pub fn start_partition(&mut self, machine: usize, up: bool, down: bool) -> u64 {
        let cut = self.network.next_id;
        self.network.next_id += 1;
        let path = &mut self.machines[machine].link;
        path.up = if up { Some(cut) } else { path.up };
        path.down = if down { Some(cut) } else { path.down };
        self.queue.push(
            self.now + KEEPALIVE_TIMEOUT,
            EventOwner::Environment,
            SimEvent::KeepaliveTimeout { machine, partition: cut },
        );
        cut
    }

    /// Ends a partition and delivers the events that it held back.
    pub fn heal_partition(&mut self, machine: usize, partition: u64) {
        let path = &mut self.machines[machine].link;
        path.up = path.up.filter(|id| *id != partition);
        path.down = path.down.filter(|id| *id != partition);
        let (up, down) = (path.up.is_some(), path.down.is_some());
        let (released, held) =
            std::mem::take(&mut path.held).into_iter().partition(|(is_up, ..)| !if *is_up { up } else { down });
        path.held = held;
        let released: Vec<(bool, EventOwner, SimEvent)> = released;
        for (_, owner, event) in released {
            // Add a retransmission delay. Frames stay in order, because they are taken from the connection's queue.
            let delay = self.network.rng.below(200 * MS);
            self.queue.push(self.now + delay, owner, event);
        }
    }

    /// Closes a machine's connections on both sides if the partition is still in place when the keep-alive times out.
    pub fn handle_keepalive_timeout(&mut self, machine: usize, partition: u64) {
        let path = &mut self.machines[machine].link;
        if path.up != Some(partition) && path.down != Some(partition) {
            return;
        }
        path.held.clear();
        let affected: Vec<u64> =
            self.network.connections.iter().filter(|(_, link)| link.machine == machine).map(|(number, _)| *number).collect();
        for connection in affected {
            let link = &self.network.connections[&connection];
            let sides = [(link.worker, link.worker_side), (link.coordinator, link.coordinator_side)];
            for (owner, _) in sides.into_iter().filter(|(_, is_open)| *is_open) {
                self.deliver(owner, SimEvent::ConnectionClosed { connection });
            }
        }
    }

    /// Returns the event if it can be delivered. If a partition blocks it, stores it for later and returns `None`.
    pub fn hold_if_partitioned(&mut self, owner: EventOwner, event: SimEvent) -> Option<(EventOwner, SimEvent)> {
        let route = match &event {
            SimEvent::Frame { connection, up } => self.machine_of(*connection).map(|machine| (machine, *up)),
            SimEvent::ConnectionClosed { connection } => {
                self.machine_of(*connection).map(|machine| (machine, matches!(owner, EventOwner::Leader(..))))
            }
            SimEvent::Reply { connection, .. } => self.machine_of(*connection).map(|machine| (machine, false)),
            SimEvent::Call(call) => Some((call.machine, true)),
            _ => None,
        };
        match route {
            Some((machine, up)) if self.machines[machine].link.blocks(up) => {
                self.machines[machine].link.held.push((up, owner, event));
                None
            }
            _ => Some((owner, event)),
        }
    }

    fn machine_of(&self, connection: u64) -> Option<usize> {
        self.network.connections.get(&connection).map(|link| link.machine)
    }
}

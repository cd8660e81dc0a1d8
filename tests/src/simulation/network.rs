//! The simulated network between the workers and the coordinator.
//!
//! Control streams deliver their frames in order. RPCs may be reordered and duplicated. The link of a worker machine
//! can be partitioned in one or both directions. "Up" is the direction from a worker to the coordinator.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use sheaf_cluster::{Stage, Step, Token, WorkerId};
use sheaf_learn::tree::Block;

use super::agenda::{Happening, MS, Owner, SECOND};
use super::problem::{Payload, Work};
use super::rng::Rng;
use super::world::World;

/// A partition that lasts longer than this closes the affected connections.
const KEEPALIVE: u64 = 15 * SECOND;

/// A control stream frame from the coordinator to a worker.
#[derive(Debug, Clone)]
pub(super) enum Down {
    Welcome { worker: WorkerId },
    Open { stage: Stage, token: Token, prepare: Vec<Range<u32>>, work: Work },
    Compute { stage: Stage, step: Step, token: Token, ranges: Vec<Range<u32>>, message: Option<Arc<Vec<u8>>> },
    Close { stage: Stage },
    Leave { drained: bool },
}

/// A control stream frame from a worker to the coordinator.
#[derive(Debug, Clone)]
pub(super) enum Up {
    Hello { threads: u32 },
    Heartbeat,
    Leaving,
    Prepared { stage: Stage, token: Token },
    Failed { stage: Stage, token: Token, shard: u32, message: String },
    Returned { stage: Stage, token: Token, shards: Vec<Range<u32>> },
}

/// The partial results of one step from one worker.
#[derive(Debug, Clone)]
pub(super) struct Blocks {
    pub worker: WorkerId,
    pub stage: Stage,
    pub step: Step,
    pub token: Token,
    pub blocks: Vec<(Block, Payload)>,
}

/// An RPC from a worker, outside the control stream.
#[derive(Debug, Clone)]
pub(super) struct Call {
    pub machine: usize,
    pub connection: u64,
    pub number: u64,
    pub ask: Ask,
}

/// The request of a worker's RPC.
#[derive(Debug, Clone)]
pub(super) enum Ask {
    Document { work: Work },
    Message { stage: Stage, step: Step },
    Push(Blocks),
}

/// The response to a worker's RPC.
#[derive(Debug, Clone)]
pub(super) enum Reply {
    Document(Work),
    Message(Option<Arc<Vec<u8>>>),
    Pushed,
}

/// A connection between a worker process and a coordinator process.
#[derive(Debug)]
pub(super) struct Connection {
    pub machine: usize,
    pub worker: Owner,
    pub coordinator: Owner,
    /// The worker ID that the coordinator assigned.
    pub id: Option<WorkerId>,
    pub up: VecDeque<Up>,
    pub down: VecDeque<Down>,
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
pub(super) struct Path {
    /// The ID of the partition that blocks the upstream direction, if any.
    pub up: Option<u64>,
    /// The ID of the partition that blocks the downstream direction, if any.
    pub down: Option<u64>,
    /// The events that a partition is holding back. The flag is `true` for upstream events.
    held: Vec<(bool, Owner, Happening)>,
}

impl Path {
    pub fn is_cut(&self) -> bool {
        self.up.is_some() || self.down.is_some()
    }

    fn blocks(&self, up: bool) -> bool {
        if up { self.up.is_some() } else { self.down.is_some() }
    }
}

/// All connections, and the network conditions of this run.
#[derive(Debug)]
pub(super) struct Network {
    pub rng: Rng,
    pub connections: BTreeMap<u64, Connection>,
    /// The mean delay in microseconds. Actual delays range from 0.5 to 1.5 times this value.
    pub delay: u64,
    /// The probability that a message is delayed by up to a second, per mille.
    pub laggards: u64,
    /// The probability that an RPC arrives twice, per mille.
    pub duplicates: u64,
    next: u64,
}

impl Network {
    pub fn new(rng: Rng, delay: u64, laggards: u64, duplicates: u64) -> Self {
        Self { rng, connections: BTreeMap::new(), delay, laggards, duplicates, next: 1 }
    }

    pub fn delay(&mut self) -> u64 {
        if self.rng.chance(self.laggards) {
            return self.rng.between(10 * MS, SECOND);
        }
        self.delay / 2 + self.rng.below(self.delay + 1)
    }
}

impl World {
    /// Opens a connection between a worker process and a coordinator process, and returns its ID.
    pub fn connect(&mut self, machine: usize, worker: Owner, coordinator: Owner) -> u64 {
        let number = self.network.next;
        self.network.next += 1;
        let connection = Connection {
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
    pub fn send_up(&mut self, connection: u64, frame: Up) {
        let delay = self.network.delay();
        let Some(wire) = self.network.connections.get_mut(&connection).filter(|wire| wire.worker_side) else { return };
        wire.up.push_back(frame);
        wire.last_up = wire.last_up.max(self.now + delay);
        self.agenda.push(wire.last_up, wire.coordinator, Happening::Frame { connection, up: true });
    }

    /// Sends a frame to the worker. The frame is dropped if the coordinator has closed the connection.
    pub fn send_down(&mut self, connection: u64, frame: Down) {
        let delay = self.network.delay();
        let Some(wire) = self.network.connections.get_mut(&connection).filter(|wire| wire.coordinator_side) else { return };
        wire.down.push_back(frame);
        wire.last_down = wire.last_down.max(self.now + delay);
        self.agenda.push(wire.last_down, wire.worker, Happening::Frame { connection, up: false });
    }

    /// Sends an RPC to the current coordinator. Occasionally a duplicate arrives later.
    pub fn send_call(&mut self, call: Call) {
        let Some(incarnation) = self.coordinator.serving() else { return };
        let times = 1 + u64::from(self.network.rng.chance(self.network.duplicates));
        for time in 0..times {
            let late = if time > 0 { self.network.rng.between(0, 8 * SECOND) } else { 0 };
            let at = self.now + self.network.delay() + late;
            if time > 0 {
                self.counts.fault("duplicate call");
                // A duplicate that a middlebox delayed may reach the next coordinator process.
                self.agenda.push(at, Owner::Nature, Happening::Call(call.clone()));
            } else {
                self.agenda.push(at, Owner::Coordinator(incarnation), Happening::Call(call.clone()));
            }
        }
    }

    pub fn send_reply(&mut self, call: &Call, reply: Reply) {
        let delay = self.network.delay();
        let Some(wire) = self.network.connections.get(&call.connection).filter(|wire| wire.worker_side) else { return };
        let (connection, call) = (call.connection, call.number);
        self.agenda.push(self.now + delay, wire.worker, Happening::Reply { connection, call, reply });
    }

    /// Closes one side of a connection. The other side notices after a network delay or, if `silent`, after the
    /// keep-alive timeout.
    pub fn hang_up(&mut self, connection: u64, by_worker: bool, silent: bool) {
        let delay = self.network.delay();
        let Some(wire) = self.network.connections.get_mut(&connection) else { return };
        let other = if by_worker { wire.coordinator } else { wire.worker };
        let listens = if by_worker { wire.coordinator_side } else { wire.worker_side };
        if by_worker {
            wire.worker_side = false;
        } else {
            wire.coordinator_side = false;
        }
        if listens {
            let last = if by_worker { wire.last_up } else { wire.last_down };
            // A machine that loses power sends no reset, so the peer only finds out through its keep-alive.
            let delay = if silent { KEEPALIVE } else { delay };
            self.agenda.push(last.max(self.now + delay), other, Happening::Broken { connection });
        } else {
            self.network.connections.remove(&connection);
        }
    }

    /// Resets a connection on both sides.
    pub fn reset(&mut self, connection: u64) {
        let Some(wire) = self.network.connections.get(&connection) else { return };
        let sides = [(wire.worker, wire.worker_side), (wire.coordinator, wire.coordinator_side)];
        for (owner, _) in sides.into_iter().filter(|(_, holds)| *holds) {
            let delay = self.network.delay();
            self.agenda.push(self.now + delay, owner, Happening::Broken { connection });
        }
    }

    /// Blocks one or both directions of a machine's link, and returns the ID of the partition.
    pub fn cut(&mut self, machine: usize, up: bool, down: bool) -> u64 {
        let cut = self.network.next;
        self.network.next += 1;
        let path = &mut self.machines[machine].path;
        path.up = if up { Some(cut) } else { path.up };
        path.down = if down { Some(cut) } else { path.down };
        self.agenda.push(self.now + KEEPALIVE, Owner::Nature, Happening::Keepalive { machine, cut });
        cut
    }

    /// Ends a partition and delivers the events that it held back.
    pub fn mend_path(&mut self, machine: usize, cut: u64) {
        let path = &mut self.machines[machine].path;
        path.up = path.up.filter(|by| *by != cut);
        path.down = path.down.filter(|by| *by != cut);
        let (up, down) = (path.up.is_some(), path.down.is_some());
        let (free, held) = std::mem::take(&mut path.held).into_iter().partition(|(is_up, ..)| !if *is_up { up } else { down });
        path.held = held;
        let free: Vec<(bool, Owner, Happening)> = free;
        for (_, owner, what) in free {
            // Add a retransmission delay. Frames stay in order, because they are taken from the connection's queue.
            let late = self.network.rng.below(200 * MS);
            self.agenda.push(self.now + late, owner, what);
        }
    }

    /// Closes a machine's connections on both sides if the partition is still in place when the keep-alive times out.
    pub fn keepalive(&mut self, machine: usize, cut: u64) {
        let path = &mut self.machines[machine].path;
        if path.up != Some(cut) && path.down != Some(cut) {
            return;
        }
        path.held.clear();
        let over: Vec<u64> =
            self.network.connections.iter().filter(|(_, wire)| wire.machine == machine).map(|(number, _)| *number).collect();
        for connection in over {
            let wire = &self.network.connections[&connection];
            let sides = [(wire.worker, wire.worker_side), (wire.coordinator, wire.coordinator_side)];
            for (owner, _) in sides.into_iter().filter(|(_, holds)| *holds) {
                self.deliver(owner, Happening::Broken { connection });
            }
        }
    }

    /// Returns the event if it can be delivered. If a partition blocks it, stores it for later and returns `None`.
    pub fn is_held(&mut self, owner: Owner, what: Happening) -> Option<(Owner, Happening)> {
        let route = match &what {
            Happening::Frame { connection, up } => self.machine_of(*connection).map(|machine| (machine, *up)),
            Happening::Broken { connection } => {
                self.machine_of(*connection).map(|machine| (machine, matches!(owner, Owner::Coordinator(_))))
            }
            Happening::Reply { connection, .. } => self.machine_of(*connection).map(|machine| (machine, false)),
            Happening::Call(call) => Some((call.machine, true)),
            _ => None,
        };
        match route {
            Some((machine, up)) if self.machines[machine].path.blocks(up) => {
                self.machines[machine].path.held.push((up, owner, what));
                None
            }
            _ => Some((owner, what)),
        }
    }

    fn machine_of(&self, connection: u64) -> Option<usize> {
        self.network.connections.get(&connection).map(|wire| wire.machine)
    }
}

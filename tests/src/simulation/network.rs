//! The simulated network between the workers and the coordinators, and among the coordinators.
//!
//! Control streams deliver their frames in order. RPCs may be reordered and duplicated. The link of a worker machine
//! can be partitioned in one or both directions. "Up" is the direction from a worker to a coordinator. Raft messages
//! may be reordered, and each direction between two coordinators can be cut separately.

use std::collections::VecDeque;

use super::event_queue::{EventOwner, SimEvent};
use super::messages::{CallResponse, CoordinatorFrame, WorkerCall, WorkerFrame};
use super::network_state::SimConnection;
use super::time::{MS, SECOND};
use super::world::SimWorld;

/// A partition that lasts longer than this closes the affected connections.
const KEEPALIVE_TIMEOUT: u64 = 15 * SECOND;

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

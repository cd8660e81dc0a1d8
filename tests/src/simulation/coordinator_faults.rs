//! Faults of the coordinators: crashes, pauses, clock jumps, disk failures and partitions of the Raft group.
//!
//! Besides the faults at random times, a coordinator can be killed or suspended at the points where that matters most:
//! between two writes, and between the lease check and the write that it allows.

use super::event_queue::FaultRepair;
use super::profile::Fault;
use super::store::StoreWrite;
use super::time::{MS, SECOND};
use super::world::SimWorld;

impl SimWorld {
    /// Injects a fault into a running coordinator, which is most often the leader. Returns `false` if there is none.
    pub fn inject_coordinator_fault(&mut self, fault: Fault) -> bool {
        let running: Vec<usize> = (0..self.coordinators.len()).filter(|node| self.coordinators[*node].is_up).collect();
        let Some(random_node) = self.fault_rng.pick(&running) else { return false };
        let leader = self.latest_election.node;
        self.node = if running.contains(&leader) && self.fault_rng.chance(600) { leader } else { random_node };
        let machine = &mut self.coordinators[self.node];
        match fault {
            Fault::KillCoordinator => self.crash_coordinator(),
            Fault::StopCoordinator => {
                let duration = self.fault_rng.between(200 * MS, 15 * SECOND);
                return self.suspend_coordinator(duration);
            }
            Fault::JumpForward => machine.skew += self.fault_rng.between(100, 30_000) as i64,
            Fault::JumpBack => machine.skew -= self.fault_rng.between(100, 30_000) as i64,
            Fault::SlowDisk => {
                machine.disk.slowdown = self.fault_rng.between(20, 400);
                self.schedule_repair(SECOND, 8 * SECOND, FaultRepair::RestoreLogDisk(self.node));
            }
            Fault::FullDisk => {
                machine.disk.full = true;
                self.schedule_repair(SECOND, 8 * SECOND, FaultRepair::RestoreLogDisk(self.node));
            }
            _ => return false,
        }
        true
    }

    /// Partitions the Raft group. Workers, clients and the store can still reach every member. Returns `false` if the
    /// group has one member or no leader.
    pub fn inject_group_fault(&mut self, fault: Fault) -> bool {
        self.node = self.latest_election.node;
        let (leader, size) = (self.node, self.coordinators.len());
        if size == 1 || self.leader().is_none() {
            return false;
        }
        let duration = self.fault_rng.between(SECOND, 12 * SECOND);
        match fault {
            Fault::IsolateLeader => self.cut_peer_links(duration, |from, to| from == leader || to == leader),
            Fault::CutFromLeader => self.cut_peer_links(duration, |from, _| from == leader),
            Fault::CutToLeader => self.cut_peer_links(duration, |_, to| to == leader),
            Fault::SplitGroup => {
                // Each bit puts one member on one side. Neither side is empty.
                let sides = self.fault_rng.between(1, (1_u64 << size) - 2);
                self.cut_peer_links(duration, |from, to| (sides >> from) & 1 != (sides >> to) & 1);
            }
            Fault::CutOnePeerLink => {
                let sender = self.fault_rng.below(size as u64) as usize;
                let receiver = (sender + 1 + self.fault_rng.below(size as u64 - 1) as usize) % size;
                self.cut_peer_links(duration, |from, to| (from, to) == (sender, receiver));
            }
            Fault::FreezeLeader => return self.freeze_leader(/* isolate */ true),
            _ => return false,
        }
        true
    }

    /// Randomly crashes the acting coordinator between two writes, such as between storing an object and committing its
    /// pointer. Returns whether it crashed.
    pub fn maybe_crash_coordinator(&mut self) -> bool {
        let dies = !self.chaos_ended && self.fault_rng.chance(self.profile.crash_points);
        if dies {
            self.crash_coordinator();
            self.counts.record_fault("coordinator killed between two writes");
        }
        dies
    }

    /// Randomly suspends the acting leader after its lease check has allowed a write.
    pub fn maybe_suspend_before_write(&mut self, write: &StoreWrite) {
        // A job writes to the model registry only once, so that write needs a higher probability.
        let weight = if matches!(write, StoreWrite::CreateVersion { .. }) { 4 } else { 1 };
        if self.chaos_ended || !self.fault_rng.chance(weight * self.profile.pause_points) {
            return;
        }
        let isolate = self.fault_rng.chance(500);
        if self.freeze_leader(isolate) {
            self.counts.record_fault("leader suspended after a lease check");
        }
    }

    /// Suspends the acting leader for so long that it is usually replaced. If `isolate` is set, it also hears nothing
    /// from its peers until some time after it has resumed, so it goes on as the leader.
    fn freeze_leader(&mut self, isolate: bool) -> bool {
        let (leader, pause) = (self.node, self.fault_rng.between(3 * SECOND, 8 * SECOND));
        let is_suspended = self.suspend_coordinator(pause);
        if is_suspended && isolate {
            let duration = pause + self.fault_rng.between(SECOND, 6 * SECOND);
            self.cut_peer_links(duration, |from, to| from == leader || to == leader);
        }
        is_suspended
    }

    /// Drops all messages on the directed links between members for which `is_cut(from, to)` is true.
    fn cut_peer_links(&mut self, duration: u64, is_cut: impl Fn(usize, usize) -> bool) {
        let size = self.coordinators.len();
        let pairs = (0..size).flat_map(|from| (0..size).map(move |to| (from, to)));
        let links: Vec<(usize, usize)> = pairs.filter(|(from, to)| from != to && is_cut(*from, *to)).collect();
        note!(self, "the links {links:?} between coordinators are cut for {} ms", duration / MS);
        let partition = self.network.partition_peers(links);
        self.schedule_repair(duration, duration, FaultRepair::HealPeerPartition(partition));
    }

    fn crash_coordinator(&mut self) {
        note!(self, "coordinator {} is killed", self.node);
        let silent = self.fault_rng.chance(100);
        self.kill_coordinator(silent);
        self.counts.coordinator_restarts += 1;
        self.schedule_repair(200 * MS, 4 * SECOND, FaultRepair::StartCoordinator(self.node));
    }

    fn suspend_coordinator(&mut self, duration: u64) -> bool {
        let machine = &mut self.coordinators[self.node];
        if machine.backlog.is_some() {
            return false;
        }
        machine.backlog = Some(Vec::new());
        let repair = FaultRepair::ResumeCoordinator(self.node, machine.incarnation);
        note!(self, "coordinator {} is suspended for {} ms", self.node, duration / MS);
        self.schedule_repair(duration, duration, repair);
        true
    }

    pub fn resume_coordinator(&mut self, node: usize, incarnation: u32) {
        self.node = node;
        let machine = &mut self.coordinators[node];
        if machine.incarnation != incarnation {
            return;
        }
        let Some(backlog) = machine.backlog.take() else { return };
        note!(self, "coordinator {node} resumes");
        backlog.into_iter().for_each(|(owner, event)| self.queue.push(self.now, owner, event));
        if self.chaos_ended || !self.is_deposed() {
            return;
        }
        // Make some workers of the new leader reconnect, so that they may find the deposed one.
        for machine in 0..self.machines.len() {
            if self.fault_rng.chance(500)
                && let Some(connection) = self.machines[machine].connection()
            {
                self.counts.record_fault(Fault::ResetConnection.name());
                self.reset_connection(connection);
            }
        }
    }
}

//! Fault injection during the chaos period, and the repair of all faults when it ends.

use sheaf_cluster_scheduler::{CheckpointLocation, SchedulerEvent};

use super::coverage::FailoverSituation;
use super::event_queue::{EventOwner, FaultRepair, SimEvent};
use super::profile::Fault;
use super::store::StoreWrite;
use super::time::{MS, SECOND};
use super::worker_state::WorkerMachine;
use super::world::SimWorld;

/// The maximum number of worker machines.
const MAX_MACHINES: usize = 9;

impl SimWorld {
    /// Injects a random fault and schedules the next one.
    pub fn inject_random_fault(&mut self) {
        if self.chaos_ended {
            return;
        }
        let at = self.now + 1 + self.fault_rng.below(2 * self.profile.fault_interval);
        self.queue.push(at, EventOwner::Environment, SimEvent::InjectFault);
        let Some(fault) = self.profile.clone().pick_fault(&mut self.fault_rng) else { return };
        if self.inject(fault) {
            self.counts.record_fault(fault.name());
            note!(self, "fault: {}", fault.name());
        }
    }

    /// Injects a fault. Returns `false` if it has no possible target.
    fn inject(&mut self, fault: Fault) -> bool {
        match fault {
            Fault::KillCoordinator
            | Fault::StopCoordinator
            | Fault::JumpForward
            | Fault::JumpBack
            | Fault::SlowDisk
            | Fault::FullDisk => self.inject_coordinator_fault(fault),
            Fault::IsolateLeader
            | Fault::CutFromLeader
            | Fault::CutToLeader
            | Fault::SplitGroup
            | Fault::CutOnePeerLink
            | Fault::FreezeLeader => self.inject_group_fault(fault),
            Fault::DamageCheckpoint => self.corrupt_checkpoint(),
            Fault::AddWorker => self.add_worker(),
            Fault::KillAllWorkers => {
                let up = self.machines_up();
                up.iter().for_each(|machine| self.crash_worker(*machine, false));
                !up.is_empty()
            }
            _ => {
                let up = self.machines_up();
                let Some(machine) = self.fault_rng.pick(&up) else { return false };
                self.inject_worker_fault(machine, fault)
            }
        }
    }

    fn inject_worker_fault(&mut self, machine: usize, fault: Fault) -> bool {
        match fault {
            Fault::KillWorker => self.crash_worker(machine, false),
            Fault::PowerOff => self.crash_worker(machine, true),
            Fault::StopWorker => return self.suspend_worker(machine),
            Fault::SlowWorker => {
                self.machines[machine].slowdown = self.fault_rng.between(3, 12);
                self.schedule_repair(2 * SECOND, 20 * SECOND, FaultRepair::RestoreSpeed(machine));
            }
            Fault::SpillFull => {
                self.machines[machine].spill_full = true;
                self.schedule_repair(SECOND, 8 * SECOND, FaultRepair::FreeSpillSpace(machine));
            }
            Fault::DrainWorker => {
                self.drain_worker(machine);
                if !self.fault_rng.chance(self.profile.no_restart_per_mille) {
                    self.schedule_repair(SECOND, 10 * SECOND, FaultRepair::StartWorker(machine));
                }
            }
            Fault::DrainByAdmin => return self.drain_by_admin(machine),
            Fault::CutBoth | Fault::CutUp | Fault::CutDown => {
                let partition = self.start_partition(machine, fault != Fault::CutDown, fault != Fault::CutUp);
                self.schedule_repair(200 * MS, 25 * SECOND, FaultRepair::HealPartition(machine, partition));
            }
            Fault::ResetConnection => match self.machines[machine].connection() {
                Some(connection) => self.reset_connection(connection),
                None => return false,
            },
            _ => return false,
        }
        true
    }

    /// Schedules a repair after a random delay between `low` and `high`.
    pub fn schedule_repair(&mut self, low: u64, high: u64, repair: FaultRepair) {
        let at = self.now + self.fault_rng.between(low, high);
        self.queue.push(at, EventOwner::Environment, SimEvent::Repair(repair));
    }

    fn machines_up(&self) -> Vec<usize> {
        (0..self.machines.len()).filter(|machine| self.machines[*machine].is_up()).collect()
    }

    fn crash_worker(&mut self, machine: usize, silent: bool) {
        if self.machines[machine].is_in_loop() {
            self.counts.record_situation(FailoverSituation::KillInLoop);
        }
        self.kill_worker(machine, silent);
        if !self.fault_rng.chance(self.profile.no_restart_per_mille) {
            self.schedule_repair(200 * MS, 4 * SECOND, FaultRepair::StartWorker(machine));
        }
    }

    fn suspend_worker(&mut self, machine: usize) -> bool {
        let host = &mut self.machines[machine];
        if host.backlog.is_some() {
            return false;
        }
        if host.is_in_loop() {
            self.counts.record_situation(FailoverSituation::PauseInLoop);
        }
        host.backlog = Some(Vec::new());
        let incarnation = host.incarnation;
        self.schedule_repair(200 * MS, 25 * SECOND, FaultRepair::ResumeWorker(machine, incarnation));
        true
    }

    fn drain_by_admin(&mut self, machine: usize) -> bool {
        let link = self.machines[machine].connection().and_then(|number| self.network.connections.get(&number));
        let link = link.filter(|link| self.responsive_leaders().contains(&link.coordinator));
        let Some((Some(worker), EventOwner::Leader(node, _))) = link.map(|link| (link.id, link.coordinator)) else {
            return false;
        };
        self.node = node;
        self.send_to_scheduler(SchedulerEvent::DrainRequested { worker }, None);
        if !self.fault_rng.chance(self.profile.no_restart_per_mille) {
            self.schedule_repair(5 * SECOND, 15 * SECOND, FaultRepair::StartWorker(machine));
        }
        true
    }

    fn add_worker(&mut self) -> bool {
        if self.machines.len() >= MAX_MACHINES {
            return false;
        }
        if self.machines.iter_mut().any(WorkerMachine::is_in_loop) {
            self.counts.record_situation(FailoverSituation::JoinInLoop);
        }
        let (threads, drift) = (self.fault_rng.between(1, 4) as u32, self.fault_rng.between(700, 1300));
        self.machines.push(WorkerMachine::new(threads, drift));
        self.boot_worker(self.machines.len() - 1);
        true
    }

    /// Corrupts or deletes the object of a job's latest checkpoint.
    fn corrupt_checkpoint(&mut self) -> bool {
        let jobs = &self.checker.reference.committed.jobs;
        let mut objects = jobs.iter().filter_map(|(job, record)| match &record.checkpoints.values().next_back()?.state {
            CheckpointLocation::Object { hash: name, .. } => Some((job.clone(), name.clone())),
            CheckpointLocation::Inline(_) => None,
        });
        let Some((job, name)) = objects.next_back() else { return false };
        if self.fault_rng.chance(500) {
            self.store.corrupt(&job, &name);
        } else {
            self.store.apply(StoreWrite::DeleteFile { job, name });
        }
        true
    }

    pub fn repair(&mut self, mend: FaultRepair) {
        match mend {
            FaultRepair::StartWorker(machine) => {
                // During the chaos period, skip the restart if the old worker is still running, such as while it
                // drains.
                if self.machines[machine].is_up() && !self.chaos_ended {
                    return;
                }
                self.boot_worker(machine);
            }
            FaultRepair::StartCoordinator(node) => {
                self.node = node;
                self.boot_coordinator();
            }
            FaultRepair::ResumeWorker(machine, incarnation) => self.resume_worker(machine, incarnation),
            FaultRepair::ResumeCoordinator(node, incarnation) => self.resume_coordinator(node, incarnation),
            FaultRepair::HealPartition(machine, cut) => self.heal_partition(machine, cut),
            FaultRepair::HealPeerPartition(partition) => {
                self.network.peer_partitions.remove(&partition);
            }
            FaultRepair::RestoreSpeed(machine) => self.machines[machine].slowdown = 1,
            FaultRepair::RestoreLogDisk(node) => {
                let disk = &mut self.coordinators[node].disk;
                (disk.full, disk.slowdown) = (false, 1);
            }
            FaultRepair::FreeSpillSpace(machine) => self.machines[machine].spill_full = false,
        }
    }

    fn resume_worker(&mut self, machine: usize, incarnation: u32) {
        let host = &mut self.machines[machine];
        if host.incarnation == incarnation {
            let backlog = host.backlog.take().unwrap_or_default();
            backlog.into_iter().for_each(|(owner, event)| self.queue.push(self.now, owner, event));
        }
    }

    /// Ends the chaos period and repairs all faults.
    pub fn end_chaos(&mut self) {
        note!(self, "the chaos period ends");
        self.chaos_ended = true;
        self.network.peer_partitions.clear();
        for machine in 0..self.machines.len() {
            let path = &self.machines[machine].link;
            let partitions: Vec<u64> = path.up.into_iter().chain(path.down).collect();
            partitions.into_iter().for_each(|partition| self.heal_partition(machine, partition));
            self.repair(FaultRepair::RestoreSpeed(machine));
            self.repair(FaultRepair::FreeSpillSpace(machine));
            self.resume_worker(machine, self.machines[machine].incarnation);
            if !self.machines[machine].is_up() {
                self.schedule_repair(0, SECOND, FaultRepair::StartWorker(machine));
            }
        }
        for node in 0..self.coordinators.len() {
            self.repair(FaultRepair::RestoreLogDisk(node));
            self.resume_coordinator(node, self.coordinators[node].incarnation);
            if !self.coordinators[node].is_up {
                self.schedule_repair(0, SECOND, FaultRepair::StartCoordinator(node));
            }
        }
    }
}

//! Gang scheduling: the processes of a training script get all their slots together, or none.
//!
//! A *gang* consists of equally large *nodes*, each of which runs on one worker. A process occupies some of that worker's
//! threads and, if it needs one, a GPU. Gangs exclude each other from these slots; other work shares the cores with them.
//!
//! A waiting gang holds nothing, so gangs cannot deadlock. While it waits, no gang behind it starts on a worker that it
//! could use, and only [`MAX_OVERTAKES`] later ones can get ahead of it, so it cannot starve either.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::capabilities::WorkerRequirement;
use crate::command::{GangCommand, SchedulerCommand};
use crate::fair_share::ShareClaim;
use crate::id::{JobId, WorkerId};
use crate::job_queue::{GangSlots, WaitReason};
use crate::lease::TokenIssuer;
use crate::membership::{WorkerMembership, WorkerState};

/// The number of later gangs that may start before a waiting one, through their share or their priority.
pub const MAX_OVERTAKES: u32 = 8;

/// The processes that a job wants to run together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GangRequest {
    /// The number of processes.
    pub processes: u32,
    /// The size of each node, which divides `processes`. The default is the largest that fits.
    pub processes_per_node: Option<u32>,
    /// The number of threads of each process.
    pub threads: u32,
    /// Whether each process has a GPU.
    pub needs_gpu: bool,
    /// The job's claim to a share of the workers.
    pub claim: ShareClaim,
}

/// An event of a job's gang.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GangEvent {
    /// The job needs slots. If it has some, its processes have ended, and it goes to the front of the queue.
    Requested(GangRequest),
    /// Whether an autoscaler launches the workers that the gang lacks. If so, the gang keeps its place in the queue.
    WorkersExpected(bool),
    /// The gang has committed a checkpoint, so it can leave a draining worker without losing work.
    Checkpointed,
    /// The job needs no more slots.
    Released,
}

#[derive(Debug, Clone)]
struct Gang {
    request: GangRequest,
    requirement: WorkerRequirement,
    /// The position in the order of arrival.
    arrival: u64,
    overtakes: u32,
    expects_workers: bool,
    /// The worker of each node. It is empty while the gang waits.
    nodes: Vec<WorkerId>,
}

/// The threads and GPUs that gangs occupy on one worker.
#[derive(Debug, Clone, Copy, Default)]
struct OccupiedSlots {
    threads: u32,
    gpus: u32,
}

impl Gang {
    /// Returns the number of its processes that fit on a worker, in whole nodes if their size is given.
    fn count_slots(&self, worker: &WorkerState, occupied: OccupiedSlots) -> u32 {
        if worker.draining || worker.timed_out || !worker.capabilities.satisfies(&self.requirement) {
            return 0;
        }
        let mut slots = worker.threads.saturating_sub(occupied.threads) / self.request.threads.max(1);
        if self.request.needs_gpu {
            slots = slots.min(worker.capabilities.gpus.saturating_sub(occupied.gpus));
        }
        slots - slots % self.request.processes_per_node.unwrap_or(1).max(1)
    }

    /// Returns the slots that it could use if no other gang were running.
    fn measure_slots(&self, workers: &WorkerMembership) -> GangSlots {
        let counts = || workers.iter().map(|(_, worker)| self.count_slots(worker, OccupiedSlots::default()));
        GangSlots { needed: self.request.processes, total: counts().sum(), per_worker: counts().max().unwrap_or(0) }
    }

    /// Returns the number of workers that its processes fill, if they are like the best one that is connected.
    fn count_filled_workers(&self, workers: &WorkerMembership) -> f64 {
        let GangSlots { needed, per_worker, .. } = self.measure_slots(workers);
        if per_worker == 0 { 0.0 } else { f64::from(needed) / f64::from(per_worker) }
    }

    /// Chooses the worker of each node, given the free slots of each. Large nodes communicate least over the network, and
    /// filling the fullest workers first keeps others whole for large nodes, or lets the cluster shrink.
    fn place(&self, mut free_slots: Vec<(WorkerId, u32)>) -> Option<Vec<WorkerId>> {
        let GangRequest { processes, processes_per_node, .. } = self.request;
        free_slots.sort_by_key(|(worker, slots)| (*slots, *worker));

        let largest = free_slots.last()?.1.min(processes);
        let is_allowed = |size: &u32| processes.is_multiple_of(*size) && processes_per_node.is_none_or(|given| given == *size);
        (1..=largest).rev().filter(is_allowed).find_map(|size| {
            let node_count = (processes / size) as usize;
            let places = free_slots.iter().flat_map(|(worker, slots)| std::iter::repeat_n(*worker, (slots / size) as usize));
            let nodes: Vec<WorkerId> = places.take(node_count).collect();
            (nodes.len() == node_count).then_some(nodes)
        })
    }
}

/// The waiting and the running gangs.
#[derive(Debug, Clone, Default)]
pub(crate) struct GangQueue {
    gangs: BTreeMap<JobId, Gang>,
    arrivals: u64,
}

impl GangQueue {
    pub fn request(&mut self, job: JobId, request: GangRequest, requirement: WorkerRequirement, out: &mut Vec<SchedulerCommand>) {
        if let Some(gang) = self.gangs.get_mut(&job) {
            return stop_attempt(&job, gang, None, out);
        }
        self.arrivals += 1;
        let arrival = self.arrivals;
        self.gangs.insert(job, Gang { request, requirement, arrival, overtakes: 0, expects_workers: false, nodes: Vec::new() });
    }

    pub fn expect_workers(&mut self, job: &JobId, expects_workers: bool) {
        if let Some(gang) = self.gangs.get_mut(job) {
            gang.expects_workers = expects_workers;
        }
    }

    pub fn release(&mut self, job: &JobId, out: &mut Vec<SchedulerCommand>) {
        if let Some(mut gang) = self.gangs.remove(job) {
            stop_attempt(job, &mut gang, None, out);
        }
    }

    /// Interrupts the gangs that have a node on a worker that has left.
    pub fn remove_worker(&mut self, worker: WorkerId, reason: &str, out: &mut Vec<SchedulerCommand>) {
        for (job, gang) in self.gangs.iter_mut().filter(|(_, gang)| gang.nodes.contains(&worker)) {
            stop_attempt(job, gang, Some(format!("worker {worker} was lost: {reason}")), out);
        }
    }

    /// Interrupts a gang if it has a node on a draining worker.
    pub fn leave_draining_workers(&mut self, job: &JobId, workers: &WorkerMembership, out: &mut Vec<SchedulerCommand>) {
        let Some(gang) = self.gangs.get_mut(job) else { return };
        if let Some(worker) = gang.nodes.iter().copied().find(|worker| workers.draining().contains(worker)) {
            stop_attempt(job, gang, Some(format!("worker {worker} is draining")), out);
        }
    }

    pub fn uses_worker(&self, worker: WorkerId) -> bool {
        self.gangs.values().any(|gang| gang.nodes.contains(&worker))
    }

    /// Starts the waiting gangs that may start.
    pub fn start_gangs(&mut self, workers: &WorkerMembership, tokens: &mut TokenIssuer, out: &mut Vec<SchedulerCommand>) {
        while let Some((job, arrival, nodes)) = self.find_next(workers) {
            for (other_job, gang) in &mut self.gangs {
                if *other_job == job {
                    gang.nodes.clone_from(&nodes);
                } else if gang.nodes.is_empty() && gang.arrival < arrival {
                    gang.overtakes = MAX_OVERTAKES.min(gang.overtakes + 1);
                }
            }
            out.push(SchedulerCommand::Gang { job, command: GangCommand::Start { token: tokens.issue(), nodes } });
        }
    }

    /// Returns the waiting gangs in the order in which they may start.
    fn list_waiting(&self) -> Vec<(&JobId, &Gang)> {
        let mut waiting: Vec<(&JobId, &Gang)> = self.gangs.iter().filter(|(_, gang)| gang.nodes.is_empty()).collect();
        waiting.sort_by_cached_key(|(_, gang)| {
            let claim = &gang.request.claim;
            let rank = (gang.overtakes < MAX_OVERTAKES).then(|| (self.measure_usage(claim), Reverse(claim.priority)));
            (rank, gang.arrival)
        });
        waiting
    }

    pub fn list_waiting_jobs(&self) -> Vec<JobId> {
        self.list_waiting().into_iter().map(|(job, _)| job.clone()).collect()
    }

    /// Returns the first gang of the queue that fits on workers which no gang before it is waiting for.
    fn find_next(&self, workers: &WorkerMembership) -> Option<(JobId, u64, Vec<WorkerId>)> {
        let mut waiting = self.list_waiting();
        // A gang that is too large for a cluster that does not grow must not keep the others waiting.
        waiting.retain(|(_, gang)| gang.expects_workers || gang.measure_slots(workers).total >= gang.request.processes);

        let occupied = self.list_occupied_slots();
        let mut awaited = BTreeSet::new();
        for (job, gang) in waiting {
            let available = workers.iter().filter(|(id, _)| !awaited.contains(id));
            let count_free = |(id, worker)| (id, gang.count_slots(worker, occupied.get(&id).copied().unwrap_or_default()));
            if let Some(nodes) = gang.place(available.map(count_free).collect()) {
                return Some((job.clone(), gang.arrival, nodes));
            }
            let usable = workers.iter().filter(|(_, worker)| gang.count_slots(worker, OccupiedSlots::default()) > 0);
            awaited.extend(usable.map(|(id, _)| id));
        }
        None
    }

    /// Returns the threads of a namespace's running gangs per unit of its weight, in fixed point.
    fn measure_usage(&self, claim: &ShareClaim) -> u64 {
        let running = self.gangs.values().filter(|gang| !gang.nodes.is_empty());
        let own = running.map(|gang| &gang.request).filter(|request| request.claim.namespace == claim.namespace);
        let threads: u64 = own.map(|request| u64::from(request.processes) * u64::from(request.threads)).sum();
        (threads << 16) / u64::from(claim.weight.max(1))
    }

    fn list_occupied_slots(&self) -> BTreeMap<WorkerId, OccupiedSlots> {
        let mut occupied: BTreeMap<WorkerId, OccupiedSlots> = BTreeMap::new();
        for gang in self.gangs.values() {
            for worker in &gang.nodes {
                let processes = gang.request.processes / gang.nodes.len() as u32;
                let slots = occupied.entry(*worker).or_default();
                slots.threads += processes * gang.request.threads;
                slots.gpus += if gang.request.needs_gpu { processes } else { 0 };
            }
        }
        occupied
    }

    pub fn wait_reason(&self, job: &JobId, workers: &WorkerMembership) -> Option<WaitReason> {
        let gang = self.gangs.get(job).filter(|gang| gang.nodes.is_empty())?;
        Some(WaitReason::GangSlots(gang.measure_slots(workers)))
    }

    /// Returns the number of workers that a job's gang needs.
    pub fn estimate_workers(&self, job: &JobId, workers: &WorkerMembership) -> f64 {
        let Some(gang) = self.gangs.get(job) else { return 0.0 };
        let filled = gang.count_filled_workers(workers);
        let in_pool = || self.gangs.values().filter(|other| other.requirement.pool == gang.requirement.pool);
        let waiting = in_pool().filter(|other| other.nodes.is_empty() && other.expects_workers);
        if filled == 0.0 || waiting.map(|other| other.arrival).min() != Some(gang.arrival) {
            return filled;
        }

        // The autoscaler counts every worker as a whole one. One waiting gang therefore also asks for the parts that it
        // cannot use although no gang runs in them: what the lesser workers lack, and gaps that are too small for it.
        let (occupied, per_worker) = (self.list_occupied_slots(), gang.measure_slots(workers).per_worker);
        let unusable: u32 = workers
            .iter()
            .filter(|(_, worker)| !worker.draining && gang.requirement.allows_pool(&worker.capabilities.pool))
            .map(|(id, worker)| per_worker - gang.count_slots(worker, occupied.get(&id).copied().unwrap_or_default()))
            .sum();
        let running = in_pool().filter(|other| !other.nodes.is_empty());
        let used: f64 = running.map(|other| other.count_filled_workers(workers)).sum();
        filled + (f64::from(unusable) / f64::from(per_worker) - used).max(0.0)
    }
}

/// Frees the slots of a running gang, and moves it to the front of the queue.
fn stop_attempt(job: &JobId, gang: &mut Gang, interruption: Option<String>, out: &mut Vec<SchedulerCommand>) {
    if !std::mem::take(&mut gang.nodes).is_empty() {
        gang.overtakes = MAX_OVERTAKES;
        out.push(SchedulerCommand::Gang { job: job.clone(), command: GangCommand::Stop { interruption } });
    }
}

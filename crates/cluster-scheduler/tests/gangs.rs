//! Gang scheduling: placement, order, and a seeded simulation which shows that gangs neither deadlock nor starve.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use sheaf_cluster_scheduler::gang::{GangEvent, GangRequest, MAX_OVERTAKES};
use sheaf_cluster_scheduler::{
    GangCommand, GangSlots, JobId, Millis, SchedulerCommand, SchedulerEvent, SchedulerStateMachine, SchedulingOptions,
    ShareClaim, Term, WaitReason, WorkerCapabilities, WorkerId,
};

/// A scheduler, and what its commands say about the cluster.
struct Cluster {
    scheduler: SchedulerStateMachine,
    /// The threads and the GPUs of each worker.
    workers: BTreeMap<WorkerId, (u32, u32)>,
    draining: BTreeSet<WorkerId>,
    requests: BTreeMap<JobId, GangRequest>,
    running: BTreeMap<JobId, Vec<WorkerId>>,
    starts: Vec<JobId>,
    worker_count: u64,
}

fn request(processes: u32, namespace: &str, priority: i32) -> GangRequest {
    let claim = ShareClaim { namespace: namespace.to_owned(), weight: 1, priority };
    GangRequest { processes, processes_per_node: None, threads: 1, needs_gpu: false, claim }
}

impl Cluster {
    fn new(threads: &[u32]) -> Self {
        let options = SchedulingOptions { max_running_jobs: 10_000, ..SchedulingOptions::default() };
        let scheduler = SchedulerStateMachine::new(options, Term(1));
        let (workers, draining, requests, running, starts) = Default::default();
        let mut cluster = Self { scheduler, workers, draining, requests, running, starts, worker_count: 0 };
        threads.iter().for_each(|threads| cluster.join(*threads, 0));
        cluster
    }

    /// Handles an event and the next tick, and checks that no worker has more processes than slots.
    fn handle(&mut self, event: SchedulerEvent) {
        let commands = [event, SchedulerEvent::Tick].map(|event| self.scheduler.handle(event, Millis(0))).concat();
        for command in commands {
            match command {
                SchedulerCommand::Gang { job, command: GangCommand::Start { nodes, .. } } => {
                    let request = &self.requests[&job];
                    assert!(request.processes.is_multiple_of(nodes.len() as u32));
                    assert!(request.processes_per_node.is_none_or(|size| size * nodes.len() as u32 == request.processes));
                    assert!(nodes.iter().all(|worker| !self.draining.contains(worker)));
                    assert_eq!(self.running.insert(job.clone(), nodes), None);
                    self.starts.push(job);
                }
                SchedulerCommand::Gang { job, command: GangCommand::Stop { .. } } => assert!(self.running.remove(&job).is_some()),
                SchedulerCommand::DrainDone { worker } => drop(self.workers.remove(&worker)),
                _ => {}
            }
        }
        let mut free = self.workers.clone();
        for (job, nodes) in &self.running {
            let request = &self.requests[job];
            let size = request.processes / nodes.len() as u32;
            for worker in nodes {
                let (threads, gpus) = free.get_mut(worker).expect("a gang runs only on connected workers");
                *threads = threads.checked_sub(size * request.threads).expect("the threads suffice");
                *gpus = gpus.checked_sub(size * u32::from(request.needs_gpu)).expect("the GPUs suffice");
            }
        }
    }

    fn join(&mut self, threads: u32, gpus: u32) {
        self.worker_count += 1;
        let worker = WorkerId(self.worker_count);
        self.workers.insert(worker, (threads, gpus));
        self.handle(SchedulerEvent::WorkerJoined { worker, threads });
        let capabilities = WorkerCapabilities { gpus, ..WorkerCapabilities::default() };
        self.handle(SchedulerEvent::CapabilitiesAnnounced { worker, capabilities });
    }

    fn lose(&mut self, worker: WorkerId) {
        self.workers.remove(&worker);
        self.handle(SchedulerEvent::WorkerLost { worker, reason: "killed".to_owned() });
    }

    fn drain(&mut self, worker: WorkerId) {
        self.draining.insert(worker);
        self.handle(SchedulerEvent::DrainRequested { worker });
    }

    fn submit(&mut self, request: GangRequest) -> JobId {
        let job = JobId(format!("{:05}", self.starts.len() * 1000 + self.requests.len()));
        let ShareClaim { namespace, priority, .. } = request.claim.clone();
        self.requests.insert(job.clone(), request.clone());
        self.handle(SchedulerEvent::JobQueued { job: job.clone(), namespace, priority, deadline: None, submitted: Millis(0) });
        self.handle(SchedulerEvent::Gang { job: job.clone(), event: GangEvent::Requested(request) });
        job
    }

    fn expect_workers(&mut self, job: &JobId, is_expected: bool) {
        self.handle(SchedulerEvent::Gang { job: job.clone(), event: GangEvent::WorkersExpected(is_expected) });
    }

    fn end(&mut self, job: &JobId) {
        self.handle(SchedulerEvent::JobEnded { job: job.clone() });
    }

    /// Returns the waiting gangs for which the workers have enough slots.
    fn list_feasible(&self) -> Vec<&JobId> {
        let fits = |request: &GangRequest| {
            let size = request.processes_per_node.unwrap_or(1);
            let active = self.workers.iter().filter(|(worker, _)| !self.draining.contains(worker));
            let slots = active
                .map(|(_, (threads, gpus))| (threads / request.threads).min(if request.needs_gpu { *gpus } else { u32::MAX }));
            slots.map(|slots| slots / size * size).sum::<u32>() >= request.processes
        };
        let is_waiting = |job: &JobId| matches!(self.scheduler.wait_reason(job), Some(WaitReason::GangSlots(_)));
        self.requests.iter().filter(|(job, request)| is_waiting(job) && fits(request)).map(|(job, _)| job).collect()
    }

    fn list_nodes(&self, job: &JobId) -> Vec<u64> {
        self.running.get(job).into_iter().flatten().map(|worker| worker.0).collect()
    }
}

#[test]
fn nodes_are_equal_and_as_large_as_possible() {
    let place = |threads: &[u32], request| {
        let mut cluster = Cluster::new(threads);
        let job = cluster.submit(request);
        cluster.list_nodes(&job)
    };
    assert_eq!(place(&[2, 8, 4], request(8, "a", 0)), [2]);
    assert_eq!(place(&[4, 4, 4], request(6, "a", 0)), [1, 2]);
    assert_eq!(place(&[2, 2], request(3, "a", 0)), [1, 1, 2]);
    assert_eq!(place(&[4, 4], GangRequest { threads: 2, ..request(4, "a", 0) }), [1, 2]);
    assert_eq!(place(&[3, 3], GangRequest { processes_per_node: Some(2), ..request(6, "a", 0) }), [0_u64; 0]);
}

#[test]
fn a_gang_that_is_too_large_holds_nothing_and_asks_for_workers() {
    let mut cluster = Cluster::new(&[4, 2]);
    let large = cluster.submit(request(8, "a", 0));
    let small = cluster.submit(request(2, "a", 0));
    assert_eq!(cluster.starts, std::slice::from_ref(&small));
    let slots = GangSlots { needed: 8, total: 6, per_worker: 4 };
    assert_eq!(cluster.scheduler.wait_reason(&large), Some(WaitReason::GangSlots(slots)));
    cluster.expect_workers(&large, true);
    // The second worker is only half as large as the first.
    assert_eq!([&large, &small].map(|job| cluster.scheduler.estimate_gang_workers(job)), [2.5, 0.5]);
    cluster.join(4, 0);
    assert_eq!(cluster.starts, [small, large]);
}

#[test]
fn a_gang_keeps_its_place_only_while_the_cluster_grows_for_it() {
    let mut cluster = Cluster::new(&[2]);
    let large = cluster.submit(request(6, "a", 0));
    cluster.expect_workers(&large, true);
    let small = cluster.submit(request(1, "b", 0));
    cluster.join(2, 0);
    assert!(cluster.starts.is_empty());
    cluster.expect_workers(&large, false);
    assert_eq!(cluster.starts, [small]);
}

#[test]
fn small_gangs_share_a_worker_and_one_waiting_gang_asks_for_the_gaps() {
    let mut cluster = Cluster::new(&[2, 2]);
    let small = [(); 4].map(|()| cluster.submit(request(1, "a", 0)));
    assert_eq!(small.each_ref().map(|job| cluster.list_nodes(job)[0]), [1, 1, 2, 2]);
    cluster.end(&small[0]);
    cluster.end(&small[2]);

    let wide = [(); 2].map(|()| cluster.submit(GangRequest { threads: 2, ..request(1, "a", 0) }));
    wide.iter().for_each(|job| cluster.expect_workers(job, true));
    // Neither fits beside a small gang, so the four gangs need four workers.
    let estimates = [&small[1], &small[3], &wide[0], &wide[1]].map(|job| cluster.scheduler.estimate_gang_workers(job));
    assert_eq!(estimates, [0.5, 0.5, 2.0, 1.0]);
}

#[test]
fn the_namespace_with_fewer_slots_goes_first_and_then_the_higher_priority() {
    let mut cluster = Cluster::new(&[2]);
    let [_, second, low, high] = [0, 0, 0, 5].map(|priority| cluster.submit(request(1, "a", priority)));
    let other = cluster.submit(request(1, "b", 0));
    for job in [&second, &other, &high] {
        cluster.end(job);
    }
    assert_eq!(cluster.starts[2..], [other, high, low]);
}

#[test]
fn a_gang_leaves_a_draining_worker_at_its_next_checkpoint() {
    let mut cluster = Cluster::new(&[1, 1, 1]);
    let job = cluster.submit(request(2, "a", 0));
    cluster.drain(WorkerId(1));
    assert_eq!((cluster.list_nodes(&job), cluster.workers.len()), (vec![1, 2], 3));
    cluster.handle(SchedulerEvent::Gang { job: job.clone(), event: GangEvent::Checkpointed });
    assert_eq!((cluster.list_nodes(&job), cluster.workers.len()), (vec![2, 3], 2));
}

fn any_request() -> impl Strategy<Value = GangRequest> {
    (1..=6_u32, prop::option::of(1..=2_u32), 1..=2_u32, any::<bool>(), 0..3_usize, 0..3_i32).prop_map(
        |(nodes, processes_per_node, threads, needs_gpu, namespace, priority)| GangRequest {
            processes_per_node,
            threads,
            needs_gpu,
            ..request(nodes * processes_per_node.unwrap_or(1), ["a", "b", "c"][namespace], priority)
        },
    )
}

proptest! {
    #[test]
    fn gangs_never_deadlock_through_joins_losses_and_drains(
        actions in prop::collection::vec((0..9_u8, any::<prop::sample::Index>(), any_request(), 1..=8_u32, 0..=4_u32), 1..120),
    ) {
        let mut cluster = Cluster::new(&[]);
        for (kind, index, request, threads, gpus) in actions {
            let worker = cluster.workers.keys().nth(index.index(cluster.workers.len().max(1))).copied();
            let job = cluster.running.keys().nth(index.index(cluster.running.len().max(1))).cloned();
            match (kind, worker, job) {
                (0, ..) | (_, None, _) => cluster.join(threads, gpus),
                (1, Some(worker), _) => cluster.lose(worker),
                (2, Some(worker), _) => cluster.drain(worker),
                (3, _, Some(job)) => cluster.end(&job),
                (4, _, Some(job)) => cluster.handle(SchedulerEvent::Gang { job, event: GangEvent::Checkpointed }),
                (5, _, Some(job)) => {
                    let event = GangEvent::Requested(cluster.requests[&job].clone());
                    cluster.handle(SchedulerEvent::Gang { job, event });
                }
                _ => drop(cluster.submit(request)),
            }
            // A gang that could run waits only for one that does run.
            prop_assert!(!cluster.running.is_empty() || cluster.list_feasible().is_empty());
        }
        while let Some(job) = cluster.running.keys().next().cloned() {
            cluster.end(&job);
        }
        prop_assert!(cluster.list_feasible().is_empty());
        prop_assert!(cluster.workers.keys().all(|worker| !cluster.draining.contains(worker)), "every drain ends");
    }

    #[test]
    fn a_large_gang_starts_although_urgent_small_ones_keep_coming(
        threads in prop::collection::vec(2..=4_u32, 2..6),
        choices in prop::collection::vec((any::<prop::sample::Index>(), 1..=2_u32, 0..3_usize), 100),
    ) {
        let mut cluster = Cluster::new(&threads);
        let slots: u32 = threads.iter().sum();
        (0..slots).for_each(|_| drop(cluster.submit(request(1, "a", 9))));
        let large = cluster.submit(request(slots, "a", 0));
        for (index, processes, namespace) in choices {
            if cluster.running.contains_key(&large) {
                break;
            }
            cluster.submit(request(processes, ["a", "b", "c"][namespace], 9));
            let job = cluster.running.keys().nth(index.index(cluster.running.len())).cloned().expect("a gang is running");
            cluster.end(&job);
        }
        let position = cluster.starts.iter().position(|job| *job == large);
        prop_assert!(position.is_some_and(|position| position as u32 <= slots + MAX_OVERTAKES), "{position:?}");
    }
}

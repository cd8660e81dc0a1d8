//! Seeded simulation of fair sharing: the job queue, slot allocation and time sharing together, on workers that join and
//! are lost, and through failovers.
//!
//! The operating system divides a worker's cores equally among its running threads. A thread can pause only between slices.

use std::collections::BTreeMap;

use sheaf_cluster_scheduler::fair_share::{
    MAX_TURN_WAIT, SlotRequest, ThreadLoad, TimeSharing, allocate_slots, count_spare_slots,
};
use sheaf_cluster_scheduler::{
    JobId, Millis, SchedulerCommand, SchedulerEvent, SchedulerStateMachine, SchedulingOptions, ShareClaim, Term,
};

const TICK_MS: u64 = 5;
const SLICE_MS: f64 = 20.0;
/// The time within which every workload must make progress.
const WINDOW_MS: u64 = 5_000;

#[derive(Clone, Copy, PartialEq)]
enum WorkloadKind {
    /// It runs on all threads of every worker.
    Training,
    /// It has any number of tasks, which need a slot and this many milliseconds.
    Query(f64),
}

/// A job that never ends.
struct SimulatedWorkload {
    claim: ShareClaim,
    kind: WorkloadKind,
}

fn workload(namespace: &str, weight: u32, priority: i32, kind: WorkloadKind) -> SimulatedWorkload {
    SimulatedWorkload { claim: ShareClaim { namespace: namespace.to_owned(), weight, priority }, kind }
}

struct SimulatedThread {
    workload: usize,
    remaining_ms: f64,
    /// The rest of its slice. It pauses while this is not positive.
    slice_ms: f64,
    paused_ms: u64,
}

struct SimulatedWorker {
    cores: u32,
    sharing: TimeSharing,
    threads: Vec<SimulatedThread>,
}

impl SimulatedWorker {
    fn new(cores: u32) -> Self {
        Self { cores, sharing: TimeSharing::new(cores), threads: Vec::new() }
    }

    fn count_threads(&self, workload: usize) -> u32 {
        self.threads.iter().filter(|thread| thread.workload == workload).count() as u32
    }

    /// Starts the steps and the tasks of the running workloads.
    fn start_work(&mut self, workloads: &[SimulatedWorkload], started: &[usize]) {
        let (trainings, queries): (Vec<usize>, Vec<usize>) =
            started.iter().partition(|index| workloads[**index].kind == WorkloadKind::Training);
        let describe = |index: &usize| {
            let running = self.count_threads(*index);
            SlotRequest { claim: workloads[*index].claim.clone(), running, has_short_task: running > 0, wants_more: true }
        };
        let requests: Vec<SlotRequest> = queries.iter().map(describe).collect();
        let unused = self.cores + count_spare_slots(self.cores) - requests.iter().map(|request| request.running).sum::<u32>();
        let mut starts: Vec<(usize, u32)> = queries.into_iter().zip(allocate_slots(self.cores, unused, &requests)).collect();
        starts.extend(trainings.into_iter().map(|index| (index, self.cores - self.count_threads(index))));

        for (index, count) in starts {
            let remaining_ms = if let WorkloadKind::Query(task_ms) = workloads[index].kind { task_ms } else { f64::INFINITY };
            self.threads.extend((0..count).map(|_| SimulatedThread {
                workload: index,
                remaining_ms,
                slice_ms: 0.0,
                paused_ms: 0,
            }));
        }
    }

    /// Runs one tick, and adds the CPU time of each workload to `used_ms`.
    fn tick(&mut self, workloads: &[SimulatedWorkload], used_ms: &mut [f64]) {
        let mut loads: BTreeMap<&ShareClaim, ThreadLoad> = BTreeMap::new();
        for thread in &self.threads {
            let claim = &workloads[thread.workload].claim;
            let load = loads.entry(claim).or_insert_with(|| ThreadLoad { claim: claim.clone(), running: 0, paused: 0 });
            *(if thread.slice_ms > 0.0 { &mut load.running } else { &mut load.paused }) += 1;
        }
        let samples: Vec<ThreadLoad> = loads.values().cloned().collect();
        let limits = self.sharing.advance(Millis(TICK_MS), &samples);
        let mut lanes: BTreeMap<&ShareClaim, (u32, u32)> =
            samples.iter().zip(limits).map(|(load, limit)| (&load.claim, (load.running, limit.unwrap_or(u32::MAX)))).collect();
        for thread in self.threads.iter_mut().filter(|thread| thread.slice_ms <= 0.0) {
            let Some((running, limit)) = lanes.get_mut(&workloads[thread.workload].claim) else { continue };
            thread.paused_ms += TICK_MS;
            if *running < *limit || (*limit > 0 && thread.paused_ms >= MAX_TURN_WAIT.0) {
                *running += 1;
                thread.slice_ms = SLICE_MS;
                thread.paused_ms = 0;
            }
        }

        let running = self.threads.iter().filter(|thread| thread.slice_ms > 0.0).count();
        let time_ms = TICK_MS as f64 * (f64::from(self.cores) / running as f64).min(1.0);
        for thread in self.threads.iter_mut().filter(|thread| thread.slice_ms > 0.0) {
            thread.slice_ms -= time_ms;
            thread.remaining_ms -= time_ms;
            used_ms[thread.workload] += time_ms;
        }
        self.threads.retain(|thread| thread.remaining_ms > 0.0);
    }
}

/// Returns the workloads that a new leader with four job slots starts, if they are queued in their order.
fn start_jobs(workloads: &[SimulatedWorkload], term: u64) -> Vec<usize> {
    let mut scheduler = SchedulerStateMachine::new(SchedulingOptions::default(), Term(term));
    let quotas = workloads.iter().map(|workload| (workload.claim.namespace.clone(), None)).collect();
    let mut commands = scheduler.handle(SchedulerEvent::QuotasChanged { quotas }, Millis(0));
    for (index, workload) in workloads.iter().enumerate() {
        let ShareClaim { namespace, priority, .. } = workload.claim.clone();
        let job = JobId(index.to_string());
        let queued = SchedulerEvent::JobQueued { job, namespace, priority, deadline: None, submitted: Millis(index as u64) };
        commands.extend(scheduler.handle(queued, Millis(0)));
    }
    let to_index = |command| if let SchedulerCommand::StartJob { job } = command { job.0.parse().ok() } else { None };
    commands.into_iter().filter_map(to_index).collect()
}

/// Returns each workload's part of the workers' time in a minute, during which none may starve.
fn simulate(workloads: &[SimulatedWorkload], seed: u64) -> Vec<f64> {
    let mut state = seed;
    let mut random = |bound: u64| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % bound
    };
    let mut workers = vec![SimulatedWorker::new(1 << random(4))];
    let mut started = start_jobs(workloads, 1);
    let mut used_ms = vec![0.0; workloads.len()];
    let mut available_ms = 0;
    for window in 0..12 {
        let before = used_ms.clone();
        for _ in 0..WINDOW_MS / TICK_MS {
            for worker in &mut workers {
                worker.start_work(workloads, &started);
                worker.tick(workloads, &mut used_ms);
                available_ms += TICK_MS * u64::from(worker.cores);
            }
        }
        let has_starved = |index: &usize| used_ms[*index] == before[*index];
        assert_eq!((0..workloads.len()).find(has_starved), None, "seed {seed}, window {window}");

        // Every third window ends with a failover, and the others with a join or a loss.
        if window % 3 == 2 {
            started = start_jobs(workloads, window);
            workers.iter_mut().for_each(|worker| worker.threads.clear());
        } else if workers.len() == 1 {
            workers.push(SimulatedWorker::new(1 << random(4)));
        } else {
            workers.remove(random(2) as usize);
        }
    }
    used_ms.into_iter().map(|used_ms| used_ms / available_ms as f64).collect()
}

fn assert_within_a_tenth(found: &[f64], expected: &[f64], seed: u64) {
    let is_close = found.iter().zip(expected).all(|(found, expected)| (found / expected - 1.0).abs() <= 0.1);
    assert!(is_close, "seed {seed}: {found:?} instead of {expected:?}");
}

#[test]
fn busy_namespaces_get_their_weights_through_joins_losses_and_failovers() {
    // The first namespace takes all job slots, and its query's tasks never end.
    let mut workloads = vec![workload("a", 1, 0, WorkloadKind::Query(f64::INFINITY))];
    workloads.extend((0..3).map(|_| workload("a", 1, 0, WorkloadKind::Training)));
    workloads.push(workload("b", 2, 0, WorkloadKind::Training));
    workloads.push(workload("c", 3, 0, WorkloadKind::Query(200.0)));
    for seed in 0..3 {
        let parts = simulate(&workloads, seed);
        assert_within_a_tenth(&[parts[..4].iter().sum(), parts[4], parts[5]], &[1.0 / 6.0, 2.0 / 6.0, 3.0 / 6.0], seed);
    }
}

#[test]
fn a_high_priority_takes_time_only_from_its_own_namespace() {
    let workloads =
        [("a", 5), ("a", 0), ("b", 0)].map(|(namespace, priority)| workload(namespace, 1, priority, WorkloadKind::Training));
    let parts = simulate(&workloads, 7);
    assert_within_a_tenth(&[parts[0] + parts[1], parts[2]], &[0.5, 0.5], 7);
    assert!(parts[0] > 5.0 * parts[1], "{parts:?}");
}

#[test]
fn a_namespace_that_works_alone_has_all_threads() {
    for kind in [WorkloadKind::Training, WorkloadKind::Query(100.0)] {
        assert!(simulate(&[workload("a", 1, 0, kind)], 1)[0] > 0.99);
    }
}

#[test]
fn a_namespace_that_wants_few_threads_leaves_the_others() {
    let load = |namespace: &str, running| ThreadLoad {
        claim: ShareClaim { namespace: namespace.to_owned(), weight: 1, priority: 0 },
        running,
        paused: 0,
    };
    let mut sharing = TimeSharing::new(8);
    assert_eq!(sharing.advance(Millis(1_000), &[load("a", 8), load("b", 2)]), [Some(6), None]);
    for _ in 0..20 {
        sharing.advance(Millis(TICK_MS), &[load("a", 6), load("b", 0)]);
    }
    assert_eq!(sharing.advance(Millis(TICK_MS), &[load("a", 6), load("b", 0)]), [None, None]);
}

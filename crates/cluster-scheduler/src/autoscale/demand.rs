//! Demand estimation: the number of workers that the running jobs and queries can put to good use.
//!
//! Most learners stop when they converge, so the remaining work is unknown. It is taken to be the larger of an estimate
//! from the data and the work done so far: what has run for long is expected to run as long again. Work beyond the
//! estimate counts several times, because it shows that the estimate is wrong.

use serde::{Deserialize, Serialize};

use crate::id::Millis;

/// The assumed CPU time of a job per input row, which is about that of 100 boosted trees on 28 features.
pub const CPU_SECONDS_PER_ROW: f64 = 10e-6;

/// The assumed CPU time per input row of a job that runs Python code, such as a neural network.
pub const PYTHON_CPU_SECONDS_PER_ROW: f64 = 1e-3;

/// The least work for which a worker is added, however fast it boots.
const MIN_SECONDS_PER_WORKER: f64 = 2.0;

/// The further work that is expected for each second beyond the estimate. A higher weight lets long jobs reach their size
/// sooner, and launches more workers for jobs that end before those join; see `docs/decisions/0039-autoscaler.md`.
const OVERRUN_WEIGHT: f64 = 3.0;

/// The worker time that never counts as an overrun, because the estimate omits the fixed costs of a job.
const FIXED_COST_SECONDS: f64 = 10.0;

/// The share of a worker's memory that is planned for encoded rows.
const CACHE_SHARE: f64 = 0.75;

/// The amount by which fractions of a worker, such as three thirds, may add up to more than their exact sum.
const ROUNDING_ERROR: f64 = 1e-9;

/// The resources of one worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerSize {
    /// The number of compute threads.
    pub threads: u32,
    /// The memory limit.
    pub memory_bytes: u64,
}

/// The limits beyond which more workers do not make a job or query faster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ParallelismLimit {
    /// The number of shards or tasks, each of which occupies one thread.
    pub tasks: u32,
    /// The number of workers.
    pub workers: u32,
}

impl ParallelismLimit {
    /// Returns the limit of tasks that can run anywhere and need no coordination.
    pub fn independent(tasks: u32) -> Self {
        Self { tasks, workers: tasks }
    }
}

/// A running job, query or preview. The default needs one worker, which it can share.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct WorkloadDemand {
    /// The CPU time that its data or its finished tasks suggest.
    pub estimated_cpu_seconds: f64,
    /// The worker time that it has used.
    pub used_worker_seconds: f64,
    /// The number of queued jobs that will take its place, and are assumed to be like it.
    pub successors: f64,
    /// The limits of its current stage.
    pub parallelism: ParallelismLimit,
    /// The size of the rows that it caches.
    pub memory_bytes: u64,
    /// The workers that its gang needs, whatever their speed.
    pub gang_workers: f64,
    /// Whether no connected worker can run it.
    pub lacks_capable_worker: bool,
    /// Whether its namespace has spent its budget. It may finish, but the cluster does not grow for it.
    pub is_over_budget: bool,
}

impl WorkloadDemand {
    /// Returns the remaining CPU seconds, given the threads of a worker.
    fn estimate_remaining(&self, threads: f64) -> f64 {
        let used = self.used_worker_seconds * threads;
        let overrun = used - self.estimated_cpu_seconds.max(FIXED_COST_SECONDS * threads);
        self.estimated_cpu_seconds.max(used) + OVERRUN_WEIGHT * overrun.max(0.0)
    }
}

/// Returns the number of workers of `size` that are needed besides the `fixed` ones, and the reason.
///
/// Each worker must have work for as long as a machine takes to boot. No worker is therefore added for work that the
/// present ones are expected to finish before it would join.
pub(super) fn count_needed_workers(
    workloads: &[WorkloadDemand],
    size: Option<WorkerSize>,
    fixed: &[WorkerSize],
    boot_time: Millis,
) -> (usize, &'static str) {
    let needs_first = workloads.iter().any(|workload| fixed.is_empty() || workload.lacks_capable_worker);
    let first = (usize::from(needs_first), "work is waiting for a worker");
    // The size is unknown until a launched worker has joined, so only one is launched.
    let limit = if size.is_some() { usize::MAX } else { 1 };
    let Some(size) = size.or(fixed.first().copied()) else { return first };

    let threads = f64::from(size.threads.max(1));
    let seconds_per_worker = (boot_time.0 as f64 / 1e3).max(MIN_SECONDS_PER_WORKER);
    let count_useful_threads = |workload: &WorkloadDemand| {
        let cpu_seconds = workload.estimate_remaining(threads);
        let ParallelismLimit { tasks, workers } = workload.parallelism;
        (cpu_seconds * (1.0 + workload.successors) / seconds_per_worker).min(f64::from(tasks)).min(f64::from(workers) * threads)
    };
    let fixed_threads: f64 = fixed.iter().map(|worker| f64::from(worker.threads)).sum();
    let for_speed = (workloads.iter().map(count_useful_threads).sum::<f64>() - fixed_threads) / threads;

    let memory = size.memory_bytes.max(1) as f64;
    let count_caching_workers = |workload: &WorkloadDemand| {
        (workload.memory_bytes as f64 / (memory * CACHE_SHARE)).min(f64::from(workload.parallelism.tasks))
    };
    let fixed_memory: f64 = fixed.iter().map(|worker| worker.memory_bytes as f64).sum();
    let for_memory = workloads.iter().map(count_caching_workers).sum::<f64>() - fixed_memory / memory;

    let for_gangs = workloads.iter().map(|workload| workload.gang_workers).sum::<f64>() - fixed.len() as f64;

    // The casts turn a surplus into 0.
    let needs = [
        ((for_gangs - ROUNDING_ERROR).ceil() as usize, "training scripts need more slots"),
        (for_memory.ceil() as usize, "the data needs more memory"),
        (for_speed as usize, "the estimated work needs more threads"),
    ];
    let (count, reason) = needs.into_iter().fold(first, |most, need| if need.0 > most.0 { need } else { most });
    (count.min(limit), reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: WorkerSize = WorkerSize { threads: 8, memory_bytes: 16 << 30 };

    fn job(estimated_cpu_seconds: f64, tasks: u32) -> WorkloadDemand {
        WorkloadDemand { estimated_cpu_seconds, parallelism: ParallelismLimit::independent(tasks), ..Default::default() }
    }

    fn count(workloads: &[WorkloadDemand], fixed: &[WorkerSize]) -> usize {
        count_needed_workers(workloads, Some(SIZE), fixed, Millis(60_000)).0
    }

    #[test]
    fn each_worker_gets_a_boot_time_of_work() {
        // A worker does 480 CPU seconds while another one boots.
        assert_eq!([1.0, 900.0, 4_800.0].map(|seconds| count(&[job(seconds, 1_000)], &[])), [1, 1, 10]);
        // Of 2,400 used CPU seconds, 0 or 480 are an overrun.
        let running = |estimate| WorkloadDemand { used_worker_seconds: 300.0, ..job(estimate, 1_000) };
        assert_eq!([2_400.0, 1_920.0].map(|estimate| count(&[running(estimate)], &[])), [5, 8]);
        assert_eq!(count(&[WorkloadDemand { successors: 9.0, ..job(240.0, 1_000) }], &[]), 5);
        assert_eq!([count(&[], &[]), count(&[job(1.0, 1); 4], &[])], [0, 1]);
    }

    #[test]
    fn workers_that_would_not_help_are_not_needed() {
        assert_eq!([1, 24].map(|tasks| count(&[job(1e9, tasks)], &[])), [1, 3]);
        let parallelism = ParallelismLimit { tasks: 1_000, workers: 2 };
        assert_eq!(count(&[WorkloadDemand { parallelism, ..job(1e9, 0) }], &[]), 2);
        assert_eq!(count_needed_workers(&[job(1e9, 1_000)], None, &[], Millis(1)).0, 1);
    }

    #[test]
    fn every_gang_gets_its_slots_however_short_it_is() {
        let gang = |gang_workers| WorkloadDemand { gang_workers, ..job(1.0, 1) };
        assert_eq!([count(&[gang(2.5)], &[]), count(&[gang(2.5), gang(1.5)], &[SIZE])], [3, 3]);
    }

    #[test]
    fn data_must_fit_in_memory_and_fixed_workers_count() {
        let large = WorkloadDemand { memory_bytes: 50 << 30, ..job(1.0, 1_000) };
        assert_eq!([count(&[large], &[]), count(&[large], &[SIZE; 2])], [5, 3]);
        assert_eq!([1.0, 4_800.0].map(|seconds| count(&[job(seconds, 1_000)], &[SIZE])), [0, 9]);
        assert_eq!(count(&[WorkloadDemand { lacks_capable_worker: true, ..job(1.0, 1) }], &[SIZE]), 1);
    }
}

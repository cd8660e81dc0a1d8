//! Chooses the number of shuffle partitions from the size of the data.
//!
//! A *block* is the shuffle output of one task for one partition. With n partitions, n tasks each write n blocks, and
//! every block has a fixed cost on two workers and on the coordinator. Small data therefore gets few partitions,
//! however large the cluster is. Large data gets enough of them to use all task slots (the tasks that can run at once),
//! to fit the memory of a task, and to keep blocks small, because a reader buffers a remote block outside its memory
//! pool.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::physical_plan::ExecutionPlan;

use crate::QueryWorker;
use crate::size_estimate::{peak_bytes, scanned_bytes};
use crate::task_memory::MemoryMode;
use crate::tuning::QueryTuning;

/// The number of partitions that even the smallest query gets, if the cluster has as many threads. So few blocks cost
/// little, and even a small input can be expensive to process.
const BASE_PARTITIONS: usize = 8;
/// The minimum input size, in bytes, that is worth another task.
const PARTITION_BYTES: usize = 8 << 20;
/// The smallest average block size, in bytes, at which transferring the rows costs more than the fixed overhead of the
/// block.
const EFFICIENT_BLOCK_BYTES: usize = 256 << 10;
/// The lower and upper limit on the planned block size, in bytes. Between them, a block may take a quarter of a task's
/// memory.
const BLOCK_BYTES_LIMITS: [usize; 2] = [8 << 20, 64 << 20];
/// The number of partitions beyond which none are added to make blocks smaller.
const MAX_PARTITIONS: usize = 512;

/// Returns the number of partitions for the first attempt at planning a query.
pub(crate) fn initial_partitions(workers: &[QueryWorker], mode: MemoryMode) -> usize {
    let base = workers.iter().map(|worker| worker.threads as usize).sum::<usize>().clamp(1, BASE_PARTITIONS);
    match mode {
        MemoryMode::HashJoins => base,
        // The query has run out of memory, so its estimates cannot be trusted.
        MemoryMode::SortMergeJoins | MemoryMode::Exclusive => base.max(task_slots(workers)),
    }
}

/// Returns the number of partitions that a plan should have. It is at least the number that it was planned for.
pub(crate) fn partitions(plan: &Arc<dyn ExecutionPlan>, tuning: &QueryTuning, workers: &[QueryWorker]) -> Result<usize> {
    let slots = task_slots(workers);
    let parallelism = match tuning.partitions < slots {
        true => useful_tasks(peak_bytes(plan)?, tuning.task_bytes).clamp(tuning.partitions, slots),
        false => tuning.partitions,
    };
    Ok(partitions_for_small_blocks(scanned_bytes(plan)?, parallelism, tuning.task_bytes))
}

/// Returns the size in bytes that shuffle blocks are planned not to exceed.
pub(crate) fn block_bytes(task_bytes: usize) -> usize {
    (task_bytes / 4).clamp(BLOCK_BYTES_LIMITS[0], BLOCK_BYTES_LIMITS[1])
}

/// Returns the number of tasks that the cluster can run at once.
fn task_slots(workers: &[QueryWorker]) -> usize {
    workers.iter().map(QueryWorker::task_slots).sum()
}

/// Returns the number of tasks that is worth using for `bytes` of data, for speed or to fit in memory.
fn useful_tasks(bytes: usize, task_bytes: usize) -> usize {
    let tasks_for_speed = bytes.div_ceil(PARTITION_BYTES).min((bytes / EFFICIENT_BLOCK_BYTES).isqrt());
    // A join builds a hash table only of a partition that takes at most a quarter of the task's memory.
    tasks_for_speed.max(bytes.div_ceil(task_bytes / 4))
}

/// Returns the smallest multiple of `parallelism` with which blocks are small enough. With a multiple, no task slot is
/// idle while the last tasks run.
fn partitions_for_small_blocks(bytes: usize, parallelism: usize, task_bytes: usize) -> usize {
    // With n partitions there are n² blocks, hence the square root.
    let min_partitions = ((bytes / block_bytes(task_bytes)) as f64).sqrt().ceil() as usize;
    min_partitions.div_ceil(parallelism).clamp(1, MAX_PARTITIONS.div_ceil(parallelism)) * parallelism
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_stay_small() {
        assert_eq!(partitions_for_small_blocks(0, 2, 1 << 30), 2);
        assert_eq!(partitions_for_small_blocks(200 << 20, 2, 1 << 30), 2);
        assert_eq!(partitions_for_small_blocks(4 << 30, 2, 1 << 30), 8);
        assert_eq!(partitions_for_small_blocks(4 << 30, 3, 16 << 20), 24);
        assert_eq!(partitions_for_small_blocks(usize::MAX, 3, 16 << 20), 513);
    }

    #[test]
    fn tasks_follow_the_data_and_the_memory_of_a_task() {
        assert_eq!([1 << 20, 120 << 20, 16 << 30, 1 << 40].map(|bytes| useful_tasks(bytes, 4 << 30)), [1, 15, 256, 2048]);
        assert_eq!(useful_tasks(16 << 30, 64 << 20), 1024);
        assert!(useful_tasks(usize::MAX, 4 << 30) > 1 << 20);
    }

    #[test]
    fn a_large_cluster_starts_with_few_partitions_unless_memory_ran_out() {
        let cluster = [QueryWorker { threads: 16, memory: 32 << 30 }; 100];
        assert_eq!(initial_partitions(&cluster, MemoryMode::HashJoins), 8);
        assert_eq!(initial_partitions(&cluster, MemoryMode::SortMergeJoins), 1600);
        assert_eq!(initial_partitions(&[QueryWorker { threads: 3, memory: 0 }], MemoryMode::Exclusive), 3);
    }
}

//! Chooses the number of shuffle partitions from the size of the data.
//!
//! A *block* is the shuffle output of one task for one partition. With n partitions, n tasks each write n blocks, and
//! every block has a fixed cost on two workers and on the coordinator. Small data therefore gets few partitions,
//! however large the cluster is. Large data gets enough of them to use all task slots (the tasks that can run at once),
//! and runs in several waves if a partition or a hash table would not fit the memory of a task.

use std::sync::Arc;

use datafusion::common::Result;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::joins::SortMergeJoinExec;
use sheaf_sql_core::traversal::TreeTraversal;

use crate::QueryWorker;
use crate::planning::joins::estimate_hash_table_bytes;
use crate::planning::python_parallelism::count_python_tasks;
use crate::planning::size_estimate::{peak_bytes, scanned_bytes};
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
/// The most partitions that are planned to fit in memory, unless that is fewer than [`MAX_WAVES`] per task slot. Beyond
/// this, the blocks cost more than spilling.
const MAX_PARTITIONS: usize = 256;
const MAX_WAVES: usize = 4;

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
        true => useful_tasks(peak_bytes(plan)?, tuning.task_bytes).max(count_python_tasks(plan)?).clamp(tuning.partitions, slots),
        false => tuning.partitions,
    };
    let max_partitions = MAX_PARTITIONS.max(MAX_WAVES * slots);
    let mut required = scanned_bytes(plan)?.div_ceil(tuning.task_bytes / 2).min(max_partitions);
    plan.apply(|node| {
        if let Some(join) = node.downcast_ref::<SortMergeJoinExec>().filter(|_| tuning.mode == MemoryMode::HashJoins) {
            // The margin is for the estimate that chose the join, which was made before the plan was finished.
            let for_hash_join = estimate_hash_table_bytes(join.left())?.div_ceil(tuning.build_bytes() / 8 * 7);
            if for_hash_join <= max_partitions {
                required = required.max(for_hash_join);
            }
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(fill_waves(required, slots).max(parallelism))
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

/// Rounds several waves of tasks up to whole ones, so that no task slot is idle while the last tasks run.
fn fill_waves(partitions: usize, slots: usize) -> usize {
    if partitions > slots { partitions.next_multiple_of(slots) } else { partitions }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_several_waves_are_filled() {
        assert_eq!([1, 3, 4, 6, 7].map(|partitions| fill_waves(partitions, 3)), [1, 3, 6, 6, 9]);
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

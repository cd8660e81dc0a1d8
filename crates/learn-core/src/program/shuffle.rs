//! Memory sizing for steps of a distributed algorithm that shuffle one value per row among the workers, such as exact
//! ranks and duplicate checks. Each value goes to the worker that owns its key range (partition).
//!
//! A step takes as many rows as fit into the memory of the workers. If the coordinator must merge the partial results,
//! it takes a fixed number of rows instead.

use super::reduce_scatter::ShuffleCapacity;

/// The peak memory for one row on a worker that both holds and owns it: encoded, decoded, and copied during a merge.
const BYTES_PER_ROW: u64 = 96;
/// The number of rows above which a worker owns several partitions. That bounds each transfer and lets its threads
/// share the work.
const ROWS_PER_PARTITION: u64 = 1 << 21;

impl ShuffleCapacity {
    /// Returns the rows that one worker can hold in a step.
    pub fn rows_per_worker(&self) -> u64 {
        self.bytes_per_worker / BYTES_PER_ROW
    }

    /// Returns the maximum number of rows in one step, or `coordinator_rows` if there are no workers to shuffle them.
    pub fn rows_per_step(&self, coordinator_rows: u64) -> u64 {
        if self.workers == 0 { coordinator_rows } else { self.rows_per_worker().saturating_mul(u64::from(self.workers)) }
    }

    /// Returns the number of partitions for a step with this many rows. It is a multiple of the number of workers.
    pub fn count_partitions(&self, rows: u64) -> usize {
        let workers = u64::from(self.workers.max(1));
        (rows.div_ceil(workers * ROWS_PER_PARTITION).max(1) * workers) as usize
    }
}

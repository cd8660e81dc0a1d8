//! Per-query execution settings: the number of shuffle partitions, the task memory and shuffle replication.

use crate::task_memory::MemoryMode;

/// The execution settings of one query.
#[derive(Debug, Clone)]
pub(crate) struct QueryTuning {
    /// The number of shuffle partitions.
    pub(crate) partitions: usize,
    /// The memory of one task on the smallest worker, in bytes.
    pub(crate) task_bytes: usize,
    /// The trade-off between speed and memory for this query.
    pub(crate) mode: MemoryMode,
    /// The store directory to which shuffle data is replicated, or `None` to disable replication.
    pub(crate) replica_dir: Option<String>,
}

//! Per-query execution settings: the number of shuffle partitions, the task memory and shuffle replication.

use crate::task_memory::MemoryMode;

/// How a query is run.
#[derive(Debug, Clone)]
pub(crate) struct Tuning {
    /// The number of shuffle partitions.
    pub(crate) partitions: usize,
    /// Memory of one task on the smallest worker, bytes.
    pub(crate) task_bytes: usize,
    /// The trade-off between speed and memory for this query.
    pub(crate) mode: MemoryMode,
    /// Folder for copies of exchanged rows; absent: none.
    pub(crate) copies: Option<String>,
}

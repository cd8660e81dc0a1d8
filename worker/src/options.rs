//! Configuration of a worker process.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use sheaf_dataflow::stores::StoreOptions;
use sheaf_runtime::connect::Target;

/// How a worker runs.
#[derive(Debug, Clone)]
pub struct WorkerOptions {
    /// The coordinator, and by what to trust it.
    pub join: Target,
    /// Threads that read and compute; at least 1.
    pub threads: usize,
    /// Budget for cached shards, bytes.
    pub memory_bytes: u64,
    /// Folder for spilled shards; a temporary one of the process's own if absent.
    pub spill: Option<PathBuf>,
    /// Object stores that may be read.
    pub stores: StoreOptions,
    /// Every partial is computed twice and caches are dropped at random.
    pub paranoid: bool,
    /// Instruction set of the kernels; absent: the best that this machine has. The bits are the same.
    pub kernel_level: Option<String>,
    /// What people call the worker.
    pub name: String,
    /// Time without a coordinator after which the worker ends; absent: it tries for ever.
    pub give_up_after: Option<Duration>,
    /// Time to finish what is under way when asked to leave; then it is handed back.
    pub drain_timeout: Duration,
    /// Process with which the worker ends, however that one ends; absent: it lives by itself.
    pub parent: Option<u32>,
    /// Where metrics and readiness are shown, on loopback; absent: nowhere.
    pub admin: Option<SocketAddr>,
    /// The address that serves shuffle data and partials. The default is a free port, on loopback if a secret is used.
    pub listen: Option<SocketAddr>,
    /// Host by which other workers reach this one; absent: the address on the way to the coordinator.
    pub advertise: Option<String>,
}

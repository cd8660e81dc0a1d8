//! Configuration of a worker process.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use sheaf_cluster_runtime::connect::ConnectionTarget;
use sheaf_data_storage::stores::StoreOptions;
use sheaf_python_host::PythonOptions;

/// The configuration of a worker.
#[derive(Debug, Clone)]
pub struct WorkerOptions {
    /// The comma-separated addresses of the coordinators, and the credentials to use.
    pub join: ConnectionTarget,
    /// The number of threads for reading and computing. At least one is used.
    pub threads: usize,
    /// The memory limit of the process, in bytes.
    pub memory_bytes: u64,
    /// The directory for spill files. The default is a temporary directory.
    pub spill_dir: Option<PathBuf>,
    /// Object stores that may be read.
    pub stores: StoreOptions,
    /// Checks determinism by computing every partial twice and dropping cached data at random.
    pub paranoid: bool,
    /// The SIMD instruction set of the kernels. The default is the best one available. It does not affect results.
    pub kernel_level: Option<String>,
    /// The worker's display name.
    pub name: String,
    /// The worker's pool, or empty for the default pool.
    pub pool: String,
    /// The time without a coordinator after which the worker exits. If `None`, it retries forever.
    pub reconnect_timeout: Option<Duration>,
    /// The time to finish work in progress when draining. After that, the coordinator reassigns the work.
    pub drain_timeout: Duration,
    /// The ID of a parent process. If set, the worker is killed when that process exits for any reason.
    pub parent_pid: Option<u32>,
    /// The loopback address of the admin server for metrics and readiness. If `None`, there is no admin server.
    pub admin: Option<SocketAddr>,
    /// The address that serves shuffle data and partials. The default is a free port, on loopback if a secret is used.
    pub listen: Option<SocketAddr>,
    /// The host at which other workers reach this one. The default is the listen address or, if that is unspecified,
    /// the local address of the route to the coordinator.
    pub advertise: Option<String>,
    /// The namespaces whose Python code may run, and its interpreter and GPUs. A job gets one subprocess per thread.
    pub python: PythonOptions,
}

//! Options for a test cluster and for its individual coordinators and workers.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::chaos::SmallDisk;
use crate::mock_s3::MockS3Server;

/// The configuration of a test cluster.
#[derive(Debug, Clone)]
pub struct ClusterOptions {
    /// The initial number of workers.
    pub workers: usize,
    /// The number of threads per worker.
    pub threads: u32,
    /// The value of each worker's `--memory` flag.
    pub memory: String,
    /// Whether a single coordinator plans sort-merge joins even for small tables.
    pub avoids_hash_joins: bool,
    /// Runs the workers with `--paranoid`. They then compute everything twice, which slows jobs down enough for a fault
    /// to hit them.
    pub paranoid: bool,
    /// Additional command-line arguments for the coordinator.
    pub coordinator_arguments: Vec<String>,
    /// The delay after which a dead worker is restarted. `None` disables restarts.
    pub restart_after: Option<Duration>,
    /// Overrides the workers' drain timeout, for tests where the default is too short on a busy machine.
    pub drain_timeout: Option<Duration>,
    /// A small disk for the coordinator, and the path of its state directory on that disk.
    pub state_disk: Option<(Arc<SmallDisk>, PathBuf)>,
    /// Runs a Raft group instead of a single coordinator.
    pub group: Option<GroupOptions>,
    /// A server that holds the store, instead of a local directory. Each member of a group is the user with its ID.
    pub s3_store: Option<Arc<MockS3Server>>,
    /// Makes the coordinators and workers log at the trace level.
    pub trace_logging: bool,
    /// The time for which all processes retry a request to an object store, instead of the default.
    pub store_retry_seconds: Option<u32>,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self {
            workers: 2,
            threads: 1,
            memory: "256MiB".to_owned(),
            avoids_hash_joins: false,
            paranoid: false,
            coordinator_arguments: Vec::new(),
            restart_after: None,
            drain_timeout: None,
            state_disk: None,
            group: None,
            s3_store: None,
            trace_logging: false,
            store_retry_seconds: None,
        }
    }
}

impl ClusterOptions {
    /// Returns the default options with the given number of single-threaded workers.
    pub fn workers(workers: usize) -> Self {
        Self { workers, ..Self::default() }
    }

    /// Slows the workers down by running them with `--paranoid`.
    #[must_use]
    pub fn with_slow_workers(self) -> Self {
        Self { paranoid: true, ..self }
    }

    /// Runs a group of coordinators with the IDs 1 to `members`.
    #[must_use]
    pub fn with_group(self, members: u64, network: GroupNetwork) -> Self {
        Self { group: Some(GroupOptions { members, network, disk_bytes: None }), ..self }
    }

    /// Keeps the store on a mock S3 server.
    #[must_use]
    pub fn with_s3_store(self, server: &Arc<MockS3Server>) -> Self {
        Self { s3_store: Some(Arc::clone(server)), ..self }
    }

    /// Restarts dead workers after the given delay.
    #[must_use]
    pub fn with_restart_after(self, after: Duration) -> Self {
        Self { restart_after: Some(after), ..self }
    }

    /// Disables speculative execution, so that every worker keeps its full share of shards however slow it is.
    #[must_use]
    pub fn without_speculation(self) -> Self {
        self.with_coordinator_arguments(&["--speculation", "off"])
    }

    /// Makes every step of several workers a round trip through the coordinator.
    #[must_use]
    pub fn without_group_loops(self) -> Self {
        self.with_coordinator_arguments(&["--reduce-scatter", "never"])
    }

    /// Adds command-line arguments for the coordinator.
    #[must_use]
    pub fn with_coordinator_arguments(mut self, arguments: &[&str]) -> Self {
        self.coordinator_arguments.extend(arguments.iter().map(|argument| (*argument).to_owned()));
        self
    }
}

/// The configuration of a group of coordinators.
#[derive(Debug, Clone, Copy)]
pub struct GroupOptions {
    /// The number of members.
    pub members: u64,
    /// The network between the processes.
    pub network: GroupNetwork,
    /// Gives each member a disk of this size for its state, which a test can fill.
    pub disk_bytes: Option<u64>,
}

/// The network of a group of coordinators, which also determines how the processes authenticate each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupNetwork {
    /// Loopback, with a shared secret.
    Loopback,
    /// Loopback, with certificates.
    LoopbackWithTls,
    /// A network namespace for each member and one for the workers and clients, with certificates.
    SeparateHosts,
}

/// Options for a single member of a group of coordinators.
#[derive(Debug, Clone, Default)]
pub struct MemberLaunchOptions {
    /// The members that `--peers` lists. Without any, the member is started with `--join-existing`.
    pub peers: Vec<u64>,
    /// The location of the store, instead of the cluster's.
    pub store: Option<String>,
    /// The server at which the member looks for the store, instead of the cluster's.
    pub s3_store: Option<Arc<MockS3Server>>,
}

impl MemberLaunchOptions {
    /// Returns the options of a member that forms a group with these members, which include itself.
    pub fn with_peers(peers: impl IntoIterator<Item = u64>) -> Self {
        Self { peers: peers.into_iter().collect(), ..Self::default() }
    }
}

/// Options for a single worker, which override those of the cluster.
#[derive(Debug, Clone, Default)]
pub struct WorkerLaunchOptions {
    /// The address to connect to instead of the coordinator's, such as that of a proxy.
    pub join_address: Option<SocketAddr>,
    /// A small disk that is visible to the worker.
    pub disk: Option<Arc<SmallDisk>>,
    /// The user whose access key the worker has for the S3 store.
    pub s3_user: Option<u64>,
    /// The spill directory.
    pub spill: Option<PathBuf>,
    /// The value of the `--memory` flag.
    pub memory: Option<String>,
    /// The `cgroup.procs` file of the cgroup that the worker runs in.
    pub cgroup_procs: Option<PathBuf>,
    /// Denies the worker access to the data directories.
    pub deny_data_access: bool,
    /// The limit on virtual memory in bytes (`ulimit -v`). An allocation beyond it aborts the worker.
    pub address_space: Option<u64>,
    /// Additional command-line arguments.
    pub arguments: Vec<String>,
}

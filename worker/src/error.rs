//! Errors of a worker: those that end the process, and those that fail one shard.

use sheaf_cluster_runtime::compatibility::VersionMismatch;
use sheaf_cluster_runtime::connect::ConnectError;
use sheaf_errors::{ExecutionError, ExitReason};

/// A fatal error of a worker.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    /// Connecting failed with an error that a retry cannot fix, such as an untrusted certificate.
    #[error(transparent)]
    Connect(ConnectError),
    /// The worker and the coordinator are of incompatible versions.
    #[error(transparent)]
    Incompatible(VersionMismatch),
    /// The coordinator rejected this build or machine.
    #[error("{0}")]
    Rejected(String),
    /// The coordinator does not accept the credentials.
    #[error("{0}")]
    Denied(String),
    /// The reconnect timeout expired.
    #[error("gave up after {after_s} s without a coordinator: {last}")]
    ReconnectTimeout {
        /// The timeout in seconds.
        after_s: u64,
        /// The last connection error.
        last: String,
    },
    /// The parent process has exited.
    #[error("the worker's parent process {0} has exited")]
    Orphan(u32),
}

impl WorkerError {
    /// Returns the process exit code for this error.
    pub fn exit_reason(&self) -> ExitReason {
        match self {
            Self::Connect(error) => error.exit_reason(),
            Self::Denied(_) => ExitReason::Denied,
            Self::ReconnectTimeout { .. } => ExitReason::Unreachable,
            Self::Incompatible(_) | Self::Rejected(_) | Self::Orphan(_) => ExitReason::Failed,
        }
    }
}

/// An error and the shard on which it occurred.
#[derive(Debug)]
pub struct ShardFault {
    /// The shard (or task), or the first of those that failed together.
    pub shard: u32,
    /// The error.
    pub fault: ExecutionError,
}

/// Returns an internal error after which the coordinator may retry the work.
pub(crate) fn retryable(message: &str) -> ExecutionError {
    ExecutionError { retry: true, ..ExecutionError::internal(message) }
}

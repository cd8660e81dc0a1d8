//! Errors of a worker: those that end the process, and those that fail one shard.

use sheaf_records::exit::Exit;
use sheaf_records::fault::Fault;
use sheaf_runtime::connect::ConnectError;

/// Why a worker cannot go on.
#[derive(Debug, thiserror::Error)]
pub enum WorkerError {
    /// The coordinator cannot be asked, or is not who it should be.
    #[error(transparent)]
    Connect(ConnectError),
    /// The coordinator does not take this build or machine.
    #[error("{0}")]
    Refused(String),
    /// The coordinator does not accept the credentials.
    #[error("{0}")]
    Denied(String),
    /// The coordinator was away for too long.
    #[error("gave up after {after_s} s without a coordinator: {last}")]
    GaveUp {
        /// How long.
        after_s: u64,
        /// What went wrong last.
        last: String,
    },
    /// The process that this one was to end with has ended.
    #[error("process {0}, with which this worker was to end, is gone")]
    Orphan(u32),
}

impl WorkerError {
    /// What a program exits with.
    pub fn exit(&self) -> Exit {
        match self {
            Self::Connect(error) => error.exit(),
            Self::Denied(_) => Exit::Denied,
            Self::GaveUp { .. } => Exit::Unreachable,
            Self::Refused(_) | Self::Orphan(_) => Exit::Failed,
        }
    }
}

/// A shard that failed, and why.
#[derive(Debug)]
pub struct ShardFault {
    /// The shard (or task), or the first of those that failed together.
    pub shard: u32,
    /// Why.
    pub fault: Fault,
}

pub(crate) fn retryable(message: &str) -> Fault {
    Fault { retry: true, ..Fault::internal(message) }
}

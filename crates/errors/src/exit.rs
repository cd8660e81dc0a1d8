//! Process exit codes. Scripts depend on them, so they are all defined here.

/// The reason why the process exits. The discriminant is the exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[repr(u8)]
pub enum ExitReason {
    /// The command succeeded.
    Success = 0,
    /// The job failed because of its data, its deadline or an internal error.
    Failed = 1,
    /// The command line or the job is invalid.
    Usage = 2,
    /// The model, job or file does not exist.
    NotFound = 3,
    /// Authentication failed, or permission was denied.
    Denied = 4,
    /// The cluster cannot be reached.
    Unreachable = 5,
    /// The job was canceled.
    Cancelled = 6,
    /// The `--wait` timeout expired.
    Timeout = 7,
    /// A metric threshold was violated, or a data check failed.
    Limit = 8,
    /// The coordinator's Raft log failed, for example on a full disk. Its supervisor should restart it.
    LogStopped = 70,
    /// Interrupted by Ctrl-C.
    Interrupted = 130,
}

impl From<ExitReason> for std::process::ExitCode {
    fn from(exit: ExitReason) -> Self {
        std::process::ExitCode::from(exit as u8)
    }
}

//! Errors of calls of user code.

use std::fmt::Debug;

/// The reason why a call has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum UserCodeError {
    /// This process may not run the code.
    #[error("{0}")]
    NotAllowed(String),
    /// The code raised an exception, returned an invalid result, timed out or crashed repeatedly. The job must fail.
    #[error("{0}")]
    Failed(String),
    /// The store or this machine failed. Another attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The disk of this machine is full or broken. Another machine may succeed.
    #[error("{0}")]
    DiskFailed(String),
}

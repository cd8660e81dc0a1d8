//! The error type that carries a failure from a worker or the coordinator to the user.
//!
//! It records the kind of failure, whether a retry may help, and any positions in the job file.

use serde::{Deserialize, Serialize};

use crate::{ErrorCode, JobError, LearnError, UserCodeError, truncate_message};

/// The category of an error. The client maps it to an exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExecutionErrorKind {
    /// The job is invalid, so nothing ran.
    Job,
    /// The data does not meet the job's requirements, or changed while the job ran.
    Data,
    /// A data check failed, or a metric threshold was violated.
    Limit,
    /// The deadline passed.
    Deadline,
    /// An internal error or an infrastructure failure.
    Internal,
}

/// An error that made a job, stage or shard fail.
#[derive(Debug, Clone, PartialEq, thiserror::Error, Serialize, Deserialize)]
#[error("{message}")]
pub struct ExecutionError {
    /// The category of the error.
    pub kind: ExecutionErrorKind,
    /// The error message, including its causes.
    pub message: String,
    /// The errors in the job file, with their positions, if there are any.
    pub errors: Vec<JobError>,
    /// Whether a retry may succeed.
    pub retry: bool,
    /// Whether the error may be specific to this worker's own machine, so that another worker could succeed. The name
    /// is a serialized key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub own: bool,
    /// The cause, if it has a code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<ErrorCode>,
    /// Whether the cause is an [`ErrorKind::Conflict`](crate::ErrorKind::Conflict).
    #[serde(skip)]
    pub is_conflict: bool,
}

impl ExecutionError {
    /// Creates an error that is not retryable.
    pub fn new(kind: ExecutionErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: truncate_message(message.into()),
            errors: Vec::new(),
            retry: false,
            own: false,
            code: None,
            is_conflict: false,
        }
    }

    /// Creates an internal error.
    pub fn internal(message: impl std::fmt::Display) -> Self {
        Self::new(ExecutionErrorKind::Internal, message.to_string())
    }

    /// Creates an error from errors in the job file.
    pub fn job(errors: Vec<JobError>) -> Self {
        let message = errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n");
        let is_conflict = errors.iter().any(|error| error.kind == crate::ErrorKind::Conflict);
        Self { code: errors.first().and_then(JobError::code), errors, is_conflict, ..Self::new(ExecutionErrorKind::Job, message) }
    }

    /// Prefixes the message with the operation that failed, such as `read shard 7`.
    #[must_use]
    pub fn context(mut self, operation: impl std::fmt::Display) -> Self {
        self.message = truncate_message(format!("{operation}: {}", self.message));
        self
    }
}

impl From<JobError> for ExecutionError {
    fn from(error: JobError) -> Self {
        ExecutionError::job(vec![error])
    }
}

impl From<UserCodeError> for ExecutionError {
    fn from(error: UserCodeError) -> Self {
        match error {
            UserCodeError::NotAllowed(message) => ExecutionError::new(ExecutionErrorKind::Job, message),
            UserCodeError::Failed(message) => {
                ExecutionError { code: Some(ErrorCode::UserCodeFailed), ..ExecutionError::new(ExecutionErrorKind::Data, message) }
            }
            UserCodeError::DiskFailed(message) => ExecutionError { retry: true, own: true, ..ExecutionError::internal(message) },
            UserCodeError::Unavailable(message) => ExecutionError { retry: true, ..ExecutionError::internal(message) },
        }
    }
}

impl From<LearnError> for ExecutionError {
    fn from(error: LearnError) -> Self {
        match error {
            param @ LearnError::Param { .. } => JobError::from_learn_error(param).into(),
            LearnError::UserCode(error) => error.into(),
            LearnError::Data(message) => ExecutionError::new(ExecutionErrorKind::Data, message),
            LearnError::Storage(message) => ExecutionError { retry: true, ..ExecutionError::internal(message) },
            malformed @ LearnError::Malformed { .. } => ExecutionError::internal(malformed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::MAX_MESSAGE_BYTES;

    #[test]
    fn long_messages_are_truncated_in_the_middle() {
        let text = format!("cast: {}: not a number", "ж".repeat(100_000));
        let error = ExecutionError::new(ExecutionErrorKind::Data, text).context("read rows");
        assert!(error.message.len() <= MAX_MESSAGE_BYTES, "{}", error.message.len());
        assert!(error.message.starts_with("read rows: cast: жж") && error.message.ends_with("жж: not a number"));
        assert_eq!(ExecutionError::new(ExecutionErrorKind::Data, "short").message, "short");
    }
}

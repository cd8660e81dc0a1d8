//! The error type that carries a failure from a worker or the coordinator to the user.
//!
//! It records the kind of failure, whether a retry may help, and any positions in the job file.

use serde::{Deserialize, Serialize};
use sheaf_dataflow::error::DataError;
use sheaf_dataflow::features::FitError;
use sheaf_job::JobError;
use sheaf_learn::algorithm::LearnError;

/// The category of an error. The client maps it to an exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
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
pub struct Fault {
    /// The category of the error.
    pub kind: Kind,
    /// The error message, including its causes.
    pub message: String,
    /// The errors in the job file, with their positions, if there are any.
    pub errors: Vec<JobError>,
    /// Whether a retry may succeed.
    pub retry: bool,
    /// Whether the error may be specific to this machine, so that another worker could succeed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub own: bool,
}

impl Fault {
    /// Creates an error that is not retryable.
    pub fn new(kind: Kind, message: impl Into<String>) -> Self {
        Self { kind, message: short(message.into()), errors: Vec::new(), retry: false, own: false }
    }

    /// Creates an internal error.
    pub fn internal(message: impl std::fmt::Display) -> Self {
        Self::new(Kind::Internal, message.to_string())
    }

    /// Creates an error from errors in the job file.
    pub fn job(errors: Vec<JobError>) -> Self {
        let message = errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n");
        Self { kind: Kind::Job, message: short(message), errors, retry: false, own: false }
    }

    /// Prefixes the message with the operation that failed, such as `read shard 7`.
    #[must_use]
    pub fn context(mut self, what: impl std::fmt::Display) -> Self {
        self.message = short(format!("{what}: {}", self.message));
        self
    }
}

impl From<JobError> for Fault {
    fn from(error: JobError) -> Self {
        Fault::job(vec![error])
    }
}

impl From<LearnError> for Fault {
    fn from(error: LearnError) -> Self {
        match error {
            param @ LearnError::Param { .. } => JobError::of_learner(param).into(),
            LearnError::Data(message) => Fault::new(Kind::Data, message),
            malformed @ LearnError::Malformed { .. } => Fault::internal(malformed),
        }
    }
}

impl From<DataError> for Fault {
    fn from(error: DataError) -> Self {
        let (retry, own) = (error.retryable(), error.is_of_machine());
        match error {
            DataError::Job(error) => error.into(),
            other => {
                let kind = if retry { Kind::Internal } else { Kind::Data };
                Fault { retry, own, ..Fault::new(kind, chain(&other)) }
            }
        }
    }
}

impl From<FitError> for Fault {
    fn from(error: FitError) -> Self {
        match error {
            FitError::Job(error) => error.into(),
            FitError::Data(message) => Fault::new(Kind::Data, message),
            expression @ FitError::Expression { .. } => Fault::new(Kind::Data, chain(&expression)),
            broken @ (FitError::Result { .. } | FitError::Arrow { .. }) => Fault::internal(chain(&broken)),
        }
    }
}

/// Maximum length of an error message in bytes. A message may quote user data and must fit in size-limited RPC
/// messages.
const LONGEST: usize = 8 << 10;

/// Removes the middle of a message that exceeds the maximum length.
pub fn short(text: String) -> String {
    if text.len() <= LONGEST {
        return text;
    }
    let (head, tail) = (text.floor_char_boundary(LONGEST / 4 * 3), text.ceil_char_boundary(text.len() - LONGEST / 8));
    format!("{} … ({} bytes omitted) … {}", &text[..head], tail - head, &text[tail..])
}

/// Formats an error and its chain of causes on one line, skipping causes that the message already contains.
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_texts_keep_their_beginning_and_their_end() {
        let text = format!("cast: {}: not a number", "ж".repeat(100_000));
        let fault = Fault::new(Kind::Data, text).context("read rows");
        assert!(fault.message.len() <= LONGEST, "{}", fault.message.len());
        assert!(fault.message.starts_with("read rows: cast: жж") && fault.message.ends_with("жж: not a number"));
        assert_eq!(Fault::new(Kind::Data, "short").message, "short");
    }
}

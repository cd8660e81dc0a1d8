//! One error for the way from where something breaks to the person who reads of it: what kind it is,
//! whether trying again helps, and where in the job it points.

use serde::{Deserialize, Serialize};
use sheaf_dataflow::error::DataError;
use sheaf_dataflow::features::FitError;
use sheaf_job::JobError;
use sheaf_learn::algorithm::LearnError;

/// What kind of trouble it is; the client maps it to an exit code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// The job is wrong: nothing ran.
    Job,
    /// The data is not what the job needs, or changed while it ran.
    Data,
    /// A check or limit that the job declares was broken.
    Limit,
    /// The deadline passed.
    Deadline,
    /// A fault of ours or of the machines.
    Internal,
}

/// Why a job, a stage or a shard failed.
#[derive(Debug, Clone, PartialEq, thiserror::Error, Serialize, Deserialize)]
#[error("{message}")]
pub struct Fault {
    /// What kind it is.
    pub kind: Kind,
    /// What happened, with its causes.
    pub message: String,
    /// Where the job file is wrong, if it is.
    pub errors: Vec<JobError>,
    /// Trying again may help.
    pub retry: bool,
    /// It may be this machine alone that cannot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub own: bool,
}

impl Fault {
    /// A fault of a kind that trying again does not mend.
    pub fn new(kind: Kind, message: impl Into<String>) -> Self {
        Self { kind, message: short(message.into()), errors: Vec::new(), retry: false, own: false }
    }

    /// A fault of ours or of the machines.
    pub fn internal(message: impl std::fmt::Display) -> Self {
        Self::new(Kind::Internal, message.to_string())
    }

    /// Errors in the job.
    pub fn job(errors: Vec<JobError>) -> Self {
        let message = errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n");
        Self { kind: Kind::Job, message: short(message), errors, retry: false, own: false }
    }

    /// Puts a verb phrase before the message: `read shard 7: …`.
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

/// Longest text of an error, bytes. It may hold a cell of somebody's data, and travels where little room is.
const LONGEST: usize = 8 << 10;

/// The text, without its middle if it is too long.
pub fn short(text: String) -> String {
    if text.len() <= LONGEST {
        return text;
    }
    let (head, tail) = (text.floor_char_boundary(LONGEST / 4 * 3), text.ceil_char_boundary(text.len() - LONGEST / 8));
    format!("{} … ({} bytes are left out) … {}", &text[..head], tail - head, &text[tail..])
}

/// An error with all its causes on one line.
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

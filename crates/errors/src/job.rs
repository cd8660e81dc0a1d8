//! Validation errors in a job, with their location in the job file.

use serde::{Deserialize, Serialize};

use crate::ErrorCode;

/// A validation error in a job, with its location as a key path such as `features[1].impute.columns`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("{path}{}{message}{}", if path.is_empty() { "" } else { ": " }, hint.as_ref().map(|h| format!("\n  hint: {h}")).unwrap_or_default())]
pub struct JobError {
    /// Key path in the job file. Empty if the error concerns the whole job.
    pub path: String,
    /// Description of the problem, in lower case and without a final period.
    pub message: String,
    /// Suggested fix.
    pub hint: Option<String>,
    /// Machine-readable category. Code should match on this instead of the message.
    #[serde(default, skip_serializing_if = "ErrorKind::is_other")]
    pub kind: ErrorKind,
}

/// Categories of job errors that callers need to distinguish.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ErrorKind {
    /// SQL refers to a column that does not exist. Holds the unqualified column name.
    UnknownColumn(String),
    /// An error with a code and no further details.
    Coded(ErrorCode),
    /// Another writer has changed what a job read, so the job may succeed if it reads the table again.
    Conflict,
    /// Any other error.
    #[default]
    Other,
}

impl ErrorKind {
    fn is_other(&self) -> bool {
        *self == Self::Other
    }
}

impl JobError {
    /// Converts a learner's error about its parameters or the data.
    pub fn from_learn_error(error: crate::LearnError) -> Self {
        use crate::LearnError;
        match error {
            LearnError::Param { name, message, hint } => Self { hint, ..Self::at(format!("train.{name}"), message) },
            other => Self::at("train", other.to_string()),
        }
    }

    /// Creates an error at the given key path.
    pub fn at(path: impl Into<String>, message: impl Into<String>) -> Self {
        Self { path: path.into(), message: message.into(), hint: None, kind: ErrorKind::Other }
    }

    /// Sets the error's category.
    #[must_use]
    pub fn with_kind(self, kind: ErrorKind) -> Self {
        Self { kind, ..self }
    }

    /// Sets the error's code.
    #[must_use]
    pub fn with_code(self, code: ErrorCode) -> Self {
        self.with_kind(ErrorKind::Coded(code))
    }

    /// Returns the error's code, if it has one.
    pub fn code(&self) -> Option<ErrorCode> {
        match self.kind {
            ErrorKind::UnknownColumn(_) => Some(ErrorCode::UnknownColumn),
            ErrorKind::Coded(code) => Some(code),
            ErrorKind::Conflict | ErrorKind::Other => None,
        }
    }

    /// Adds a suggested fix.
    #[must_use]
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn job_level_error_has_no_path_prefix() {
        assert_eq!(JobError::at("", "wrong").to_string(), "wrong");
        assert_eq!(JobError::at("a", "wrong").hint("mend it").to_string(), "a: wrong\n  hint: mend it");
        assert_eq!(serde_json::to_string(&JobError::at("a", "b")).unwrap(), r#"{"path":"a","message":"b","hint":null}"#);
    }
}

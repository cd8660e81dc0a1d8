//! The error for SQL that is invalid, or that Sheaf cannot give Spark's meaning.

use sheaf_errors::{ErrorCode, ErrorKind, JobError};

/// A rejected statement. The user has to change it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct SqlError {
    /// The problem, in lower case and without a final period.
    pub message: String,
    /// The suggested fix.
    pub hint: Option<String>,
    /// The byte offset of the problem in the [text](crate::SqlQuery::text) of the query.
    pub offset: Option<usize>,
    /// The category.
    pub kind: ErrorKind,
}

/// The result of parsing or translating SQL.
pub type SqlResult<T> = Result<T, SqlError>;

impl SqlError {
    /// Returns an error with a hint at the fix.
    pub fn new(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..Self::without_hint(message.into()) }
    }

    /// Returns an error whose message needs no hint.
    pub fn without_hint(message: String) -> Self {
        Self { message, hint: None, offset: None, kind: ErrorKind::Other }
    }

    /// Returns the error for valid Spark SQL that has no translation.
    pub fn unsupported(feature: &str, hint: &str) -> Self {
        Self::new(format!("{feature} is not supported in the Spark dialect"), hint)
    }

    /// Returns the error with a stable code.
    pub fn with_code(self, code: ErrorCode) -> Self {
        Self { kind: ErrorKind::Coded(code), ..self }
    }

    /// Sets the offset, unless the error already has a more precise one.
    pub fn at(mut self, offset: usize) -> Self {
        self.offset.get_or_insert(offset);
        self
    }

    /// Returns the error of a job file's key, or of an ad-hoc statement.
    pub fn into_job_error(self, path: &str) -> JobError {
        JobError { path: path.to_owned(), message: self.message, hint: self.hint, kind: self.kind }
    }
}

/// Returns an error with a message and a hint.
pub fn reject<T>(message: impl Into<String>, hint: impl Into<String>) -> SqlResult<T> {
    Err(SqlError::new(message, hint))
}

/// Returns the error for valid Spark SQL that has no translation.
pub fn unsupported<T>(feature: &str, hint: &str) -> SqlResult<T> {
    Err(SqlError::unsupported(feature, hint))
}

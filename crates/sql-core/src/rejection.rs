//! The error with which plan rewrites reject SQL that they cannot run correctly.

use datafusion::common::{DataFusionError, Result};

/// The error for SQL that these rules reject: the problem and a suggested fix.
#[derive(Debug, thiserror::Error)]
#[error("{problem}; {remedy}")]
pub struct RejectedSqlError {
    /// A description of the problem.
    pub problem: String,
    /// The suggested fix.
    pub remedy: String,
}

/// Returns a [`RejectedSqlError`] wrapped in a DataFusion error.
pub fn reject<T>(problem: impl Into<String>, hint: impl Into<String>) -> Result<T> {
    Err(DataFusionError::External(Box::new(RejectedSqlError { problem: problem.into(), remedy: hint.into() })))
}

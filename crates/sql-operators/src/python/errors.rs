//! Propagation of Python errors through DataFusion and Ballista.
//!
//! Ballista reports a task's error as its `Debug` text, and its own error type hides the source. The `Debug` text of a
//! Python error is therefore JSON, from which the error and its traceback can be restored exactly.

use std::fmt;

use datafusion::common::DataFusionError;
use sheaf_errors::UserCodeError;

/// The text that precedes the JSON.
const MARKER: &str = "PythonQueryError";

/// An error of user code inside a query.
#[derive(thiserror::Error)]
#[error("{0}")]
pub struct PythonQueryError(pub UserCodeError);

impl PythonQueryError {
    /// Returns the error of user code that caused `error`, if any.
    pub fn find(error: &DataFusionError) -> Option<UserCodeError> {
        Self::parse(&format!("{error:?}"))
    }

    /// Does the same as [`Self::find`] for the `Debug` text of an error.
    pub fn parse(text: &str) -> Option<UserCodeError> {
        let json = serde_json::Deserializer::from_str(text.split_once(MARKER)?.1);
        let (kind, message) = json.into_iter::<(String, String)>().next()?.ok()?;
        Some(match kind.as_str() {
            "not_allowed" => UserCodeError::NotAllowed(message),
            "unavailable" => UserCodeError::Unavailable(message),
            "disk_failed" => UserCodeError::DiskFailed(message),
            _ => UserCodeError::Failed(message),
        })
    }
}

impl fmt::Debug for PythonQueryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.0 {
            UserCodeError::NotAllowed(_) => "not_allowed",
            UserCodeError::Unavailable(_) => "unavailable",
            UserCodeError::DiskFailed(_) => "disk_failed",
            UserCodeError::Failed(_) => "failed",
        };
        write!(f, "{MARKER}{}", serde_json::json!([kind, self.0.to_string()]))
    }
}

pub(super) fn to_query_error(error: UserCodeError) -> DataFusionError {
    DataFusionError::External(Box::new(PythonQueryError(error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracebacks_survive_wrapping() {
        let error = UserCodeError::Failed("File \"a.py\", line 2\n  ValueError: \\d \u{1b} Resources exhausted.".to_owned());
        assert_eq!(PythonQueryError::find(&to_query_error(error.clone()).context("in a task")), Some(error));
        assert_eq!(PythonQueryError::find(&DataFusionError::Execution(MARKER.to_owned())), None);
    }
}

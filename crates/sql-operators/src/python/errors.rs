//! Propagation of Python errors through DataFusion.

use datafusion::common::DataFusionError;
use sheaf_data_storage::error::list_causes;
use sheaf_errors::UserCodeError;

/// An error of user code inside a query.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct PythonQueryError(pub UserCodeError);

impl PythonQueryError {
    /// Returns the error of user code that caused `error`, if any.
    pub fn find(error: &DataFusionError) -> Option<UserCodeError> {
        list_causes(error).find_map(|cause| cause.downcast_ref::<Self>()).map(|error| error.0.clone())
    }
}

pub(super) fn to_query_error(error: UserCodeError) -> DataFusionError {
    DataFusionError::External(Box::new(PythonQueryError(error)))
}

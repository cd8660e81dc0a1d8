//! Feature engineering over Arrow arrays: applies the operations of fitted feature steps to columns.
//!
//! The steps, their fitted state and the operations that they compile to are defined in `sheaf_job_spec::features`. This
//! module does not read files or train models.

pub(crate) mod bag_of_words;
pub(crate) mod batch;
pub(crate) mod canonical_string;
pub(crate) mod column_buffer;
pub(crate) mod column_types;
pub(crate) mod date_parts;
pub(crate) mod distinct;
pub(crate) mod embed;
pub(crate) mod expression;
pub(crate) mod hash;
pub(crate) mod impute;
pub(crate) mod lineage;
pub(crate) mod lookup;
pub(crate) mod numeric;
pub(crate) mod python;
pub(crate) mod run;
pub(crate) mod sparse_vector;
pub(crate) mod vectors;

use datafusion::common::DataFusionError;
use sheaf_data_storage::error::DataError;
use sheaf_errors::{ExecutionError, ExecutionErrorKind, JobError, UserCodeError, format_error_chain};
use sheaf_job_spec::features::FeatureFitError;
pub use sheaf_job_spec::features::{FeatureOp, FittedStep};
pub use sheaf_table_spec::feature_type::FeatureType;

pub use python::warm_up_python;

/// An error while fitting or applying feature steps. Only [`UserCodeError::Unavailable`] is retryable.
#[derive(Debug, thiserror::Error)]
pub enum FitError {
    /// The job file must be changed.
    #[error(transparent)]
    Job(#[from] JobError),
    /// The data is invalid. The message names the column and the fix.
    #[error("{0}")]
    Data(String),
    /// Python code failed, or could not be run.
    #[error(transparent)]
    UserCode(#[from] UserCodeError),
    /// An SQL expression failed on a value.
    #[error("`{expression}` failed: {source}")]
    Expression {
        /// The expression as written.
        expression: String,
        /// The DataFusion error.
        source: Box<DataFusionError>,
    },
    /// An algorithm's result could not be decoded, which indicates a version mismatch between processes.
    #[error("malformed result of `{label}`: {source}")]
    MalformedResult {
        /// The label of the statistics request whose result was malformed.
        label: String,
        /// The decoding error.
        source: serde_json::Error,
    },
    /// An Arrow operation failed while building columns.
    #[error("{operation}: {source}")]
    Arrow {
        /// Description of the failed operation.
        operation: String,
        /// The Arrow error.
        source: arrow::error::ArrowError,
    },
}

impl FitError {
    /// Converts an error of loading, checking or running a model.
    pub(crate) fn from_model_error(error: sheaf_errors::LearnError) -> Self {
        match error {
            sheaf_errors::LearnError::Storage(message) => Self::Data(format!("cannot load the model: {message}")),
            sheaf_errors::LearnError::UserCode(error) => Self::UserCode(error),
            other => Self::Data(other.to_string()),
        }
    }
}

impl From<FeatureFitError> for FitError {
    fn from(error: FeatureFitError) -> FitError {
        match error {
            FeatureFitError::Data(message) => FitError::Data(message),
            FeatureFitError::MalformedResult { label, source } => FitError::MalformedResult { label, source },
        }
    }
}

impl From<FitError> for DataError {
    fn from(error: FitError) -> DataError {
        match error {
            FitError::Job(error) => DataError::Job(error),
            FitError::Data(message) => DataError::input("features", message),
            FitError::UserCode(error) => error.into(),
            FitError::Expression { .. } => DataError::input("features", error.to_string()),
            FitError::MalformedResult { .. } | FitError::Arrow { .. } => DataError::internal("features", error),
        }
    }
}

impl From<FitError> for ExecutionError {
    fn from(error: FitError) -> Self {
        match error {
            FitError::Job(error) => error.into(),
            FitError::UserCode(error) => error.into(),
            FitError::Data(message) => ExecutionError::new(ExecutionErrorKind::Data, message),
            expression @ FitError::Expression { .. } => {
                ExecutionError::new(ExecutionErrorKind::Data, format_error_chain(&expression))
            }
            internal @ (FitError::MalformedResult { .. } | FitError::Arrow { .. }) => {
                ExecutionError::internal(format_error_chain(&internal))
            }
        }
    }
}

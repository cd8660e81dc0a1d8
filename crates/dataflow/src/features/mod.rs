//! Features over rows: what fitting asks of the data, and the operations of fitted steps applied to columns. What steps there
//! are, what they learn and what they come to is said in `sheaf_job::features`. It never reads files and never trains.

pub(crate) mod date_parts;
pub(crate) mod distinct;
pub(crate) mod embed;
pub(crate) mod expression;
pub(crate) mod hash;
pub(crate) mod impute;
pub(crate) mod kinds;
pub(crate) mod lookup;
pub(crate) mod numeric;
pub(crate) mod render;
pub(crate) mod run;
pub(crate) mod sparse_vector;
pub(crate) mod trace;
pub(crate) mod vectors;
pub(crate) mod words;

use datafusion::common::DataFusionError;
use sheaf_job::JobError;
use sheaf_job::features::NotFitted;

pub use sheaf_job::features::{FittedStep, Op, Type};

use crate::error::DataError;

/// Why features cannot be fitted or applied. Retrying helps with none of them.
#[derive(Debug, thiserror::Error)]
pub enum FitError {
    /// The job file must be changed.
    #[error(transparent)]
    Job(#[from] JobError),
    /// The data does not fit; the message says which column and what to do.
    #[error("{0}")]
    Data(String),
    /// An SQL expression failed on a value.
    #[error("`{expression}` failed: {source}")]
    Expression {
        /// The expression as written.
        expression: String,
        /// What DataFusion says.
        source: Box<DataFusionError>,
    },
    /// The result of a program is not what the program writes: versions of the processes differ.
    #[error("malformed result of `{label}`: {source}")]
    Result {
        /// Label of the request.
        label: String,
        /// What the decoder says.
        source: serde_json::Error,
    },
    /// Columns could not be put together.
    #[error("{what}: {source}")]
    Arrow {
        /// What was being made.
        what: String,
        /// What Arrow says.
        source: arrow::error::ArrowError,
    },
}

impl From<NotFitted> for FitError {
    fn from(error: NotFitted) -> FitError {
        match error {
            NotFitted::Data(message) => FitError::Data(message),
            NotFitted::Result { label, source } => FitError::Result { label, source },
        }
    }
}

impl From<FitError> for DataError {
    fn from(error: FitError) -> DataError {
        match error {
            FitError::Job(error) => DataError::Job(error),
            FitError::Data(message) => DataError::input("features", message),
            FitError::Expression { .. } => DataError::input("features", error.to_string()),
            FitError::Result { .. } | FitError::Arrow { .. } => DataError::internal("features", error),
        }
    }
}

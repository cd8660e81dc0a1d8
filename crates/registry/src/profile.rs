//! The training profile: the distributions of a model's training data and predictions, used as the baseline for drift
//! detection.
//!
//! The profile is a separate document, and is not part of the model hash.

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use sheaf_errors::{ExecutionError, record_format};
use sheaf_statistics::profile::{ColumnProfile, PROBABILITIES};
use sheaf_storage::documents::DocumentStore;

/// The version of the document format.
pub const FORMAT: u32 = 1;

fn read_format<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    let format = u32::deserialize(deserializer)?;
    record_format::check_supported("the training profile", format.into(), FORMAT).map_err(serde::de::Error::custom)?;
    Ok(format)
}

/// The document that a model record's `training_profile` field refers to.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TrainingProfile {
    /// The version of the document format, [`FORMAT`].
    #[serde(deserialize_with = "read_format")]
    pub format: u32,
    /// The probabilities at which quantiles were computed.
    pub probabilities: Vec<f64>,
    /// The profiles of the prepared columns over all training rows.
    ///
    /// Numeric key columns are included. String columns that are not features are excluded.
    pub columns: Vec<ColumnProfile>,
    /// The profiles of the predictions for all training rows or a sample of them (`rows` gives the number).
    ///
    /// They cover `prediction` and the probability of the positive class or of each class, under the column names of
    /// scored output.
    pub predictions: Vec<ColumnProfile>,
}

impl TrainingProfile {
    /// Creates a profile in the current format.
    pub fn new(columns: Vec<ColumnProfile>, predictions: Vec<ColumnProfile>) -> Self {
        Self { format: FORMAT, probabilities: PROBABILITIES.to_vec(), columns, predictions }
    }

    /// Loads the profile stored as `document`. The future is boxed so that only this crate compiles the deserializer.
    #[inline(never)]
    pub fn load<'a>(documents: &'a DocumentStore, document: &'a str) -> BoxFuture<'a, Result<Self, ExecutionError>> {
        Box::pin(documents.get(document))
    }
}

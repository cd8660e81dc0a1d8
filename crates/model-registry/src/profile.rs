//! The training profile: the distributions of a model's training data and predictions, used as the baseline for drift
//! detection, and a sketch of the training rows.
//!
//! The profile is a separate document, and is not part of the model hash.

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use sheaf_data_storage::documents::DocumentStore;
use sheaf_errors::{ExecutionError, record_format};
use sheaf_learn_statistics::profile::{ColumnProfile, PROBABILITIES};
use sheaf_learn_statistics::row_sketch::RowSketch;

use crate::models::ModelRecord;

/// The version of the document format.
pub const FORMAT: u32 = 1;
/// The first numeric version whose profiles have a sketch of the training rows.
const FIRST_SKETCHED_VERSION: u32 = 14;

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
    /// The same for rows that the model was not trained on. It is empty if the job held out too few, and before version 0.6.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub held_out_predictions: Vec<ColumnProfile>,
    /// The profiles of a forecast's series over all their periods, including future ones. It is empty before version 0.6.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub series: Vec<ColumnProfile>,
    /// The rows that the model was trained on. It is absent for a task without metrics, and before version 0.6.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub training_rows: Option<RowSketch>,
}

impl TrainingProfile {
    /// Creates a profile in the current format.
    pub fn new(columns: Vec<ColumnProfile>, predictions: Vec<ColumnProfile>) -> Self {
        Self {
            format: FORMAT,
            probabilities: PROBABILITIES.to_vec(),
            columns,
            predictions,
            held_out_predictions: Vec::new(),
            series: Vec::new(),
            training_rows: None,
        }
    }

    /// Loads the profile stored as `document`. The future is boxed so that only this crate compiles the deserializer.
    #[inline(never)]
    pub fn load<'a>(documents: &'a DocumentStore, document: &'a str) -> BoxFuture<'a, Result<Self, ExecutionError>> {
        Box::pin(documents.get(document))
    }

    /// Loads the sketch of a model's training rows, if it has one.
    pub async fn load_training_rows(
        documents: &DocumentStore,
        record: &ModelRecord,
    ) -> Result<Option<RowSketch>, ExecutionError> {
        match &record.training_profile {
            Some(document) if record.numeric_version >= FIRST_SKETCHED_VERSION => {
                Ok(Self::load(documents, document).await?.training_rows)
            }
            _ => Ok(None),
        }
    }
}

//! What a model was trained on and what it predicts for that, as a document beside it: later rows are compared with it.
//! It is no part of the model and not in its hash.

use serde::{Deserialize, Serialize};
use sheaf_learn::statistics::profile::{ColumnProfile, PROBABILITIES};

/// Version of the document.
pub const FORMAT: u32 = 1;

/// The document that [`crate::registry::Record::training_profile`] names.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TrainingProfile {
    /// Version of the document, [`FORMAT`].
    pub format: u32,
    /// Probabilities of the quantiles.
    pub probabilities: Vec<f64>,
    /// Prepared columns over all training rows. Columns that identify rows are there if they are numbers; texts that are no
    /// features are not.
    pub columns: Vec<ColumnProfile>,
    /// Predictions for training rows, all of them or drawn ones (`rows` says how many): `prediction`, and the probability of
    /// the positive class or of each, under the names that scored rows have.
    pub predictions: Vec<ColumnProfile>,
}

impl TrainingProfile {
    /// A profile of this build.
    pub fn new(columns: Vec<ColumnProfile>, predictions: Vec<ColumnProfile>) -> Self {
        Self { format: FORMAT, probabilities: PROBABILITIES.to_vec(), columns, predictions }
    }
}

//! The scaling of the inputs of a network.

use serde::{Deserialize, Serialize};

/// The standardization of the numeric features, relative to their stored values.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct InputScales {
    /// The value subtracted from each numeric feature.
    #[serde(rename = "centre")]
    pub center: Vec<f64>,
    /// The factor applied after centering; 0 for an uninformative feature.
    pub factor: Vec<f64>,
}

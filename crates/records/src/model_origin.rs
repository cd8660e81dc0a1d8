//! The provenance of a model that was imported from another library.

use serde::{Deserialize, Serialize};

/// Where a model came from that was not trained here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The library with its version: `XGBoost 3.2.0`.
    pub library: String,
    /// Name of the file.
    pub file: String,
    /// Hash of its content.
    pub sha256: String,
    /// The input columns in the order that the library takes them. Older records do not list them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub columns: Vec<String>,
}

//! The provenance of a model that was imported from another library.

use serde::{Deserialize, Serialize};

/// The provenance of an imported model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportOrigin {
    /// The library with its version: `XGBoost 3.2.0`.
    pub library: String,
    /// The file name.
    pub file: String,
    /// The SHA-256 of the file.
    pub sha256: String,
    /// The input columns in the order that the library takes them. Older records do not list them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub columns: Vec<String>,
}

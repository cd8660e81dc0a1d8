//! The request for a batch prediction job.

use serde::{Deserialize, Serialize};
use sheaf_job::{Details, Format, Job, Mode};

use crate::output::Target;

/// Scores rows with a model and writes them to Parquet.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Predict {
    /// The model's own tables (some replaced), prepare, params and roles; nothing trains.
    pub job: Job,
    /// Content hash of the model.
    pub model: String,
    /// Hash of its artifact document.
    pub artifact: String,
    /// How the user named it.
    pub reference: String,
    /// Folder to write, here or in an object store.
    pub to: String,
    /// What becomes of rows that are there.
    #[serde(default, skip_serializing_if = "Mode::is_default")]
    pub mode: Mode,
    /// What the folder becomes that is not there yet; absent: one of Parquet files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<Format>,
    /// Prepared columns carried along beside the key.
    pub keep: Vec<String>,
    /// Who may replace the folder, where it is not whoever scores with the same model.
    #[serde(default)]
    pub writer: Option<String>,
    /// What is written beside the predictions.
    #[serde(default)]
    pub details: Details,
    /// The model by a reference that does not move, if the rows are watched by the job's `monitor`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub watched: Option<String>,
}

impl Predict {
    /// Who may replace the folder.
    pub fn writer(&self) -> String {
        let of_model = || format!("predict {}", self.reference.split('@').next().unwrap_or(&self.reference));
        self.writer.clone().unwrap_or_else(of_model)
    }

    /// Where a run writes to.
    pub fn target(&self, token: String) -> Target {
        Target { to: self.to.clone(), mode: self.mode, format: self.format, writer: self.writer(), token }
    }
}

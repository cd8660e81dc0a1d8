//! The model artifact: the fitted feature pipeline and the model parameters in one document.
//!
//! The model hash covers only the parts that affect predictions. Timestamps, IDs, metrics and reports are stored
//! separately and are not hashed.

use serde::{Deserialize, Serialize};
use sheaf_dataflow::features::Op;
use sheaf_dataflow::pipeline::Pipeline;
use sheaf_learn::model::Model;

use crate::documents::Documents;
use crate::fault::Fault;
use crate::{FORMAT_VERSION, NUMERIC_VERSION, canonical};

/// Everything that is needed to score prepared rows.
///
/// Sections that are added later are optional. An older release rejects a model that has an unknown section, and names
/// that section in the error.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Artifact {
    /// The version of this document format.
    pub format_version: u32,
    /// The numeric version that produced the model.
    pub numeric_version: u32,
    /// The fitted feature steps, the feature schema and the target.
    pub pipeline: Pipeline,
    /// The model parameters.
    pub model: Model,
    /// For a linear model, the mean contribution of each feature to each score on the training data.
    ///
    /// It is used only for explanations, so it is not hashed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expected: Vec<f64>,
    /// The hash of a format 1 model, which covers the whole document as it was stored.
    #[serde(skip)]
    stored: Option<String>,
}

/// The parts of an artifact that affect predictions. Format versions and the names and positions of steps are excluded.
#[derive(Serialize)]
struct Predicts<'a> {
    ops: Vec<&'a Op>,
    features: &'a Pipeline,
    model: &'a Model,
}

#[derive(Deserialize)]
struct Head {
    format_version: u32,
}

impl Artifact {
    /// Creates an artifact with the current format and numeric versions.
    pub fn new(pipeline: Pipeline, model: Model) -> Self {
        Self {
            format_version: FORMAT_VERSION,
            numeric_version: NUMERIC_VERSION,
            pipeline,
            model,
            expected: Vec::new(),
            stored: None,
        }
    }

    /// Returns the model hash: the SHA-256 of the canonical JSON of the parts that affect predictions.
    pub fn sha256(&self) -> Result<String, Fault> {
        if let Some(stored) = &self.stored {
            return Ok(stored.clone());
        }
        let ops = self.pipeline.steps.iter().flat_map(|step| &step.ops).collect();
        let features = Pipeline { steps: Vec::new(), ..self.pipeline.clone() };
        let predicts = Predicts { ops, features: &features, model: &self.model };
        canonical::hash(&predicts).map_err(|e| Fault::internal(format!("failed to hash the model: {e}")))
    }

    /// Loads the artifact stored as `document` and verifies that its model hash is `sha256`.
    pub async fn load(documents: &Documents, document: &str, sha256: &str) -> Result<Self, Fault> {
        let bytes = documents.get_bytes(document).await?;
        let unreadable = |e: serde_json::Error| Fault::internal(format!("failed to parse the model in document {document}: {e}"));
        let Head { format_version } = serde_json::from_slice(&bytes).map_err(unreadable)?;
        let mut stored = None;
        if format_version == 1 {
            let whole: serde_json::Value = serde_json::from_slice(&bytes).map_err(unreadable)?;
            stored = Some(canonical::hash(&whole).map_err(unreadable)?);
        } else if format_version != FORMAT_VERSION {
            return Err(Fault::internal(format!(
                "the model has format version {format_version}, but this release supports only versions up to {FORMAT_VERSION}; upgrade Sheaf"
            )));
        }
        let artifact = Artifact { stored, ..serde_json::from_slice(&bytes).map_err(unreadable)? };
        let found = artifact.sha256()?;
        if found != sha256 {
            return Err(Fault::internal(format!("the model is corrupt: its hash is {found}, but its record expects {sha256}")));
        }
        Ok(artifact)
    }
}

//! A model as an artifact: fitted features and weights in one document, named by the hash of what predicts. Times, ids, metrics
//! and reports stand beside it and are not hashed.

use serde::{Deserialize, Serialize};
use sheaf_dataflow::features::Op;
use sheaf_dataflow::pipeline::Pipeline;
use sheaf_learn::model::Model;

use crate::documents::Documents;
use crate::fault::Fault;
use crate::{FORMAT_VERSION, NUMERIC_VERSION, canonical};

/// Features and model, complete enough to score prepared rows anywhere. Sections that are added later may be left out, and a
/// program that does not know one refuses the model by its name.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Artifact {
    /// Version of this format.
    pub format_version: u32,
    /// Version of the arithmetic that made it.
    pub numeric_version: u32,
    /// Fitted features, schema and target.
    pub pipeline: Pipeline,
    /// Weights.
    pub model: Model,
    /// What each feature of a linear model added to each score on average in training. It explains, does not predict, and is not hashed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expected: Vec<f64>,
    /// The hash of a model of format 1, which covers its document as it was stored.
    #[serde(skip)]
    stored: Option<String>,
}

/// What predicts: neither formats nor names and places of steps.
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
    /// An artifact of this build.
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

    /// The model hash: SHA-256 of the canonical JSON of what predicts (floats by their bits).
    pub fn sha256(&self) -> Result<String, Fault> {
        if let Some(stored) = &self.stored {
            return Ok(stored.clone());
        }
        let ops = self.pipeline.steps.iter().flat_map(|step| &step.ops).collect();
        let features = Pipeline { steps: Vec::new(), ..self.pipeline.clone() };
        let predicts = Predicts { ops, features: &features, model: &self.model };
        canonical::hash(&predicts).map_err(|e| Fault::internal(format!("hash the model: {e}")))
    }

    /// Reads the artifact that a record points to and checks its hash.
    pub async fn load(documents: &Documents, document: &str, sha256: &str) -> Result<Self, Fault> {
        let bytes = documents.get_bytes(document).await?;
        let unreadable = |e: serde_json::Error| Fault::internal(format!("read the model in document {document}: {e}"));
        let Head { format_version } = serde_json::from_slice(&bytes).map_err(unreadable)?;
        let mut stored = None;
        if format_version == 1 {
            let whole: serde_json::Value = serde_json::from_slice(&bytes).map_err(unreadable)?;
            stored = Some(canonical::hash(&whole).map_err(unreadable)?);
        } else if format_version != FORMAT_VERSION {
            return Err(Fault::internal(format!(
                "the model has format {format_version}; this program reads formats up to {FORMAT_VERSION}: use a newer one"
            )));
        }
        let artifact = Artifact { stored, ..serde_json::from_slice(&bytes).map_err(unreadable)? };
        let found = artifact.sha256()?;
        if found != sha256 {
            return Err(Fault::internal(format!("the model is damaged: its content has hash {found}, its record says {sha256}")));
        }
        Ok(artifact)
    }
}

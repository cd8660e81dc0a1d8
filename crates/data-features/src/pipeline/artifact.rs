//! The model artifact: the fitted feature pipeline and the model parameters in one document.
//!
//! The model hash covers only the parts that affect predictions. Timestamps, IDs, metrics and reports are stored
//! separately and are not hashed.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sheaf_data_storage::documents::DocumentStore;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::Job;
use sheaf_learn::model::Model;
use sheaf_model_spec::user_code::{PythonEnvironment, UserCodeRunner};
use sheaf_numeric::canonical_json;
use sheaf_numeric::version::NUMERIC_VERSION;

use crate::features::FeatureOp;
use crate::fitted::skew::SkewReference;
use crate::pipeline::FeaturePipeline;
use crate::script::folder::FolderArtifact;

/// Everything that is needed to score prepared rows.
///
/// Sections that are added later are optional. An older release rejects a model that has an unknown section, and names
/// that section in the error.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ModelArtifact {
    /// The version of this document format.
    pub format_version: u32,
    /// The [`NUMERIC_VERSION`] of the release that produced the model.
    pub numeric_version: u32,
    /// The fitted feature steps, the feature schema and the target.
    pub pipeline: FeaturePipeline,
    /// The model parameters.
    pub model: Model,
    /// For a linear model, the mean contribution of each feature to each score on the training data.
    ///
    /// It is used only for explanations, so it is not hashed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[serde(rename = "expected")]
    pub mean_contributions: Vec<f64>,
    /// The missing-value markers of the training data. They are used only for warnings, so they are not hashed.
    #[serde(default, skip_serializing_if = "SkewReference::is_empty")]
    pub skew_reference: SkewReference,
    /// The code and packages, if the model's job ran Python.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub python: Option<PythonProvenance>,
    /// The hash of a format 1 model, which covers the whole document as it was stored.
    #[serde(skip)]
    legacy_hash: Option<String>,
}

/// The Python code and packages that a model was trained with.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PythonProvenance {
    /// The code and the lock file. They are hashed, so the code of SQL functions is part of the model hash.
    pub environment: PythonEnvironment,
    /// The versions of Python and of the installed packages. They are not hashed.
    pub packages: BTreeMap<String, String>,
}

/// The parts of an artifact that affect predictions. Format versions and the names and positions of steps are excluded.
#[derive(Serialize)]
struct HashedContent<'a> {
    /// The operations of all feature steps, in order.
    ops: Vec<&'a FeatureOp>,
    /// The pipeline without its steps.
    features: &'a FeaturePipeline,
    model: &'a Model,
    #[serde(skip_serializing_if = "Option::is_none")]
    python: Option<&'a PythonEnvironment>,
}

/// The format version of an artifact, which is read before the rest of the document.
#[derive(Deserialize)]
struct FormatHeader {
    format_version: u32,
}

impl ModelArtifact {
    /// Creates an artifact with the current format and numeric versions.
    pub fn new(pipeline: FeaturePipeline, model: Model) -> Self {
        Self {
            format_version: FORMAT_VERSION,
            numeric_version: NUMERIC_VERSION,
            pipeline,
            model,
            mean_contributions: Vec::new(),
            skew_reference: SkewReference::default(),
            python: None,
            legacy_hash: None,
        }
    }

    /// Returns the model hash: the SHA-256 of the canonical JSON of the parts that affect predictions.
    pub fn sha256(&self) -> Result<String, ExecutionError> {
        if let Some(legacy_hash) = &self.legacy_hash {
            return Ok(legacy_hash.clone());
        }
        let ops = self.pipeline.steps.iter().flat_map(|step| &step.ops).collect();
        let features = FeaturePipeline { steps: Vec::new(), ..self.pipeline.clone() };
        let python = self.python.as_ref().map(|provenance| &provenance.environment);
        let content = HashedContent { ops, features: &features, model: &self.model, python };
        canonical_json::hash(&content).map_err(|e| ExecutionError::internal(format!("failed to hash the model: {e}")))
    }

    /// Returns the hashes of the binary documents that the model needs for scoring, and for rerunning its `job`.
    pub fn list_blobs(&self, job: &Job) -> Vec<String> {
        let mut blobs = self.model.base_model().kind().blob_hashes();
        let mut bundle_parts: BTreeSet<String> = job.python_documents().into_iter().collect();
        bundle_parts.extend(self.python.iter().flat_map(|provenance| provenance.environment.document_hashes()).cloned());
        bundle_parts.extend(self.pipeline.python_documents());
        bundle_parts.extend(job.sql_models.values().flat_map(|model| model.blobs.iter().chain([&model.artifact])).cloned());
        bundle_parts.retain(|hash| !blobs.contains(hash));
        blobs.extend(bundle_parts);
        blobs
    }

    /// Returns whether the model was trained with Python, or has a part that runs it.
    pub fn uses_python(&self) -> bool {
        self.python.is_some() || self.pipeline.runs_python() || self.model.kind().uses_python()
    }

    /// Loads the artifact stored as `document` and verifies that its model hash is `sha256`.
    pub async fn load(documents: &DocumentStore, document: &str, sha256: &str) -> Result<Self, ExecutionError> {
        Self::load_with_user_code(documents, UserCodeRunner::default(), document, sha256).await
    }

    /// Like [`Self::load`], but a model that is the user's own module can be scored, by `user_code`.
    pub async fn load_with_user_code(
        documents: &DocumentStore,
        user_code: UserCodeRunner,
        document: &str,
        sha256: &str,
    ) -> Result<Self, ExecutionError> {
        let artifact = Self::decode(&documents.get_bytes(document).await?, document, sha256)?;
        artifact.model.kind().attach_blob_store(&crate::fitted::blobs::open_model_parts(documents, user_code));
        Ok(artifact)
    }

    /// Parses and verifies an artifact. In an `async fn`, the deserializer would be compiled by each crate that awaits it.
    #[inline(never)]
    fn decode(bytes: &[u8], document: &str, sha256: &str) -> Result<Self, ExecutionError> {
        let parse_error =
            |e: serde_json::Error| ExecutionError::internal(format!("failed to parse the model in document {document}: {e}"));
        let FormatHeader { format_version } = serde_json::from_slice(bytes).map_err(parse_error)?;
        let mut legacy_hash = None;
        if format_version == 1 {
            let json: serde_json::Value = serde_json::from_slice(bytes).map_err(parse_error)?;
            legacy_hash = Some(canonical_json::hash(&json).map_err(parse_error)?);
        } else if format_version == FolderArtifact::FORMAT_VERSION {
            return Err(FolderArtifact::scoring_error());
        } else if format_version != FORMAT_VERSION {
            return Err(ExecutionError::internal(format!(
                "the model has format version {format_version}, but this release supports only versions up to \
                 {FORMAT_VERSION}; upgrade Sheaf"
            )));
        }
        let artifact = ModelArtifact { legacy_hash, ..serde_json::from_slice(bytes).map_err(parse_error)? };
        let actual_hash = artifact.sha256()?;
        if actual_hash != sha256 {
            return Err(ExecutionError::internal(format!(
                "the model is corrupt: its hash is {actual_hash}, but its record expects {sha256}"
            )));
        }
        Ok(artifact)
    }
}

/// The model metadata that all kinds of artifact have.
#[derive(Debug)]
pub struct VerifiedArtifact {
    /// The hashes of its binary documents.
    pub blobs: Vec<String>,
    /// Whether it was trained with Python, or has a part that runs it.
    pub uses_python: bool,
}

/// Verifies the artifact of a model that `job` has trained, which may be the output of a script.
pub async fn verify_artifact(
    documents: &DocumentStore,
    job: &Job,
    document: &str,
    sha256: &str,
) -> Result<VerifiedArtifact, ExecutionError> {
    if job.script.is_some() {
        let blobs = FolderArtifact::load(documents, document, sha256).await?.list_blobs(job);
        return Ok(VerifiedArtifact { blobs, uses_python: true });
    }
    let artifact = ModelArtifact::load(documents, document, sha256).await?;
    Ok(VerifiedArtifact { blobs: artifact.list_blobs(job), uses_python: artifact.uses_python() })
}

/// The version of the model format. Models of version 1 can still be read, and version 3 is a [`FolderArtifact`].
pub const FORMAT_VERSION: u32 = 2;

//! Python user code in a job: the `python` section, SQL functions and Python tables.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_model_spec::user_code::{ComputeDevice, FileBundle, PythonEnvironment};

use crate::FeatureStep;

/// The `python` section.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct PythonSection {
    /// The absolute path of the user's modules on the client: a directory or one file.
    pub code: Option<String>,
    /// The absolute path of `uv.lock` on the client.
    pub lock: Option<String>,
    /// The device.
    pub device: ComputeDevice,
    /// The time limit of one call, in seconds.
    pub timeout: Option<u64>,
    /// The snapshots of `code` and `lock`, once the job is pinned.
    pub environment: PythonEnvironment,
}

/// A use of a pretrained model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PretrainedSource {
    /// An embedding step as the job file has it. Its settings depend on its arguments as well as on the model.
    Step(FeatureStep),
    /// The path or hub name of the weights of a learner or a function.
    Weights(String),
}

impl PretrainedSource {
    /// Returns the path or hub name.
    pub fn location(&self) -> &str {
        match self {
            Self::Step(step) => step.args["model"].as_str().unwrap_or_default(),
            Self::Weights(location) => location,
        }
    }
}

/// A pretrained model that has been stored.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PinnedModel {
    /// Its use in the job.
    pub source: PretrainedSource,
    /// Its files.
    pub files: FileBundle,
    /// The `settings` argument of a step.
    pub settings: Option<Value>,
}

/// The bundles that the paths and hub names of a job file resolved to.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct PythonPins {
    /// The code and packages.
    pub environment: PythonEnvironment,
    /// The pretrained models.
    pub models: Vec<PinnedModel>,
}

/// Returns whether `text` has the form `module:name`. Both parts may be dotted.
pub(crate) fn is_object_reference(text: &str) -> bool {
    let is_identifier = |word: &str| {
        word.starts_with(|c: char| c.is_alphabetic() || c == '_') && word.chars().all(|c| c.is_alphanumeric() || c == '_')
    };
    text.split_once(':').is_some_and(|(module, name)| module.split('.').chain(name.split('.')).all(is_identifier))
}

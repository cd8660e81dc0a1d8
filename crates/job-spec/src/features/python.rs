//! Properties of the feature steps that run in Python: their labels, their model files and their shard sizes.

use sheaf_model_spec::user_code::FileBundle;

pub use super::python_op::{PythonFunction, PythonOp};
pub use super::steps::python::RETURNS;
use super::steps::{embed_image, embed_text, python};
use crate::{FeatureStep, Job};

/// The default shard sizes with pretrained models. One thread embeds a shard, and holds all of its images in memory.
const TEXT_SHARD_ROWS: u32 = 2_048;
const IMAGE_SHARD_ROWS: u32 = 256;
/// The number of vector elements that a function may return for a shard of the default size.
const SHARD_ELEMENTS: u32 = 1 << 22;

impl PythonFunction {
    /// Returns the name used in messages.
    pub fn label(&self) -> &str {
        match self {
            Self::Call { call, .. } => call,
            Self::TextModel { .. } => embed_text::STEP.name,
            Self::ImageModel { .. } => embed_image::STEP.name,
        }
    }

    /// Returns the files of the pretrained model, if there is one.
    pub fn bundles(&self) -> &[FileBundle] {
        match self {
            Self::Call { files, .. } => files.as_slice(),
            Self::TextModel { files, .. } | Self::ImageModel { files, .. } => std::slice::from_ref(files),
        }
    }

    /// Returns an upper bound for the default number of rows per shard, if this is a pretrained model.
    pub fn max_shard_rows(&self) -> Option<u32> {
        match self {
            Self::Call { files, .. } => files.is_some().then_some(TEXT_SHARD_ROWS),
            Self::TextModel { .. } => Some(TEXT_SHARD_ROWS),
            Self::ImageModel { .. } => Some(IMAGE_SHARD_ROWS),
        }
    }
}

impl FeatureStep {
    /// Returns whether the step runs in Python, and so has the argument `environment` once the job is pinned.
    pub fn runs_python(&self) -> bool {
        self.name == python::STEP.name || self.is_embedding()
    }

    /// Returns whether the step has the argument `model`, which pinning resolves to `files` and `settings`.
    pub(crate) fn is_embedding(&self) -> bool {
        self.name == embed_text::STEP.name || self.name == embed_image::STEP.name
    }

    /// Returns the path or hub name of the weights that a `python` step loads.
    pub(crate) fn pretrained_weights(&self) -> Option<&str> {
        self.args[python::PRETRAINED.name].as_str().filter(|_| self.name == python::STEP.name)
    }

    /// Returns whether the step runs a pretrained model.
    pub fn has_pretrained_model(&self) -> bool {
        self.is_embedding() || self.pretrained_weights().is_some()
    }
}

/// Returns an upper bound for the default number of rows per shard, if the job's steps need one.
pub fn max_shard_rows(job: &Job) -> Option<u32> {
    let limit = |step: &FeatureStep| match step.name.as_str() {
        name if name == embed_text::STEP.name => Some(TEXT_SHARD_ROWS),
        name if name == embed_image::STEP.name => Some(IMAGE_SHARD_ROWS),
        name if name == python::STEP.name => Some(SHARD_ELEMENTS / python::find_longest_vector(&step.args)?.next_power_of_two()),
        _ => None,
    };
    let has_weights = job.all_steps().any(|step| step.pretrained_weights().is_some());
    job.all_steps().filter_map(limit).chain(has_weights.then_some(TEXT_SHARD_ROWS)).min()
}

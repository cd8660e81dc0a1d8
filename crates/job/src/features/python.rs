//! The row operation that calls Python: the user's own function, or a pretrained model.
//!
//! Its output types are known without running it. A fixed-length vector is one column, which further operations split
//! into features, so that the cache key of a feature does not grow with the length of the vector.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_model_spec::user_code::{FileBundle, PythonEnvironment};
use sheaf_table_spec::feature_type::FeatureType;

use super::op::FeatureOp;
use super::plan::FeaturePlanner;
use super::pretrained::{ImageSettings, TextSettings};
use super::schema::FeatureColumn;
pub use super::steps::python::RETURNS;
use super::steps::{embed_image, embed_text, python};
use crate::{FeatureStep, Job};

/// The maximum length of a vector.
pub(super) const MAX_DIMENSIONS: u32 = 65_536;
/// The default shard sizes with pretrained models. One thread embeds a shard, and holds all of its images in memory.
const TEXT_SHARD_ROWS: u32 = 2_048;
const IMAGE_SHARD_ROWS: u32 = 256;
/// The number of vector elements that a function may return for a shard of the default size.
const SHARD_ELEMENTS: u32 = 1 << 22;

/// Computes columns in a Python subprocess.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PythonOp {
    /// The code and packages.
    pub environment: PythonEnvironment,
    /// The function to apply.
    pub function: PythonFunction,
    /// Input columns.
    pub columns: Vec<String>,
    /// Output columns.
    pub outputs: Vec<(String, FeatureType)>,
}

/// The function of a [`PythonOp`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PythonFunction {
    /// The user's function or class.
    Call {
        /// Its reference, `module:name`.
        call: String,
        /// Keyword arguments.
        arguments: BTreeMap<String, Value>,
    },
    /// A pretrained text encoder.
    TextModel {
        /// The graph and the tokenizer.
        files: FileBundle,
        /// Tokenization and pooling.
        settings: TextSettings,
    },
    /// A pretrained image encoder.
    ImageModel {
        /// The graph.
        files: FileBundle,
        /// Preprocessing and pooling.
        settings: ImageSettings,
        /// Whether an image that cannot be decoded gives missing values instead of an error.
        allows_unreadable: bool,
    },
}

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
            Self::Call { .. } => &[],
            Self::TextModel { files, .. } | Self::ImageModel { files, .. } => std::slice::from_ref(files),
        }
    }

    /// Returns an upper bound for the default number of rows per shard, if this is a pretrained model.
    pub fn max_shard_rows(&self) -> Option<u32> {
        match self {
            Self::Call { .. } => None,
            Self::TextModel { .. } => Some(TEXT_SHARD_ROWS),
            Self::ImageModel { .. } => Some(IMAGE_SHARD_ROWS),
        }
    }
}

impl FeatureStep {
    /// Returns whether the step runs in Python, and so has the argument `environment` once the job is pinned.
    pub fn runs_python(&self) -> bool {
        self.name == python::STEP.name || self.has_pretrained_model()
    }

    /// Returns whether the step has the argument `model`, which pinning resolves to `files` and `settings`.
    pub fn has_pretrained_model(&self) -> bool {
        self.name == embed_text::STEP.name || self.name == embed_image::STEP.name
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
    job.all_steps().filter_map(limit).min()
}

/// Replaces the vector feature `column` with the features `<prefix>_1` to `<prefix>_<size>`.
pub(super) fn split_vector(planner: &mut FeaturePlanner<'_>, column: &str, prefix: &str, size: u32) -> Vec<FeatureOp> {
    planner.consume(column);
    let (mut ops, error_count) = (Vec::new(), planner.errors.len());
    for index in 0..size {
        let output = format!("{prefix}_{}", index + 1);
        planner.add(FeatureColumn::plain(&output, FeatureType::Float64));
        ops.push(FeatureOp::Element { column: column.to_owned(), index, size, output });
    }
    // Report only the first name that is taken.
    planner.errors.truncate(error_count + 1);
    ops
}

//! The row operation that calls Python: the user's own function, or a pretrained model.
//!
//! Its output types are known without running it. A fixed-length vector is one column, which further operations split
//! into features, so that the cache key of a feature does not grow with the length of the vector.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_model_spec::user_code::{FileBundle, PythonEnvironment};
use sheaf_table_spec::feature_type::FeatureType;

/// The maximum length of a vector.
pub(super) const MAX_DIMENSIONS: u32 = 65_536;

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
        /// The number of rows in one call.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        batch_size: Option<NonZeroU32>,
        /// The pretrained weights that it loads.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        files: Option<FileBundle>,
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

/// The settings that, with the graph and the tokenizer, determine the embedding of a text.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TextSettings {
    /// The tensor to compute.
    pub output: String,
    /// The length of the embedding.
    pub dimensions: u32,
    /// The pooling of the token embeddings, or `None` if the graph pools them.
    pub pooling: Option<String>,
    /// Whether the embedding is scaled to unit length.
    pub normalize: bool,
    /// The number of tokens that a text is truncated to.
    pub max_tokens: u32,
    /// The largest number of tokens that the model accepts, if it is known.
    pub token_limit: Option<u32>,
    /// Whether texts are converted to lowercase before they reach the tokenizer.
    pub lowercase: bool,
    /// The text that is put before every text.
    pub prompt: String,
}

/// The settings that, with the graph, determine the embedding of an image.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ImageSettings {
    /// The tensor to compute.
    pub output: String,
    /// The length of the embedding.
    pub dimensions: u32,
    /// Whether the graph's tensors have the layout NHWC instead of NCHW.
    pub channels_last: bool,
    /// The width and height of the graph's input.
    pub size: u32,
    /// Whether the graph accepts no other size.
    pub has_fixed_size: bool,
    /// The ratio of `size` to the shorter side of the resized image.
    pub crop_fraction: f64,
    /// Whether the image is resized to a square.
    pub stretch: bool,
    /// The resampling filter.
    pub interpolation: String,
    /// The value subtracted from each channel, on a scale from 0 to 1.
    pub mean: [f64; 3],
    /// The divisor of each channel.
    pub std: [f64; 3],
    /// Whether the embedding is scaled to unit length.
    pub normalize: bool,
}

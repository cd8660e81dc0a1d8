//! Python functions that SQL calls, and tables that Python computes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Number, Value};
use sheaf_model_spec::user_code::{ComputeDevice, FileBundle, PythonEnvironment};

/// The default of [`PythonTable::max_group_rows`].
pub const DEFAULT_MAX_GROUP_ROWS: u64 = 1_000_000;
/// The default of [`PythonTable::buckets`].
pub const DEFAULT_BUCKETS: u32 = 64;
/// The limit of [`PythonCall::batch_size`].
pub const MAX_BATCH_SIZE: u32 = 1 << 20;

/// A Python function or class, with everything that is needed to call it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PythonCall {
    /// The code and packages.
    #[serde(default)]
    pub environment: PythonEnvironment,
    /// The function's own device, which replaces that of the `python` section in `environment`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<ComputeDevice>,
    /// The object, as `module:name`.
    pub call: String,
    /// Keyword arguments.
    #[serde(default)]
    pub arguments: BTreeMap<String, Value>,
    /// The name and type name of each result column. A SQL function has one, which has the function's name.
    pub returns: Vec<(String, String)>,
    /// The largest number of rows in one call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub batch_size: Option<u32>,
    /// The path or hub name of the weights that the function loads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pretrained: Option<String>,
    /// Those weights, once the job is pinned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<FileBundle>,
}

/// A function that computes a table from the rows of a view.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PythonTable {
    /// The function.
    pub function: PythonCall,
    /// The grouping columns. Without any, the function receives batches.
    pub by: Vec<String>,
    /// The columns that order the rows of a group.
    pub order: Vec<String>,
    /// The largest group that the function may receive.
    pub max_group_rows: u64,
    /// The number of hash buckets of a table without `by`. No batch spans two buckets, so this affects results.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub buckets: Option<u32>,
    /// The largest fraction of failed rows. If it is set, the last result column receives their error messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_error_fraction: Option<Number>,
}

impl PythonTable {
    /// Returns whether each batch is one call whose result the job stores, so that it is computed only once.
    pub fn stores_batches(&self) -> bool {
        let is_inference = self.function.batch_size.is_some() || self.function.pretrained.is_some();
        self.by.is_empty() && (is_inference || self.max_error_fraction.is_some())
    }
}

//! Python functions that SQL calls, and tables that Python computes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_model_spec::user_code::PythonEnvironment;

/// The default of [`PythonTable::max_group_rows`].
pub const DEFAULT_MAX_GROUP_ROWS: u64 = 1_000_000;

/// A Python function or class, with everything that is needed to call it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PythonCall {
    /// The code and packages.
    #[serde(default)]
    pub environment: PythonEnvironment,
    /// The object, as `module:name`.
    pub call: String,
    /// Keyword arguments.
    #[serde(default)]
    pub arguments: BTreeMap<String, Value>,
    /// The name and type name of each result column. A SQL function has one, which has the function's name.
    pub returns: Vec<(String, String)>,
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
}

//! Python functions that SQL calls, and tables that Python computes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Number, Value};
use sheaf_model_spec::user_code::{ComputeDevice, FileBundle, PythonEnvironment};

/// The default of [`PythonTable::max_group_rows`].
pub const DEFAULT_MAX_GROUP_ROWS: u64 = 1_000_000;
/// The default of [`PythonTable::buckets`].
pub const DEFAULT_BUCKETS: u32 = 64;
/// The default of [`CallSettings::buckets`].
pub const DEFAULT_FUNCTION_BUCKETS: u32 = 1024;
/// The default of [`CallSettings::concurrency`], which `call_limits.py` in the runner package applies.
pub const DEFAULT_CONCURRENCY: u32 = 16;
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
    /// The settings for a function that is slow, unreliable or paid for.
    #[serde(default, skip_serializing_if = "CallSettings::is_default")]
    pub settings: CallSettings,
}

impl PythonCall {
    /// Returns whether the function is costly enough for a job to store the result of each batch.
    pub fn stores_results(&self) -> bool {
        self.batch_size.is_some() || self.pretrained.is_some() || !self.settings.is_default()
    }

    /// Returns the rows of a full batch, unless the size of the input decides. `limit` is the number of rows that are wanted.
    pub fn choose_batch_rows(&self, limit: Option<usize>) -> Option<usize> {
        // Several rounds of concurrent calls keep the wait for a batch's last row from mattering.
        let default_rows = 4 * self.settings.concurrency.unwrap_or(DEFAULT_CONCURRENCY) as usize;
        let rows = match self.batch_size {
            Some(rows) => rows as usize,
            None if !self.settings.is_costly() => return None,
            None => default_rows.min(limit.unwrap_or(usize::MAX)),
        };
        Some(rows.max(1))
    }
}

/// The limits of a function's calls, and the life of their results. A *call* computes one row if the function takes single
/// values, and otherwise one batch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CallSettings {
    /// The number of tasks that may call a SQL function at a time. A table has [`PythonTable::buckets`] instead.
    pub buckets: Option<u32>,
    /// The number of rows that a task awaits at a time.
    pub concurrency: Option<u32>,
    /// The rate of the calls of all workers.
    pub rate_limit: Option<RateLimit>,
    /// The number of times that a call is repeated after an exception.
    pub retries: Option<u32>,
    /// Whether a row may get another result when it is computed again.
    pub is_nondeterministic: bool,
    /// Whether the result of each row outlives the job.
    pub keeps_results: bool,
}

impl CallSettings {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether the function has a setting of a paid or slow call, as to an endpoint.
    pub fn is_costly(&self) -> bool {
        !Self { buckets: None, ..*self }.is_default()
    }
}

/// A number of calls in a period.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RateLimit {
    /// The number of calls, which is positive.
    pub calls: u32,
    /// The length of the period.
    pub seconds: u32,
}

impl RateLimit {
    /// Parses a rate such as `600/min`.
    pub fn parse(text: &str) -> Option<Self> {
        let (calls, unit) = text.split_once('/')?;
        let seconds = match unit.trim() {
            "s" => 1,
            "m" | "min" => 60,
            "h" => 3_600,
            "d" => 86_400,
            _ => return None,
        };
        Some(Self { calls: calls.trim().parse().ok().filter(|calls| *calls > 0)?, seconds })
    }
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
    /// The number of tasks that may call the function of a table without `by` at a time. It affects the batches.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub buckets: Option<u32>,
    /// The largest fraction of failed rows. If it is set, the last result column receives their error messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_error_fraction: Option<Number>,
}

impl PythonTable {
    /// Returns whether each batch is one call whose result the job stores, so that it is computed only once.
    pub fn stores_batches(&self) -> bool {
        self.by.is_empty() && (self.function.stores_results() || self.max_error_fraction.is_some())
    }
}

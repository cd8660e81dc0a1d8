//! Sheaf's settings for distributed queries, as a DataFusion configuration extension.

use std::any::Any;

use datafusion::common::config::{ConfigEntry, ConfigExtension, ExtensionOptions};
use datafusion::common::{DataFusionError, Result};

/// The key of [`QuerySettings::replica_dir`].
const REPLICA_DIR: &str = "copies";
/// The key of [`QuerySettings::replicate_from_ms`].
const REPLICATE_FROM_MS: &str = "replicate_from_ms";
/// The key of [`QuerySettings::build_bytes`].
const BUILD_BYTES: &str = "build_bytes";
/// The key of [`QuerySettings::block_bytes`].
const BLOCK_BYTES: &str = "block_bytes";
/// The key of [`QuerySettings::exclusive`].
const EXCLUSIVE: &str = "exclusive";
/// The key of [`QuerySettings::uses_python`].
const USES_PYTHON: &str = "uses_python";
/// The key of [`QuerySettings::uncut`].
const UNCUT: &str = "uncut";
/// The key of [`QuerySettings::min_slots`].
const MIN_SLOTS: &str = "min_slots";
/// The key of [`QuerySettings::namespace`].
const NAMESPACE: &str = "namespace";
/// The key of [`QuerySettings::weight`].
const WEIGHT: &str = "weight";
/// The key of [`QuerySettings::priority`].
const PRIORITY: &str = "priority";

/// Settings that are sent with every task of a query.
#[derive(Debug, Clone, Default)]
pub struct QuerySettings {
    /// The directory for replicas of shuffle data, or empty to disable replication. With replicas, losing a worker
    /// loses only its running tasks.
    pub replica_dir: String,
    /// The Unix time in milliseconds from which shuffle data is replicated. 0 replicates all of it.
    pub replicate_from_ms: u64,
    /// The maximum size in bytes of a hash join's build side partition in memory. 0 selects sort-merge joins.
    pub build_bytes: usize,
    /// The size in bytes above which a shuffle block of another machine is streamed instead of buffered.
    pub block_bytes: usize,
    /// Whether each task reserves all the query memory of its worker, and therefore runs alone.
    pub exclusive: bool,
    /// Whether the query belongs to a job with Python code.
    pub uses_python: bool,
    /// Whether the whole plan runs as one task, on all threads of a worker.
    pub uncut: bool,
    /// The number of slots that a task occupies at least. Its memory pool does not grow with them.
    pub min_slots: usize,
    /// The namespace to whose share of the workers the query belongs.
    pub namespace: String,
    /// The weight of that namespace.
    pub weight: u32,
    /// The priority of the query within it.
    pub priority: i32,
}

/// Implemented manually, because DataFusion's `extensions_options!` macro loses the key prefix when the settings are
/// sent to executors.
impl ExtensionOptions for QuerySettings {
    fn as_any(&self) -> &dyn Any {
        self
    }

    fn as_any_mut(&mut self) -> &mut dyn Any {
        self
    }

    fn cloned(&self) -> Box<dyn ExtensionOptions> {
        Box::new(self.clone())
    }

    fn set(&mut self, key: &str, value: &str) -> Result<()> {
        let invalid = || DataFusionError::Configuration(format!("invalid value `{value}` for the query setting `{key}`"));
        match key {
            REPLICA_DIR => value.clone_into(&mut self.replica_dir),
            REPLICATE_FROM_MS => self.replicate_from_ms = value.parse().map_err(|_| invalid())?,
            BUILD_BYTES => self.build_bytes = value.parse().map_err(|_| invalid())?,
            BLOCK_BYTES => self.block_bytes = value.parse().map_err(|_| invalid())?,
            EXCLUSIVE => self.exclusive = value.parse().map_err(|_| invalid())?,
            USES_PYTHON => self.uses_python = value.parse().map_err(|_| invalid())?,
            UNCUT => self.uncut = value.parse().map_err(|_| invalid())?,
            MIN_SLOTS => self.min_slots = value.parse().map_err(|_| invalid())?,
            NAMESPACE => value.clone_into(&mut self.namespace),
            WEIGHT => self.weight = value.parse().map_err(|_| invalid())?,
            PRIORITY => self.priority = value.parse().map_err(|_| invalid())?,
            other => return Err(DataFusionError::Configuration(format!("unknown query setting `{other}`"))),
        }
        Ok(())
    }

    fn entries(&self) -> Vec<ConfigEntry> {
        let entry = |key: &str, value: String, description| {
            let key = format!("{}.{key}", Self::PREFIX);
            ConfigEntry { key, value: Some(value), description }
        };
        vec![
            entry(REPLICA_DIR, self.replica_dir.clone(), "directory for replicas of shuffle data"),
            entry(REPLICATE_FROM_MS, self.replicate_from_ms.to_string(), "time from which shuffle data is replicated"),
            entry(BUILD_BYTES, self.build_bytes.to_string(), "largest build side partition of a join that is held in memory"),
            entry(BLOCK_BYTES, self.block_bytes.to_string(), "largest remote shuffle block that is buffered"),
            entry(EXCLUSIVE, self.exclusive.to_string(), "whether a task takes all query memory of its worker"),
            entry(USES_PYTHON, self.uses_python.to_string(), "whether the job has Python code"),
            entry(UNCUT, self.uncut.to_string(), "whether the whole plan runs as one task"),
            entry(MIN_SLOTS, self.min_slots.to_string(), "number of slots that a task occupies at least"),
            entry(NAMESPACE, self.namespace.clone(), "namespace of the query"),
            entry(WEIGHT, self.weight.to_string(), "weight of the namespace"),
            entry(PRIORITY, self.priority.to_string(), "priority within the namespace"),
        ]
    }
}

impl ConfigExtension for QuerySettings {
    const PREFIX: &'static str = "sheaf";
}

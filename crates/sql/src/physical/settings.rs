//! Settings of a query that several processes compute.

use std::any::Any;

use datafusion::common::config::{ConfigEntry, ConfigExtension, ExtensionOptions};
use datafusion::common::{DataFusionError, Result};

/// Name of the setting for copies.
const COPIES: &str = "copies";
/// Name of the setting for hash joins.
const BUILD_BYTES: &str = "build_bytes";
/// The name of the setting for shuffle blocks.
const BLOCK_BYTES: &str = "block_bytes";
/// The name of the setting for exclusive tasks.
const EXCLUSIVE: &str = "exclusive";

/// Settings of ours that travel with every task of a query.
#[derive(Debug, Clone, Default)]
pub struct QuerySettings {
    /// Folder for copies of exchanged rows: with them a lost worker costs only the tasks it was running; empty: there are
    /// none.
    pub copies: String,
    /// Largest part of a join's built side that is kept in memory, bytes; 0: joins sort.
    pub build_bytes: usize,
    /// The size in bytes above which a shuffle block of another machine is streamed instead of buffered. 0 means no limit.
    pub block_bytes: usize,
    /// Whether each task takes all the query memory of its worker, and therefore runs alone.
    pub exclusive: bool,
}

/// By hand: what the usual macro writes loses the prefix of its keys on the way to executors.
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
            COPIES => value.clone_into(&mut self.copies),
            BUILD_BYTES => self.build_bytes = value.parse().map_err(|_| invalid())?,
            BLOCK_BYTES => self.block_bytes = value.parse().map_err(|_| invalid())?,
            EXCLUSIVE => self.exclusive = value.parse().map_err(|_| invalid())?,
            other => return Err(DataFusionError::Configuration(format!("`{other}` is no setting of a query"))),
        }
        Ok(())
    }

    fn entries(&self) -> Vec<ConfigEntry> {
        let entry = |key: &str, value: String, description| {
            let key = format!("{}.{key}", Self::PREFIX);
            ConfigEntry { key, value: Some(value), description }
        };
        vec![
            entry(COPIES, self.copies.clone(), "folder for copies of exchanged rows"),
            entry(BUILD_BYTES, self.build_bytes.to_string(), "largest part of a join's built side in memory"),
            entry(BLOCK_BYTES, self.block_bytes.to_string(), "largest remote shuffle block that is buffered"),
            entry(EXCLUSIVE, self.exclusive.to_string(), "whether a task takes all query memory of its worker"),
        ]
    }
}

impl ConfigExtension for QuerySettings {
    const PREFIX: &'static str = "sheaf";
}

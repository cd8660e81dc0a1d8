//! Log actions: the lines of one commit, as far as Sheaf reads them without the Delta kernel.

use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::stores::StoreRegistry;
use url::Url;

use super::layout::PartitionValues;
use super::log::{DeletionVector, DeltaDataFile};

/// One line of a commit.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct LogAction {
    pub(super) add: Option<FileAction>,
    pub(super) remove: Option<FileAction>,
    /// A file of the change data feed.
    pub(super) cdc: Option<FileAction>,
    pub(super) meta_data: Option<Value>,
    pub(super) protocol: Option<IgnoredAny>,
    /// The protocol allows any content.
    pub(super) commit_info: Option<Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct FileAction {
    pub(super) path: String,
    pub(super) deletion_timestamp: Option<i64>,
    pub(super) deletion_vector: Option<Value>,
    #[serde(default)]
    pub(super) data_change: bool,
    /// A `remove` action may omit them.
    pub(super) partition_values: Option<PartitionValues>,
    stats: Option<String>,
}

impl FileAction {
    /// Returns the file with its partition values, deleted rows and statistics.
    pub(super) fn to_data_file(&self, table: &Url) -> Result<DeltaDataFile, DataError> {
        let invalid = |reason: String| DataError::input(&self.path, reason);
        Ok(DeltaDataFile {
            url: table.join(&self.path).map_err(|error| invalid(error.to_string()))?,
            path: self.path.clone(),
            size: 0,
            modified_ms: 0,
            partition_values: self.partition_values.clone().unwrap_or_default(),
            deletion_vector: DeletionVector::parse(self.deletion_vector.clone()).map_err(|error| invalid(error.to_string()))?,
            statistics: self.stats.clone(),
            tags: Default::default(),
            clustering_provider: None,
            row_tracking: None,
        })
    }
}

/// Returns the location of a version's commit.
pub(super) fn locate_commit(table_dir: &str, version: u64) -> String {
    format!("{}/_delta_log/{version:020}.json", table_dir.trim_end_matches('/'))
}

pub(super) async fn read_commit(stores: &StoreRegistry, table_dir: &str, version: u64) -> Result<Vec<LogAction>, DataError> {
    let location = locate_commit(table_dir, version);
    let content = stores.get(&location).await?;
    let actions: Result<Vec<LogAction>, _> = serde_json::Deserializer::from_slice(&content).into_iter().collect();
    actions.map_err(|error| DataError::input(location, format!("not a Delta commit: {error}")))
}

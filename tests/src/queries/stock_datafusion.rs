//! Stock DataFusion as a reference implementation. It runs in this process over the same files, without any of Sheaf's
//! optimizer rules, functions or session settings.

use std::path::Path;

use arrow::array::RecordBatch;
use datafusion::prelude::{ParquetReadOptions, SessionConfig, SessionContext};
use tokio::runtime::Runtime;

use super::result_set::ResultSet;

/// DataFusion execution settings. No result may depend on them.
#[derive(Debug, Clone, Copy)]
pub struct DataFusionSettings {
    /// The number of target partitions.
    pub partitions: usize,
    /// The number of rows per record batch.
    pub batch_rows: usize,
    /// Prefers hash joins to sort-merge joins.
    pub hash_joins: bool,
}

impl Default for DataFusionSettings {
    fn default() -> Self {
        Self { partitions: 2, batch_rows: 8192, hash_joins: true }
    }
}

/// A stock DataFusion session over the tables in a directory.
pub struct StockDataFusion {
    runtime: Runtime,
    session: SessionContext,
}

impl StockDataFusion {
    /// Registers every subdirectory of `folder` as a Parquet table of the same name.
    pub fn open(folder: &Path, settings: DataFusionSettings) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let config = SessionConfig::new()
            .with_target_partitions(settings.partitions)
            .with_batch_size(settings.batch_rows)
            .set_bool("datafusion.optimizer.prefer_hash_join", settings.hash_joins);
        let session = SessionContext::new_with_config(config);
        for table in list_tables(folder) {
            let path = folder.join(&table).display().to_string();
            runtime.block_on(session.register_parquet(table.as_str(), path, ParquetReadOptions::default())).unwrap();
        }
        Self { runtime, session }
    }

    /// Runs a statement and returns at least one record batch.
    fn collect_batches(&self, sql: &str) -> Result<Vec<RecordBatch>, String> {
        let query = async {
            let frame = self.session.sql(sql).await?;
            let schema = frame.schema().as_arrow().clone();
            let mut batches = frame.collect().await?;
            if batches.is_empty() {
                batches.push(RecordBatch::new_empty(schema.into()));
            }
            Ok(batches)
        };
        self.runtime.block_on(query).map_err(|e: datafusion::error::DataFusionError| e.to_string())
    }

    /// Runs a statement and returns its result set.
    pub fn run_query(&self, sql: &str) -> Result<ResultSet, String> {
        self.collect_batches(sql).map(|rows| ResultSet::from_batches(&rows))
    }
}

/// Returns the names of the tables in a directory, sorted.
pub fn list_tables(folder: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(folder).unwrap_or_else(|e| panic!("failed to read the directory {}: {e}", folder.display()));
    let mut names: Vec<String> = entries
        .map(Result::unwrap)
        .filter(|entry| entry.path().is_dir())
        .map(|entry| entry.file_name().to_string_lossy().into_owned())
        .collect();
    names.sort();
    names
}

//! The schema inference task that reads the footers of some Parquet files and returns the exact statistics that
//! planning needs.
//!
//! The coordinator sends these tasks to workers if a table has many files, and merges the results into a
//! `FooterSummary`.

use async_trait::async_trait;
use futures::StreamExt;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use sheaf_storage::error::DataError;
use sheaf_storage::pin::{MAX_CONCURRENT_OPENS, PinnedFile};
use sheaf_storage::stores::StoreRegistry;

use super::ParquetFile;
use crate::parquet_file::footer_stats::FooterStats;
use crate::schema_tasks::{InputError, SchemaTask};

/// Reads the footers of consecutive files.
#[derive(Serialize, Deserialize)]
pub(crate) struct FooterTask(Vec<PinnedFile>);

/// The result for one file.
#[derive(Serialize, Deserialize)]
pub(crate) struct FooterReport {
    #[serde(rename = "facts")]
    pub(super) stats: FooterStats,
    /// A hash that is equal for files whose Parquet schemas, including field ids, are equal.
    pub(super) schema_digest: [u8; 32],
}

impl FooterTask {
    /// Divides the files of a table into tasks.
    pub(super) fn partition_files(files: &[PinnedFile]) -> Vec<Self> {
        files.chunks(2 * MAX_CONCURRENT_OPENS).map(|files| Self(files.to_vec())).collect()
    }
}

#[async_trait]
impl SchemaTask for FooterTask {
    const KIND: &'static str = "parquet_footers";
    type Output = Vec<Result<FooterReport, InputError>>;

    fn location(&self) -> &str {
        self.0.first().map_or("", |file| &file.location)
    }

    async fn run(&self, stores: &StoreRegistry) -> Result<Self::Output, DataError> {
        let opens = futures::stream::iter((0..self.0.len()).map(|index| ParquetFile::open(stores, &self.0[index])));
        let (mut open_files, mut reports) = (opens.buffered(MAX_CONCURRENT_OPENS), Vec::new());
        while let Some(file) = open_files.next().await {
            reports.push(InputError::capture(file)?.map(|file| {
                let schema = format!("{:?} {:?}", file.unique_column_names(), file.metadata().file_metadata().schema());
                FooterReport { stats: FooterStats::from_file(&file), schema_digest: Sha256::digest(schema).into() }
            }));
        }
        Ok(reports)
    }
}

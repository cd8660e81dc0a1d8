//! The schema inference task that reads the footer of a Parquet file and returns the exact statistics that
//! planning needs.
//!
//! The coordinator sends these tasks to workers if a table has many files, and merges the results into a
//! `FooterSummary`.

use async_trait::async_trait;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use sheaf_data_storage::error::DataError;
use sheaf_data_storage::pin::{MAX_CONCURRENT_LOOKUPS, PinnedFile};
use sheaf_data_storage::stores::StoreRegistry;

use super::footer::FOOTER_PREFETCH_BYTES;
use super::large_footer::encode_sample;
use super::{ParquetFile, read_error};
use crate::inference::schema_tasks::SchemaTask;
use crate::parquet_file::footer_stats::FooterStats;

/// Reads the footer of one file.
#[derive(Serialize, Deserialize)]
pub(crate) struct FooterTask {
    pub(super) file: PinnedFile,
    /// Whether the report includes the footer.
    pub(super) returns_footer: bool,
    /// Whether the report includes the digest of the schema.
    pub(super) returns_digest: bool,
}

/// The result for one file.
#[derive(Serialize, Deserialize)]
pub(crate) struct FooterReport {
    #[serde(rename = "facts")]
    pub(super) stats: FooterStats,
    /// A hash that is equal for files whose Parquet schemas, including field ids, are equal.
    pub(super) schema_digest: Option<[u8; 32]>,
    /// The encoded footer, with a sample of the row groups.
    pub(super) footer: Option<Vec<u8>>,
}

#[async_trait]
impl SchemaTask for FooterTask {
    const KIND: &'static str = "parquet_footers";
    type Output = FooterReport;
    const CONCURRENCY: usize = MAX_CONCURRENT_LOOKUPS;

    fn file(&self) -> &PinnedFile {
        &self.file
    }

    fn read_bytes(&self) -> u64 {
        self.file.size.min(FOOTER_PREFETCH_BYTES)
    }

    async fn run(&self, stores: &StoreRegistry) -> Result<Self::Output, DataError> {
        let file = ParquetFile::open(stores, &self.file).await?;
        let schema = || format!("{:?} {:?}", file.unique_column_names(), file.metadata().file_metadata().schema());
        let schema_digest = self.returns_digest.then(|| Sha256::digest(schema()).into());
        let footer = self.returns_footer.then(|| encode_sample(file.metadata())).transpose();
        let footer = footer.map_err(|error| read_error(&self.file, error))?;
        Ok(FooterReport { stats: FooterStats::from_file(&file), schema_digest, footer })
    }
}

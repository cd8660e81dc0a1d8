//! Extraction tasks: runs a query, and stores the Parquet files that the driver's subprocess produces.
//!
//! Each attempt has its own directory, which nothing refers to until the attempt has succeeded.

use serde::{Deserialize, Serialize};
use sheaf_data_storage::connections::ConnectionConfig;
use sheaf_data_storage::json_store::{JsonStore, join};
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_data_storage::timestamp::{format_rfc3339, now_ns};
use sheaf_errors::DiagnosticCode;
use sheaf_numeric::canonical_json::hash_bytes;

use super::process::{
    AttemptOutcome, DriverMessage, DriverProcess, DriverTask, EXTRACTION_TASK_KIND, ExtractContent, process_error,
};
use super::query::DatabaseQuery;
use super::scan::DatabaseScan;

/// The rows that a subprocess selects.
#[derive(Debug, Serialize, Deserialize)]
pub struct ExtractRequest {
    /// The query.
    pub query: DatabaseQuery,
    /// The maximum number of rows.
    pub row_limit: Option<u64>,
    /// The part of the result that is needed, unless that is all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scan: Option<DatabaseScan>,
}

/// A complete extract.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoredExtract {
    /// The directory of its files.
    pub location: String,
    /// The time at which the query was sent, in RFC 3339 format.
    pub extracted_at: String,
    /// Its rows.
    pub content: ExtractContent,
}

/// The task that a coordinator sends to a worker.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ExtractionTask {
    pub connection: String,
    #[serde(flatten)]
    pub request: ExtractRequest,
    /// The parent of the directories of the attempts.
    pub directory: String,
}

impl DriverTask for ExtractionTask {
    const KIND: &'static str = EXTRACTION_TASK_KIND;
    type Output = StoredExtract;

    fn connection(&self) -> &str {
        &self.connection
    }

    async fn attempt(&self, stores: &StoreRegistry, connection: &ConnectionConfig) -> AttemptOutcome<StoredExtract> {
        let location = choose_directory(&self.directory);
        let extracted_at = format_rfc3339(now_ns());
        let outcome = store_files(stores, &location, DriverProcess::start(connection, Self::KIND, &self.request).await?).await;
        if !matches!(outcome, Ok(Ok(_))) {
            remove_directory(stores, &location).await;
        }
        Ok(outcome?.map(|content| StoredExtract { location, extracted_at, content }))
    }
}

/// Stores the files that the subprocess sends, and returns its outcome.
async fn store_files(stores: &StoreRegistry, location: &str, mut process: DriverProcess) -> AttemptOutcome<ExtractContent> {
    let mut file_count = 0;
    loop {
        match process.receive().await? {
            (DriverMessage::File(_), content) => {
                stores.put_atomic(&join(location, &format!("part-{file_count:06}.parquet")), content.into()).await?;
                file_count += 1;
            }
            (DriverMessage::Finished(content), _) => return Ok(Ok(content)),
            (DriverMessage::Failed(failure), _) => return Ok(Err(failure)),
            (other, _) => return Err(process_error(format!("unexpected message {other:?}"))),
        }
    }
}

/// Returns a new directory. Its name has the form of a hash, so that garbage collection finds it in a job's result.
pub fn choose_directory(parent: &str) -> String {
    join(parent, &hash_bytes(&ulid::Ulid::generate().to_bytes()))
}

/// Removes extracted files. Any that remain are left to garbage collection.
pub(super) async fn remove_directory(stores: &StoreRegistry, location: &str) {
    let removal = async {
        stores.delete_directory(location).await?;
        JsonStore { stores: stores.clone(), base: location.to_owned() }.remove_empty_directories("").await
    };
    if let Err(error) = removal.await {
        tracing::warn!(code = %DiagnosticCode::CleanupFailed, location, %error, "could not remove the rows of a database query");
    }
}

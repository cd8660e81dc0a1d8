//! Load tasks: writes the rows of Parquet files to a table of a database, in one transaction.
//!
//! The transaction first records its run in the table `sheaf_commits`. An attempt that finds that record changes nothing, so a
//! load takes effect once, however often it is repeated.

use serde::{Deserialize, Serialize};
use sheaf_data_storage::connections::ConnectionConfig;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::ExecutionError;

use super::process::{AttemptOutcome, DriverMessage, DriverProcess, DriverTask, LOAD_TASK_KIND, dispatch, process_error};
use crate::inference::schema_workers::InferenceContext;
use crate::types::ColumnSpec;

/// The change that a subprocess makes.
#[derive(Debug, Serialize, Deserialize)]
pub struct LoadRequest {
    /// The dotted name of the table, which is created if it is missing.
    pub table: String,
    /// The columns of the files.
    pub columns: Vec<ColumnSpec>,
    /// Whether the table's rows are deleted first.
    pub replaces_rows: bool,
    /// Whether an existing table is an error.
    pub must_be_new: bool,
    /// The ID of the run.
    pub run: String,
    /// Whether the transaction is rolled back, without locking or deleting rows.
    pub is_dry_run: bool,
}

/// The task that a coordinator sends to a worker.
#[derive(Debug, Serialize, Deserialize)]
pub struct LoadTask {
    /// The name of the connection.
    pub connection: String,
    /// The change.
    pub request: LoadRequest,
    /// The locations of the files.
    pub files: Vec<String>,
}

impl LoadTask {
    /// Runs the load on a worker, or in this process if the context has none.
    pub async fn run_in(&self, context: InferenceContext<'_>) -> Result<(), ExecutionError> {
        Box::pin(dispatch(context, self, /* is_job */ !self.request.is_dry_run)).await
    }
}

impl DriverTask for LoadTask {
    const KIND: &'static str = LOAD_TASK_KIND;
    type Output = ();

    fn connection(&self) -> &str {
        &self.connection
    }

    async fn attempt(&self, stores: &StoreRegistry, connection: &ConnectionConfig) -> AttemptOutcome<()> {
        let mut process = DriverProcess::start(connection, Self::KIND, &self.request).await?;
        let mut files = self.files.iter();
        loop {
            match process.receive().await?.0 {
                DriverMessage::NextFile => match files.next() {
                    Some(file) => process.send_file(&stores.get(file).await?).await?,
                    None => process.send_file(&[]).await?,
                },
                DriverMessage::Loaded => return Ok(Ok(())),
                DriverMessage::Failed(failure) => return Ok(Err(failure)),
                other => return Err(process_error(format!("unexpected message {other:?}"))),
            }
        }
    }
}

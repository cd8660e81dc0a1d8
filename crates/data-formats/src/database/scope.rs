//! Extract scopes: the extracts of one job, query or command, each of which is made when its table is first opened.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use sheaf_data_storage::error::{DataError, is_store_outage};
use sheaf_data_storage::json_store::{JsonStore, join};
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::{ExecutionError, JobError};
use sheaf_numeric::canonical_json;
use sheaf_table_spec::{JobParam, TableFormat, TableSpec};
use tokio::sync::Mutex;

use super::extraction::{ExtractRequest, ExtractionTask, StoredExtract, choose_directory, remove_directory};
use super::process::dispatch;
use super::query::{DatabaseQuery, is_database_table};
use super::scan::DatabaseScan;
use crate::inference::schema_workers::InferenceContext;

/// The directory of the extracts that are not among a job's temporary files, relative to the store.
pub const EXTRACTS_DIR: &str = "extracts";

/// A database table and its extract.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TableExtract {
    /// The table as it was declared.
    pub table: TableSpec,
    query: DatabaseQuery,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    scan: Option<DatabaseScan>,
    /// The extract.
    pub stored: StoredExtract,
}

/// The extracts that one job, query or command has made.
#[derive(Debug, Default)]
pub struct ExtractScope {
    directory: String,
    /// For a job, the directory of the extracts that outlive it.
    kept_directory: Option<String>,
    row_limit: Option<u64>,
    extracts: Mutex<Vec<TableExtract>>,
    may_have_files: AtomicBool,
}

impl ExtractScope {
    /// Returns a scope in a store or a scratch directory. With a `row_limit` of 0, its tables have only their schemas.
    pub fn temporary(store: &str, row_limit: Option<u64>) -> Arc<Self> {
        Arc::new(Self { directory: choose_directory(&join(store, EXTRACTS_DIR)), row_limit, ..Self::default() })
    }

    /// Returns the scope of a job, with the extracts from its journal.
    pub fn for_job(store: &str, temporary_directory: &str, extracts: Vec<TableExtract>) -> Arc<Self> {
        Arc::new(Self {
            directory: join(temporary_directory, EXTRACTS_DIR),
            kept_directory: Some(join(store, EXTRACTS_DIR)),
            extracts: Mutex::new(extracts),
            ..Self::default()
        })
    }

    /// Returns the extracts in the order in which they were made, without those that only show a table's columns.
    pub async fn list(&self) -> Vec<TableExtract> {
        self.extracts.lock().await.iter().filter(|extract| extract.scan != Some(DatabaseScan::default())).cloned().collect()
    }

    /// Removes the files of a temporary scope.
    pub fn remove<'a>(&'a self, stores: &'a StoreRegistry) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            if self.may_have_files.load(Ordering::Relaxed) {
                remove_directory(stores, &self.directory).await;
                self.may_have_files.store(false, Ordering::Relaxed);
            }
        })
    }

    /// Returns the location of a table's extract, and makes it unless it exists.
    async fn find_or_extract(
        &self,
        context: InferenceContext<'_>,
        table: &TableSpec,
        connection: &str,
        query: DatabaseQuery,
        scan: Option<DatabaseScan>,
    ) -> Result<String, DataError> {
        let mut extracts = self.extracts.lock().await;
        let earlier = extracts.iter().find(|extract| {
            let has_rows = extract.query == query && (extract.scan.is_none() || extract.scan == scan);
            extract.table.name == table.name && extract.table.connection == table.connection && has_rows
        });
        if let Some(extract) = earlier {
            return Ok(extract.stored.location.clone());
        }

        self.may_have_files.store(true, Ordering::Relaxed);
        let directory = self.kept_directory.as_ref().filter(|_| table.keep).unwrap_or(&self.directory).clone();
        let row_limit = if scan == Some(DatabaseScan::default()) { Some(0) } else { self.row_limit };
        let task =
            ExtractionTask { connection: connection.to_owned(), request: ExtractRequest { query, row_limit, scan }, directory };
        let stored = self.run_once(context, &table.name, &task).await.map_err(|error| match error.retry {
            _ if is_store_outage(&error) => DataError::Outage(error.message),
            true => DataError::unavailable("write", &task.directory, &error.message),
            false => DataError::input(format!("tables.{}", table.name), error.message),
        })?;

        let location = stored.location.clone();
        extracts.push(TableExtract { table: table.clone(), query: task.request.query, scan: task.request.scan, stored });
        Ok(location)
    }

    /// Runs a task. A job records each outcome at once, so that a new leader repeats only an unfinished query.
    async fn run_once(
        &self,
        context: InferenceContext<'_>,
        table: &str,
        task: &ExtractionTask,
    ) -> Result<StoredExtract, ExecutionError> {
        let is_job = self.kept_directory.is_some();
        let records = JsonStore { stores: context.stores.clone(), base: self.directory.clone() };
        let record = format!("{}.json", canonical_json::hash(&(table, task)).map_err(ExecutionError::internal)?);
        if is_job && let Some(stored) = records.read::<StoredExtract>(&record).await? {
            return Ok(stored);
        }

        let stored = dispatch(context, task, is_job).await?;
        if is_job {
            // A former leader may have recorded another complete extract. The journal then decides which one the job reads.
            records.create(&record, &stored).await?;
        }
        Ok(stored)
    }
}

/// Returns the Parquet table that stands for a database table, or `None` for any other table. It has at least the part in `scan`.
pub fn resolve_extract<'a>(
    scope: Option<&'a ExtractScope>,
    context: InferenceContext<'a>,
    table: &'a TableSpec,
    scan: Option<DatabaseScan>,
    params: &'a BTreeMap<String, JobParam>,
    now_ns: i64,
) -> BoxFuture<'a, Result<Option<TableSpec>, DataError>> {
    Box::pin(async move {
        let Some(connection) = &table.connection else { return Ok(None) };
        let job_path = format!("tables.{}", table.name);
        if !is_database_table(context.stores, table) {
            if table.query.is_some() || table.keep {
                let error =
                    JobError::at(job_path, format!("`query` and `keep` need a database, but `{connection}` is a catalog"));
                return Err(error.hint("write only `table`, and select from it in a view").into());
            }
            return Ok(None);
        }

        // A worker may use every connection, so the namespace is checked here, also for a retained extract.
        context.stores.connection(connection).map_err(|error| JobError::at(&job_path, error.to_string()))?;
        if table.query.is_some() && !context.stores.may_send_sql() {
            let error = JobError::at(job_path, format!("sending SQL to the connection `{connection}` needs the role editor"));
            return Err(error.hint("read one of its tables by name").into());
        }
        let mut location = table.path.clone();
        if location.is_empty() {
            let scope = scope.ok_or_else(|| {
                JobError::at(&job_path, "this command cannot read a database").hint("export the table with `sheaf sql --to FILE`")
            })?;
            let query = DatabaseQuery::new(table, params, now_ns)?;
            location = scope.find_or_extract(context, table, connection, query, scan).await?;
        }
        let format = Some(TableFormat::Parquet);
        Ok(Some(TableSpec { path: location, format, connection: None, table: None, query: None, ..table.clone() }))
    })
}

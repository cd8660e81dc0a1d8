//! Ad-hoc SQL queries, as run by `sheaf sql`: requests, progress and result streams.
//!
//! [`QueryRunner`] is implemented both for a single process ([`local`]) and for a cluster.

mod errors;
pub mod local;
pub mod planned_query;
pub mod wire;

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use futures::{Stream, TryStreamExt};
use sheaf_data_storage::error::DataError;
pub use sheaf_sql_planner::frontend::JOB_PATH;
use sheaf_sql_spec::sql_models::SqlModels;
use sheaf_table_spec::python::PythonCall;
use sheaf_table_spec::{JobParam, TableSpec};
use tokio::sync::watch;

pub use self::errors::{find_changed_input, find_footer_failure, to_data_error};

/// The key, in the metadata of a result's schema, of a text that a terminal shows instead of a table.
pub const DISPLAY_TEXT_KEY: &str = "sheaf.display_text";

/// An ad-hoc query.
#[derive(Debug, Clone, Default)]
pub struct QueryRequest {
    /// A single SELECT statement. Errors refer to it by the path [`JOB_PATH`].
    pub sql: String,
    /// The tables that the query can read.
    pub tables: Vec<TableSpec>,
    /// The values of the `$name` placeholders in the statement.
    pub params: BTreeMap<String, JobParam>,
    /// The Python functions that the statement and its views can call.
    pub functions: BTreeMap<String, PythonCall>,
    /// The pinned models that the statement and its views call. The calls must already be expanded.
    pub sql_models: SqlModels,
    /// The value of `now()`, in nanoseconds since the Unix epoch.
    pub now_ns: i64,
    /// Row limit. Without an ORDER BY, it is unspecified which rows are returned.
    pub row_limit: Option<u64>,
    /// Number of shuffle partitions, or `None` to let the runner choose.
    pub partitions: Option<usize>,
}

/// The progress of a running query.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QueryProgress {
    /// Number of stages in the plan.
    pub stages: u32,
    /// Number of completed stages.
    pub stages_done: u32,
    /// Number of tasks in all stages known so far.
    pub tasks: u32,
    /// Number of completed tasks.
    pub tasks_done: u32,
}

/// A stream of result batches.
pub type RowStream = Pin<Box<dyn Stream<Item = Result<RecordBatch, DataError>> + Send>>;

/// The streaming result of a query. Dropping it cancels the query.
pub struct QueryRows {
    /// Schema of all batches.
    pub schema: SchemaRef,
    /// The rows.
    pub rows: RowStream,
    /// Warnings for the user.
    pub warnings: Vec<String>,
}

impl QueryRows {
    /// Returns the next batch, or `None` at the end of the result.
    pub async fn next(&mut self) -> Result<Option<RecordBatch>, DataError> {
        self.rows.try_next().await
    }
}

impl fmt::Debug for QueryRows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("QueryRows").field("schema", &self.schema).field("warnings", &self.warnings).finish_non_exhaustive()
    }
}

/// Runs ad-hoc queries.
#[async_trait]
pub trait QueryRunner: Send + Sync {
    /// Plans and starts a query. Planning errors are returned before any row. Progress is reported until the result
    /// ends.
    async fn run(&self, request: QueryRequest, progress: watch::Sender<QueryProgress>) -> Result<QueryRows, DataError>;

    /// Returns a human-readable plan without reading any rows.
    async fn explain(&self, request: QueryRequest) -> Result<String, DataError>;
}

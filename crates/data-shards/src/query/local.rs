//! Single-process query execution with DataFusion.
//!
//! It also serves as the reference against which distributed results are tested.

use std::num::NonZeroUsize;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::execution::SessionStateBuilder;
use datafusion::execution::memory_pool::FairSpillPool;
use datafusion::execution::runtime_env::RuntimeEnvBuilder;
use datafusion::physical_plan::execute_stream;
use datafusion::prelude::SessionContext;
use futures::{StreamExt, TryStreamExt};
use sheaf_data_formats::columns::batches;
use sheaf_data_storage::error::DataError;
use sheaf_errors::JobError;
use sheaf_sql_operators::rules::substitute_operators;
use sheaf_sql_planner::execution_context::ExecutionContext;
use sheaf_sql_planner::{frontend, rowwise};
use sheaf_sql_spec::JobSql;
use tokio::sync::watch;

use super::planned_query::AdhocQueryPlan;
use super::{JOB_PATH, QueryProgress, QueryRequest, QueryRows, QueryRunner, RowStream, to_data_error};

/// Options for local query execution.
#[derive(Debug, Clone, Copy)]
pub struct LocalOptions {
    /// Target number of partitions.
    pub partitions: NonZeroUsize,
    /// Memory limit in bytes, shared by all queries, above which they spill to the temporary directory. `None` means
    /// unlimited.
    pub memory_bytes: Option<usize>,
}

impl Default for LocalOptions {
    /// Uses one partition per hardware thread and no memory limit.
    fn default() -> Self {
        let fallback_partitions = NonZeroUsize::MIN;
        Self { partitions: std::thread::available_parallelism().unwrap_or(fallback_partitions), memory_bytes: None }
    }
}

/// Runs queries in this process.
#[derive(Debug, Clone)]
pub struct LocalQueryRunner {
    execution: ExecutionContext,
    partitions: NonZeroUsize,
    pool: Option<Arc<FairSpillPool>>,
}

impl LocalQueryRunner {
    /// Creates a runner that can read the locations that `stores` allows.
    pub fn new(execution: ExecutionContext, options: LocalOptions) -> Self {
        let pool = options.memory_bytes.map(|bytes| Arc::new(FairSpillPool::new(bytes)));
        Self { execution, partitions: options.partitions, pool }
    }

    /// Creates a session for one query, so that `now()` is that query's timestamp.
    fn session(&self, now_ns: i64, partitions: Option<usize>) -> Result<SessionContext, DataError> {
        let state = self.execution.create_session(now_ns).state();
        let config = state
            .config()
            .clone()
            .with_target_partitions(partitions.unwrap_or(self.partitions.get()))
            .with_repartition_file_scans(true);
        let mut builder = SessionStateBuilder::new_from_existing(state.clone()).with_config(config);
        if let Some(pool) = &self.pool {
            let runtime = RuntimeEnvBuilder::from_runtime_env(state.runtime_env()).with_memory_pool(Arc::clone(pool) as _);
            builder = builder.with_runtime_env(runtime.build_arc().map_err(|e| DataError::internal("query session", e))?);
        }
        Ok(SessionContext::new_with_state(builder.build()))
    }

    /// Plans and starts a query. Errors in the statement are reported at `path`.
    async fn start(
        &self,
        session: SessionContext,
        request: &QueryRequest,
        path: &str,
        progress: watch::Sender<QueryProgress>,
    ) -> Result<QueryRows, DataError> {
        let query_plan = AdhocQueryPlan::plan(&session, &self.execution, request, path).await?;
        let physical = query_plan.create_physical_plan(&session.state()).await?;
        let tasks = u32::try_from(physical.properties().output_partitioning().partition_count()).unwrap_or(u32::MAX);
        progress.send_replace(QueryProgress { stages: 1, stages_done: 0, tasks, tasks_done: 0 });
        let schema = physical.schema();
        let rows = substitute_operators(physical)
            .and_then(|plan| execute_stream(plan, session.task_ctx()))
            .map_err(|e| to_data_error(&e))?;
        // Decoders can panic on malformed files. Report that as an input error.
        let rows = AssertUnwindSafe(rows.map_err(|e| to_data_error(&e))).catch_unwind().map(|row| match row {
            Ok(row) => row,
            Err(_) => Err(DataError::input("query", "a file cannot be decoded")),
        });
        // Report completion after the last batch. This stream yields `None`, which is filtered out below.
        let completion = futures::stream::once(async move {
            progress.send_replace(QueryProgress { stages: 1, stages_done: 1, tasks, tasks_done: tasks });
            None
        });
        let rows: RowStream = Box::pin(rows.map(Some).chain(completion).filter_map(futures::future::ready));
        Ok(QueryRows { schema, rows, warnings: query_plan.warnings(request) })
    }

    /// Streams the job's prepared rows with their prepared types, limited to `rows` if given. Errors refer to paths in
    /// the job file. The model calls must have been expanded.
    pub async fn prepared_rows(&self, job: JobSql<'_>, now_ns: i64, rows: Option<u64>) -> Result<QueryRows, DataError> {
        let Some(last_table) = job.tables.last() else { return Err(JobError::at("tables", "the job has no tables").into()) };
        let (path, sql) = match job.prepare {
            Some(text) => ("prepare".to_owned(), text.to_owned()),
            None => (format!("tables.{}", last_table.name), frontend::select_all_sql(&last_table.name)),
        };
        let (tables, params, sql_models) = (job.tables.to_vec(), job.params.clone(), job.sql_models.clone());
        let functions = job.functions.clone();
        let request = QueryRequest { sql, tables, params, functions, sql_models, now_ns, row_limit: rows, partitions: None };
        let (progress, _) = watch::channel(QueryProgress::default());
        let session = self.session(now_ns, None)?;
        let result = self.start(session, &request, &path, progress).await?;
        let schema = batches::prepared_schema(&result.schema, &path)?;
        let target_schema = Arc::clone(&schema);
        let rows =
            result.rows.map(move |batch| rowwise::cast_to_prepared(&batch?, &target_schema).map_err(|e| to_data_error(&e)));
        Ok(QueryRows { schema, rows: Box::pin(rows), warnings: result.warnings })
    }
}

#[async_trait]
impl QueryRunner for LocalQueryRunner {
    async fn run(&self, request: QueryRequest, progress: watch::Sender<QueryProgress>) -> Result<QueryRows, DataError> {
        let session = self.session(request.now_ns, request.partitions)?;
        self.start(session, &request, JOB_PATH, progress).await
    }

    async fn explain(&self, request: QueryRequest) -> Result<String, DataError> {
        let session = self.session(request.now_ns, request.partitions)?;
        let query_plan = AdhocQueryPlan::plan(&session, &self.execution, &request, JOB_PATH).await?;
        query_plan.explain(&session.state()).await
    }
}

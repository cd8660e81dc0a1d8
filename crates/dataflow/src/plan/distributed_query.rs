//! Planning of `prepare` queries that run on the distributed query engine, such as joins and aggregates.
//!
//! The query is validated down to a DataFusion physical plan before anything runs.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder, col};
use datafusion::physical_plan::execute_stream;
use datafusion::prelude::SessionContext;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use sheaf_formats::batches;
use sheaf_formats::source::{DatasetSource, QueryTable, StoredView};
use sheaf_formats::table::{self, OpenTable};
use sheaf_job::python::PythonCall;
use sheaf_job::sql_models::SqlModels;
use sheaf_job::{Job, JobError, JobParam};
use sheaf_sql::deadline;
use sheaf_sql::models::with_model_functions;
use sheaf_sql::open_table;
use sheaf_sql::session::create_session;
use sheaf_sql::sql::{self, PlannedQuery, QueryShape, SqlTable, bundles};
use sheaf_sql::{physical, scan};
use sheaf_storage::error::DataError;
use sheaf_storage::stores::StoreRegistry;

use super::shard_size::{InputSize, shard_rows};
use super::single_task::MAX_PYTHON_INPUT_BYTES;
use super::{DatasetPlan, RequiredPass, SingleTaskPlan, check_key, column_specs, warnings, warnings_of_tables};
use crate::dataset::{Dataset, FORMAT};
use crate::{ranking_groups, sink};

/// The SQL text of a query, with its parameters and timestamp. The tables are stored in the dataset.
#[derive(Debug)]
pub struct DistributedQuery {
    pub(super) text: String,
    /// The location of the query in the job file, for error messages.
    pub(super) path: String,
    pub(super) params: BTreeMap<String, JobParam>,
    pub(super) functions: BTreeMap<String, PythonCall>,
    pub(super) sql_models: SqlModels,
    pub(super) now_ns: i64,
    pub(super) single_task: Option<SingleTaskPlan>,
    /// The limit on the batch size, if the rows carry large binary values.
    pub max_batch_rows: Option<usize>,
}

impl DistributedQuery {
    /// Returns the single-task plan, if the query is small enough.
    pub fn single_task(&self) -> Option<&SingleTaskPlan> {
        self.single_task.as_ref()
    }

    /// Plans the query in `session` over the dataset's pinned tables. The output has the prepared column types.
    #[inline(never)]
    pub fn plan<'a>(
        &'a self,
        session: &'a SessionContext,
        stores: &'a StoreRegistry,
        dataset: &'a Dataset,
    ) -> BoxFuture<'a, Result<LogicalPlan, DataError>> {
        Box::pin(async move {
            let DatasetSource::Query(tables) = &dataset.source else {
                return Err(DataError::internal("prepare", "the dataset is not a query"));
            };
            let mut open_tables = Vec::with_capacity(tables.len());
            for table in tables {
                open_tables.push((table.name.clone(), open_table::open_pinned(stores, table).await?));
            }
            self.plan_over_tables(session, stores, &open_tables, &dataset.views).await.map(|(plan, _)| plan)
        })
    }

    /// Plans the query over open tables. Returns the plan and the schema of the prepared columns.
    async fn plan_over_tables(
        &self,
        session: &SessionContext,
        stores: &StoreRegistry,
        tables: &[(String, OpenTable)],
        views: &[StoredView],
    ) -> Result<(LogicalPlan, SchemaRef), DataError> {
        let to_sql_table = |(name, open): &(String, OpenTable)| -> Result<SqlTable, DataError> {
            let provider = Some(scan::table_provider(stores, name, open)?);
            Ok(SqlTable { name: name.clone(), schema: table::planning_schema(&open.columns), provider })
        };
        let sql_tables = tables.iter().map(to_sql_table).collect::<Result<Vec<_>, _>>()?;
        let views = sql::to_sql_views(views);
        let session = sql::with_python_functions(session, &self.functions)?;
        let session = with_model_functions(&session, &self.sql_models, stores.model_source())?;
        let query = sql::plan(&session, &sql_tables, &views, &self.text, &self.params, self.now_ns, &self.path).await?;
        let plan = query.without_ordering(&self.path).plan;
        let schema = batches::prepared_schema(&bundles::flat_schema(plan.schema().as_arrow()), &self.path)?;
        if schema.fields().is_empty() {
            return Err(JobError::at(&self.path, "the query returns no columns").into());
        }
        Ok((self.cast_to_prepared(plan, &schema)?, schema))
    }

    /// Adds a projection that casts each column to its prepared type and drops its table qualifier.
    fn cast_to_prepared(&self, plan: LogicalPlan, schema: &SchemaRef) -> Result<LogicalPlan, DataError> {
        let to_job_error = |e| DataError::Job(JobError::at(&self.path, sql::message(&e)));
        let input_schema = Arc::clone(plan.schema());
        // Very wide tables are planned with their columns bundled together, so expand the bundles into plain columns.
        if bundles::has_bundles(input_schema.as_arrow()) {
            return bundles::expand(plan, /* prepared */ true).map_err(to_job_error);
        }
        // Skip a no-op projection for wide tables, where it is slow to plan.
        let has_prepared_types = input_schema
            .fields()
            .iter()
            .zip(schema.fields())
            .all(|(input_field, prepared_field)| input_field.data_type() == prepared_field.data_type());
        if has_prepared_types && input_schema.fields().len() >= sheaf_formats::types::WIDE_COLUMNS {
            return Ok(plan);
        }
        let columns = input_schema.columns().into_iter().zip(schema.fields()).map(|(column, field)| {
            let name = column.name.clone();
            Ok(datafusion::logical_expr::ExprSchemable::cast_to(col(column), field.data_type(), &input_schema)?.alias(name))
        });
        let columns = columns.collect::<Result<Vec<_>, datafusion::common::DataFusionError>>().map_err(to_job_error)?;
        LogicalPlanBuilder::from(plan).project(columns).and_then(LogicalPlanBuilder::build).map_err(to_job_error)
    }
}

impl DatasetPlan {
    /// Runs the query in this process and materializes its rows under `output_dir`, as the distributed query engine
    /// would on a cluster.
    pub async fn materialize_locally(&self, stores: &StoreRegistry, output_dir: &str) -> Result<Dataset, DataError> {
        let distributed =
            self.distributed_query.as_ref().ok_or_else(|| DataError::internal("prepare", "no query was planned"))?;
        let session = create_session(stores, distributed.now_ns);
        if let Some(rows) = distributed.max_batch_rows {
            let config = session.copied_config().with_batch_size(rows.min(batches::BATCH_ROWS));
            *session.state_ref().write().config_mut() = config;
        }
        let to_data_error = |e| crate::query::to_data_error(&e);
        let logical = distributed.plan(&session, stores, &self.dataset).await?;
        let plan = session.state().create_physical_plan(&logical).await.map_err(to_data_error)?;
        let rows = execute_stream(physical::substitute_operators(plan).map_err(to_data_error)?, session.task_ctx())
            .map_err(to_data_error)?;
        sink::materialize_rows(&self.dataset, stores, output_dir, rows.map_err(|e| crate::query::to_data_error(&e))).await
    }
}

/// Validates a query down to its physical plan, and returns the plan of its dataset.
pub(super) async fn plan(
    job: &Job,
    stores: &StoreRegistry,
    open_tables: Vec<(String, OpenTable)>,
    views: Vec<StoredView>,
    distributed: DistributedQuery,
    query: &PlannedQuery,
) -> Result<DatasetPlan, DataError> {
    let session = create_session(stores, distributed.now_ns);
    // Match the workers' configuration, since they may receive this plan: all strings are `Utf8`.
    session.state_ref().write().config_mut().options_mut().sql_parser.map_string_types_to_utf8view = false;
    session.state_ref().write().config_mut().options_mut().execution.parquet.schema_force_view_types = false;
    let (logical, schema) = distributed.plan_over_tables(&session, stores, &open_tables, &views).await?;
    check_key(job, &schema)?;
    ranking_groups::check_column(job, &schema)?;
    let to_job_error = |e| DataError::Job(JobError::at(&distributed.path, sql::message(&e)));
    let state = session.state();
    let optimized = deadline::optimize(&session, &logical).map_err(to_job_error)?;
    let physical_plan = state.query_planner().create_physical_plan(&optimized, &state).await.map_err(to_job_error)?;
    let table_warnings =
        [warnings_of_tables(&open_tables, query), sql::history::zone_warnings(&job.tables, &open_tables)?].concat();
    let rows = match &query.shape {
        QueryShape::RowWise { table, .. } => {
            open_tables.iter().find(|(name, _)| name == table).map_or(0, |(_, table)| table.rows())
        }
        QueryShape::General => 0,
    };
    let input_size =
        InputSize::measure(open_tables.iter().filter(|(name, _)| query.tables.contains(name)).map(|(_, table)| table));
    let calls_python = !distributed.functions.is_empty() || views.iter().any(|view| view.python.is_some());
    let max_batch_rows = input_size.max_batch_rows().filter(|_| calls_python || sheaf_formats::types::has_binary(&schema));
    let tables = query_tables(open_tables, |name| query.tables.contains(name));
    let explain = explain(&tables, &optimized);
    let bytes = tables.iter().flat_map(|table| &table.files).fold(0, |bytes, file| u64::saturating_add(bytes, file.size));
    let single_task = SingleTaskPlan::try_new(&optimized, physical_plan, bytes).map_err(to_job_error)?;
    let single_task = single_task.filter(|task| !calls_python || task.bytes <= MAX_PYTHON_INPUT_BYTES);
    let params = distributed.params.iter().filter(|(name, _)| query.params.contains(*name));
    let dataset = Dataset {
        format: FORMAT,
        table: "prepared".to_owned(),
        source: DatasetSource::Query(tables),
        files: Vec::new(),
        table_columns: Vec::new(),
        sql: Some(distributed.text.clone()),
        views,
        functions: distributed.functions.clone(),
        params: params.map(|(name, value)| (name.clone(), value.clone())).collect(),
        now_ns: query.uses_now.then_some(distributed.now_ns),
        columns: column_specs(&schema),
        key: job.columns.key.clone(),
        query_id_column: job.columns.query.clone(),
        shard_rows: shard_rows(job, &schema, input_size)?,
        is_counted: true,
        units: Vec::new(),
        origin: None,
    };
    let warnings =
        [table_warnings, query.warnings.clone(), warnings(job, query, dataset.key.is_empty(), RequiredPass::Query)].concat();
    let (now_ns, distributed) =
        (distributed.now_ns, Some(Arc::new(DistributedQuery { single_task, max_batch_rows, ..distributed })));
    Ok(DatasetPlan {
        schema,
        dataset,
        rows,
        required_pass: RequiredPass::Query,
        explain,
        warnings,
        now_ns,
        distributed_query: distributed,
    })
}

/// Converts the open tables selected by `is_read` to their form in a dataset descriptor.
pub(super) fn query_tables(open_tables: Vec<(String, OpenTable)>, is_read: impl Fn(&String) -> bool) -> Vec<QueryTable> {
    open_tables.into_iter().filter(|(name, _)| is_read(name)).map(|(name, table)| query_table(name, table)).collect()
}

fn query_table(name: String, table: OpenTable) -> QueryTable {
    let (scan_statistics, log_partitions) = (table.inference_stats(), table.log_partitions());
    let (csv, format) = match table.source {
        DatasetSource::Csv(options) => (Some(options), None),
        DatasetSource::Rows(format) => (None, Some(format)),
        DatasetSource::Parquet | DatasetSource::Materialized | DatasetSource::Query(_) => (None, None),
    };
    QueryTable {
        name,
        csv,
        format,
        inference_stats: scan_statistics,
        metadata_columns: log_partitions,
        files: table.files,
        columns: table.columns,
    }
}

fn explain(tables: &[QueryTable], plan: &LogicalPlan) -> String {
    let mut text = String::new();
    for table in tables {
        let bytes: u64 = table.files.iter().map(|f| f.size).sum();
        text.push_str(&format!("table {}: {} files, {bytes} bytes\n", table.name, table.files.len()));
    }
    text.push_str("materialized: the query engine computes the rows, and they are written once in canonical order\n");
    text.push_str(&plan.display_indent().to_string());
    text
}

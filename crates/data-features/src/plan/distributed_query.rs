//! Planning of `prepare` queries that run on the distributed query engine, such as joins and aggregates.
//!
//! The query is validated down to a DataFusion physical plan before anything runs.

use std::sync::Arc;

use datafusion::logical_expr::LogicalPlan;
use sheaf_data_formats::source::{DatasetSource, QueryTable, StoredView};
use sheaf_data_formats::table::OpenTable;
use sheaf_data_shards::Dataset;
use sheaf_data_shards::descriptor::FORMAT;
use sheaf_data_shards::plan::{DatasetPlan, DistributedQuery, RequiredPass, SingleTaskPlan};
use sheaf_data_storage::error::DataError;
use sheaf_errors::JobError;
use sheaf_job_spec::Job;
use sheaf_sql_core::deadline;
use sheaf_sql_planner::execution_context::ExecutionContext;
use sheaf_sql_planner::frontend::{self, PlannedQuery, QueryShape};

use super::shard_size::{InputSize, shard_rows};
use super::{check_key, column_specs, warnings};
use crate::roles::ranking_checks::check_column;

/// Validates a query down to its physical plan, and returns the plan of its dataset.
pub(super) async fn plan(
    job: &Job,
    execution: &ExecutionContext,
    open_tables: Vec<(String, OpenTable)>,
    views: Vec<StoredView>,
    distributed: DistributedQuery,
    query: &PlannedQuery,
) -> Result<DatasetPlan, DataError> {
    let session = execution.create_session(distributed.now_ns);
    // Match the workers' configuration, since they may receive this plan: all strings are `Utf8`.
    session.state_ref().write().config_mut().options_mut().sql_parser.map_string_types_to_utf8view = false;
    session.state_ref().write().config_mut().options_mut().execution.parquet.schema_force_view_types = false;
    let (logical, schema) = distributed.plan_over_tables(&session, execution, &open_tables, &views).await?;
    check_key(job, &schema)?;
    check_column(job, &schema)?;
    let to_job_error = |e| DataError::Job(JobError::at(&distributed.path, frontend::message(&e)));
    let state = session.state();
    let optimized = deadline::optimize(&session, &logical).map_err(to_job_error)?;
    let physical_plan = state.query_planner().create_physical_plan(&optimized, &state).await.map_err(to_job_error)?;
    let table_warnings =
        [warnings_of_tables(&open_tables, query), frontend::history::zone_warnings(&job.tables, &open_tables)?].concat();
    let rows = match &query.shape {
        QueryShape::RowWise { table, .. } => open_tables
            .iter()
            .find(|(name, open)| name == table && open.source.spark_reader().is_none())
            .map_or(0, |(_, table)| table.rows()),
        QueryShape::General => 0,
    };
    let input_size =
        InputSize::measure(open_tables.iter().filter(|(name, _)| query.tables.contains(name)).map(|(_, table)| table));
    let calls_python = !distributed.functions.is_empty() || views.iter().any(|view| view.python.is_some());
    let max_batch_rows = input_size.max_batch_rows().filter(|_| calls_python || sheaf_data_formats::types::has_binary(&schema));
    let tables = query_tables(open_tables, |name| query.tables.contains(name));
    let explain = explain(&tables, &optimized);
    let bytes = tables.iter().flat_map(|table| &table.files).fold(0, |bytes, file| u64::saturating_add(bytes, file.size));
    let single_task = SingleTaskPlan::try_new(&optimized, physical_plan, bytes).map_err(to_job_error)?;
    // Python may take any time per row.
    let single_task = single_task.filter(|_| !distributed.is_ordered && !calls_python);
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
        extras: Default::default(),
    };
    let warnings = [table_warnings, query.warnings.clone(), warnings(job, query, /* is_materialized */ true)].concat();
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
        fallback: None,
        rationale: Default::default(),
        has_join: has_join(&query.plan),
        local_times: Default::default(),
    })
}

fn has_join(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::Join(_)) || plan.inputs().into_iter().any(has_join)
}

/// Returns the warnings of the tables that a query reads.
fn warnings_of_tables(open_tables: &[(String, OpenTable)], query: &PlannedQuery) -> Vec<String> {
    open_tables.iter().filter(|(name, _)| query.tables.contains(name)).flat_map(|(_, table)| table.warnings.clone()).collect()
}

/// Converts the open tables selected by `is_read` to their form in a dataset descriptor.
pub(super) fn query_tables(open_tables: Vec<(String, OpenTable)>, is_read: impl Fn(&String) -> bool) -> Vec<QueryTable> {
    open_tables.into_iter().filter(|(name, _)| is_read(name)).map(|(name, table)| query_table(name, table)).collect()
}

fn query_table(name: String, table: OpenTable) -> QueryTable {
    let (scan_statistics, log_partitions) = (table.inference_stats(), table.log_partitions());
    let spark_reader = table.source.spark_reader().cloned().map(Box::new);
    let (csv, format) = match table.source {
        DatasetSource::Csv(options) => (Some(options), None),
        DatasetSource::Rows(format) | DatasetSource::Spark(format, _) => (None, Some(format)),
        DatasetSource::Parquet | DatasetSource::Materialized | DatasetSource::Query(_) => (None, None),
    };
    QueryTable {
        name,
        csv,
        format,
        spark_reader,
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

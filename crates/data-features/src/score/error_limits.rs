//! Enforcement of a Python table's `max_error_fraction` in scoring and in ad-hoc queries, which have no data checks.
//!
//! Each limit gets its own query, which fails if too many rows have an error. A condition inside the user's query would
//! not do: the engine skips it once the other filters leave no rows.

use sheaf_data_shards::plan::DatasetPlan;
use sheaf_data_shards::query::QueryRequest;
use sheaf_errors::JobError;
use sheaf_job_spec::Job;
use sheaf_sql_planner::frontend::scoring::JobQuery;
use sheaf_sql_planner::frontend::{SqlView, to_sql_views, view_dependencies};
use sheaf_sql_spec::SqlQuery;
use sheaf_table_spec::{SqlDialect, TableSpec};

/// Returns the table's `max_error_fraction`, if it can be exceeded.
pub fn find_error_limit(table: &TableSpec) -> Option<f64> {
    table.python.as_ref()?.max_error_fraction.as_ref()?.as_f64().filter(|limit| *limit < 1.0)
}

/// Returns a job for each limit in `planned`, the plan of `job`. Preparing its rows fails if the limit is exceeded.
pub fn list_error_limit_jobs(job: &Job, planned: &DatasetPlan) -> Vec<Job> {
    let create_job = |(tables, sql)| Job {
        tables,
        prepare: Some(sql),
        params: job.params.clone(),
        python: job.python.clone(),
        functions: job.functions.clone(),
        sql_models: job.sql_models.clone(),
        ..Job::named(job.name.as_str())
    };
    // The plan's views are adapted for scoring, so the function receives the same rows as in the job.
    list_statements(&job.tables, to_sql_views(&planned.dataset.views)).into_iter().map(create_job).collect()
}

/// Returns a query for each limit of a table that `request` reads. It fails if the limit is exceeded.
pub fn list_error_limit_queries(request: &QueryRequest) -> Result<Vec<QueryRequest>, JobError> {
    if request.tables.iter().all(|table| find_error_limit(table).is_none()) {
        return Ok(Vec::new());
    }
    let job = Job { tables: request.tables.clone(), prepare: Some(request.sql.clone()), ..Job::named("query") };
    let query = JobQuery::new(job.sql())?;
    let statements = list_statements(&request.tables, view_dependencies(&query.views, &query.sql));
    Ok(statements.into_iter().map(|(tables, sql)| QueryRequest { sql, tables, ..request.clone() }).collect())
}

/// Returns the tables and the SQL that enforce each limit in `views`.
fn list_statements(tables: &[TableSpec], views: Vec<SqlView>) -> Vec<(Vec<TableSpec>, String)> {
    let mut visible: Vec<TableSpec> = tables.iter().filter(|table| table.sql.is_none()).cloned().collect();
    let mut statements = Vec::new();
    for SqlView { name, sql, replaces_existing, python, .. } in views {
        let table = TableSpec { replaces_existing, python, ..TableSpec::view(name, sql.encode()) };
        let statement = find_error_limit(&table).map(|limit| format_statement(&table.name, limit));
        visible.push(table);
        statements.extend(statement.map(|sql| (visible.clone(), sql)));
    }
    statements
}

/// Only Spark's dialect has `raise_error`.
fn format_statement(table: &str, limit: f64) -> String {
    let source = SqlDialect::Spark.quote(table);
    let name = table.replace('\\', r"\\").replace('\'', r"\'");
    let message = format!(
        "concat(count(error), ' of ', count(*), ' rows failed, but the max_error_fraction of {name} is {limit}; \
         fix the rows, or raise the limit. One of the errors: ', min(error))"
    );
    let condition = format!("count(error) / greatest(count(*), 1) > {limit}D");
    let text = format!("SELECT CASE WHEN {condition} THEN raise_error({message}) ELSE true END AS is_met FROM {source}");
    SqlQuery::new(SqlDialect::Spark, text).encode()
}

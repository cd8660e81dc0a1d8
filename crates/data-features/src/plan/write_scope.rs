//! Derives the scope of a write from its job: the filter of `replace_where`, and the read set for conflict detection.

use std::sync::Arc;

use sheaf_data_formats::lake::write_scope::{PartitionFilter, ReadingQuery, TableRead, WriteScope};
use sheaf_data_formats::source::{DatasetSource, QueryTable, StoredView};
use sheaf_data_output::OutputTarget;
use sheaf_data_shards::plan::DatasetPlan;
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::{ExecutionError, ExecutionErrorKind};
use sheaf_job_spec::Job;
use sheaf_sql_planner::execution_context::ExecutionContext;
use sheaf_sql_planner::frontend::scoring::JobQuery;
use sheaf_sql_planner::open_table::partition_filter::SqlPartitionFilter;
use sheaf_sql_planner::open_table::read_filter::SqlReadFilter;
use sheaf_sql_spec::{PREPARED, SqlQuery};
use sheaf_table_spec::{TableFormat, TableSpec, WriteMode};

use crate::plan::replan;

/// A job, with everything else that its SQL depends on.
#[derive(Clone, Copy)]
pub struct WritingJob<'a> {
    /// The job.
    pub job: &'a Job,
    /// The stores of its namespace.
    pub stores: &'a StoreRegistry,
    /// The value of `now()`, in nanoseconds since 1970.
    pub now_ns: i64,
}

impl<'a> WritingJob<'a> {
    /// Returns an output with its scope. `plan` is that of the rows, without which the write counts as blind.
    pub fn add_scope(self, target: OutputTarget, plan: Option<&DatasetPlan>) -> OutputTarget {
        let mut tables = self.list_tables_at(&target.location);
        tables.retain(|table| plan.is_some_and(|plan| reads_table(plan, &table.name)));
        self.attach_scope(target, WriteScope { read: self.describe_read(tables), ..WriteScope::default() })
    }

    /// Gives an output a scope, and creates the filters of that.
    pub fn attach_scope(self, target: OutputTarget, mut scope: WriteScope) -> OutputTarget {
        let condition = target.options.replace_where.as_deref().map(SqlQuery::decode);
        scope.replace_where = condition.map(|sql| self.create_filter(PREPARED, sql));
        if let Some(TableRead { query: Some(query), filter, .. }) = &mut scope.read {
            let Self { job, stores, now_ns } = self;
            *filter = Some(Arc::new(SqlReadFilter {
                stores: stores.clone(),
                params: job.params.clone(),
                now_ns,
                query: *query.clone(),
            }));
        }
        // The rows of a table that is removed meanwhile must not be committed as plain files.
        let format = if scope.read.is_some() && target.find_connection_table().is_none() {
            Some(TableFormat::Delta)
        } else {
            target.format
        };
        OutputTarget { scope, format, ..target }
    }

    /// Returns the job's tables that are at a location.
    pub fn list_tables_at(self, location: &str) -> Vec<&'a TableSpec> {
        let named = TableSpec::from_path("", location);
        if named.connection.is_some() {
            let tables = self.job.tables.iter();
            return tables.filter(|table| table.connection == named.connection && table.table == named.table).collect();
        }
        // Validation reports the locations that cannot be resolved.
        let resolve = |location: &str| self.stores.canonical(location.trim_end_matches('/')).ok();
        let Some(location) = resolve(location) else { return Vec::new() };
        self.job
            .tables
            .iter()
            .filter(|table| !table.path.is_empty() && resolve(&table.path).as_ref() == Some(&location))
            .collect()
    }

    /// Returns the part of a Delta or Iceberg table that the job reads as `tables`. No writer can change what time travel reads.
    pub(crate) fn describe_read(self, mut tables: Vec<&TableSpec>) -> Option<TableRead> {
        tables.retain(|table| table.version.is_none() && table.as_of.is_none());
        // The predicates on a change data feed do not apply to the table's files.
        let is_filtered = tables.len() == 1 && tables[0].is_latest();
        let oldest = tables.iter().filter_map(|table| table.pinned.as_ref()).min_by_key(|pinned| pinned.version)?;
        // Scoring may drop the query's filters.
        let query = JobQuery::new(self.job.sql()).ok().filter(|_| is_filtered && self.job.scoring.is_none());
        let query = query.map(|JobQuery { sql, views, .. }| {
            let views = views.into_iter().map(StoredView::from).collect();
            Box::new(ReadingQuery { table: tables[0].name.clone(), sql: sql.encode(), views })
        });
        Some(TableRead {
            table_id: oldest.table_id.clone(),
            version: oldest.version.unwrap_or(0).unsigned_abs(),
            query,
            filter: None,
            keys: Vec::new(),
        })
    }

    pub(crate) fn create_filter(self, table: &str, condition: SqlQuery) -> Arc<dyn PartitionFilter> {
        let Self { job, stores, now_ns } = self;
        Arc::new(SqlPartitionFilter {
            stores: stores.clone(),
            params: job.params.clone(),
            now_ns,
            table: table.to_owned(),
            condition,
        })
    }
}

/// Records the files of a directory that a plan reads and `target` overwrites, so that its commit detects other writers.
pub async fn record_read_files(
    execution: &ExecutionContext,
    job: &Job,
    plan: &DatasetPlan,
    target: &mut OutputTarget,
) -> Result<(), ExecutionError> {
    let stores = &execution.stores;
    if target.mode == WriteMode::Append || target.find_connection_table().is_some() {
        return Ok(());
    }
    let location = stores.canonical(&target.location)?;
    if target.infers_format && list_read_files(plan).any(|file| file == location) {
        return Err(report_overwritten_input(&location));
    }
    let prefix = format!("{}/", location.trim_end_matches('/'));
    let reads_directory = list_read_files(plan).any(|file| file.starts_with(&prefix));
    if !reads_directory || target.is_delta_table(stores).await? {
        return Ok(());
    }
    target.scope.read_files = Some(target.list_data_files(stores).await?);
    // The plan is older than that listing.
    if replan(job, execution, plan.clone()).await?.dataset.fingerprint() != plan.dataset.fingerprint() {
        let message = "input changed: the tables were modified after the job was planned; run it again";
        return Err(ExecutionError::new(ExecutionErrorKind::Data, message));
    }
    Ok(())
}

/// Returns the error for predictions that would replace a file with the rows to score.
pub fn report_overwritten_input(location: &str) -> ExecutionError {
    let message = format!("cannot overwrite {location}, because it has the rows to score; choose another output file");
    ExecutionError::new(ExecutionErrorKind::Job, message)
}

/// Returns the canonical locations of the files that a plan reads.
fn list_read_files(plan: &DatasetPlan) -> impl Iterator<Item = &str> {
    let dataset = &plan.with_all_tables().dataset;
    let files = list_tables(plan).iter().flat_map(|table| &table.files).chain(&dataset.files);
    files.map(|file| file.location.as_str())
}

/// Returns the tables of a plan that the query engine can run.
pub(crate) fn list_tables(plan: &DatasetPlan) -> &[QueryTable] {
    match &plan.with_all_tables().dataset.source {
        DatasetSource::Query(tables) => tables,
        _ => &[],
    }
}

fn reads_table(plan: &DatasetPlan, name: &str) -> bool {
    let dataset = &plan.with_all_tables().dataset;
    match &dataset.source {
        DatasetSource::Query(tables) => tables.iter().any(|table| table.name == name),
        _ => dataset.table == name,
    }
}

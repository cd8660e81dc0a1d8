//! Dataset planning: turns a job into a [`Dataset`], the description from which any worker can read the result of the
//! job's `prepare` query.
//!
//! All files are listed, pinned (fixed at their current version) and opened, and the query is planned and validated,
//! before any row is read. An invalid job therefore fails immediately instead of partway through a run.

mod distributed_query;
mod in_place;
mod libsvm;
mod removed_columns;
mod shard_size;

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::prelude::SessionContext;
use futures::future::BoxFuture;
use sheaf_dataset::Dataset;
use sheaf_dataset::descriptor::FORMAT;
use sheaf_dataset::plan::{DatasetPlan, DistributedQuery, RequiredPass};
use sheaf_errors::{ErrorKind, JobError};
use sheaf_formats::read_options::{self, LEGACY_CSV_RULES_WARNING};
use sheaf_formats::source::{DatasetSource, StoredView};
use sheaf_formats::table::{self, OpenTable};
use sheaf_formats::types::{self, ColumnSpec};
use sheaf_job::Job;
use sheaf_sql::execution_context::ExecutionContext;
use sheaf_sql::models::with_model_functions;
use sheaf_sql::open_table::{self, PruningQuery};
use sheaf_sql::rowwise::RowwiseQuery;
use sheaf_sql::sql::scoring::{self, JobQuery, ScoringAdaptation};
use sheaf_sql::sql::{self, PlannedQuery, QueryShape, SqlTable, SqlView};
use sheaf_storage::error::DataError;
use sheaf_table_spec::TableFormat;
use sheaf_table_spec::python::PythonCall;

use crate::checks;
use shard_size::{InputSize, shard_rows};

/// Warning for a job that splits materialized rows without a key. The planner emits it for distributed queries, and the
/// counting pass emits it when a selective filter causes materialization.
pub const MATERIALIZED_SPLIT_WARNING: &str =
    "columns.key: without a key, rows are identified by their content, so changing a value may move a row to another split";

/// Plans the dataset of a job. `now_ns` is the job's timestamp in nanoseconds since the Unix epoch.
#[inline(never)]
pub fn plan<'a>(job: &'a Job, execution: &'a ExecutionContext, now_ns: i64) -> BoxFuture<'a, Result<DatasetPlan, DataError>> {
    Box::pin(async move {
        if let (Some(forecast), Some(mut series_job)) = (&job.forecast, job.series_job()) {
            // The key is derived from the forecast's columns, whose errors are more specific.
            series_job.columns.key.clear();
            let series = plan(&series_job, execution, now_ns).await?;
            crate::forecast::check_series_columns(forecast, &series.schema)?;
        }
        let expanded = job.expand_sql()?;
        let job: &Job = &expanded;
        let mut result = plan_once(job, execution, now_ns, /* shuffled */ false).await;
        if result.as_ref().is_ok_and(|result| needs_shuffle(job, result)) {
            // Plan again, this time with the rows shuffled.
            result = plan_once(job, execution, now_ns, /* shuffled */ true).await;
        }
        let has_sql = job.prepare.is_some() || job.tables.iter().any(|table| table.sql.is_some());
        // If the job's SQL fails to plan, retry with the legacy rules for reading text tables, so that older queries
        // keep working.
        let (Err(DataError::Job(_)), true, Some(tables)) = (&result, has_sql, read_options::with_legacy_csv_rules(&job.tables))
        else {
            return result.map_err(|error| add_missing_target_hint(error, job));
        };
        match plan_once(&Job { tables, ..job.clone() }, execution, now_ns, /* shuffled */ false).await {
            Ok(mut fallback) => {
                fallback.warnings.push(LEGACY_CSV_RULES_WARNING.to_owned());
                Ok(fallback)
            }
            Err(_) => result.map_err(|error| add_missing_target_hint(error, job)),
        }
    })
}

/// Replans a job from its earlier plan `previous`. The tables are pinned again, and the query is replanned only if they
/// changed.
#[inline(never)]
pub fn replan<'a>(
    job: &'a Job,
    execution: &'a ExecutionContext,
    previous: DatasetPlan,
) -> BoxFuture<'a, Result<DatasetPlan, DataError>> {
    Box::pin(async move {
        let expanded = job.expand_sql()?;
        if let DatasetSource::Query(tables) = &previous.with_all_tables().dataset.source
            && let Ok(inputs) = QueryInputs::open(&expanded, execution, previous.now_ns).await
            && distributed_query::query_tables(inputs.open_tables, |name| tables.iter().any(|table| table.name == *name))
                == *tables
        {
            return Ok(previous);
        }
        plan(job, execution, previous.now_ns).await
    })
}

/// Returns whether the rows must be shuffled: a learner trains on mini-batches, and several shards are in storage
/// order. A batch would otherwise contain rows that were written together, such as one day or one class.
fn needs_shuffle(job: &Job, dataset_plan: &DatasetPlan) -> bool {
    let mut learners = job.learners().iter().filter_map(|train| sheaf_learn::registry::learner(&train.algorithm).ok());
    learners.any(|learner| learner.needs_shuffled_rows)
        && dataset_plan.distributed_query.is_none()
        && dataset_plan.shard_count() > 1
}

/// Adds a hint if the missing column is the target, since a query that selects the label cannot prepare unlabeled rows.
fn add_missing_target_hint(error: DataError, job: &Job) -> DataError {
    let DataError::Job(mut error) = error else { return error };
    if matches!(&error.kind, ErrorKind::UnknownColumn(name) if job.columns.target.as_ref() == Some(name)) {
        let target_hint = "this column is `columns.target`; to score unlabeled rows, pass them as prepared rows with `sheaf predict \
             --input` or `predict.from`";
        error.hint = Some(error.hint.map_or_else(|| target_hint.to_owned(), |hint| format!("{hint}; {target_hint}")));
    }
    DataError::Job(error)
}

/// A job's query and the opened tables that it may read.
struct QueryInputs {
    query: JobQuery,
    open_tables: Vec<(String, OpenTable)>,
}

impl QueryInputs {
    async fn open(job: &Job, execution: &ExecutionContext, now_ns: i64) -> Result<Self, DataError> {
        Self::open_for(job, JobQuery::new(job.sql())?, execution, now_ns).await
    }

    /// Opens the files that `query` may need.
    async fn open_for(job: &Job, query: JobQuery, execution: &ExecutionContext, now_ns: i64) -> Result<Self, DataError> {
        for (i, table) in job.tables.iter().enumerate() {
            if !table.replaces_existing && job.tables[..i].iter().any(|t| t.name == table.name) {
                return Err(JobError::at(format!("tables.{}", table.name), "duplicate table name").into());
            }
        }
        let removed = removed_columns::find_names(job);
        let file_tables = job.tables.iter().filter(|table| table.sql.is_none());
        let file_tables: Vec<_> =
            file_tables.map(|table| sheaf_table_spec::TableSpec { removed_columns: removed.clone(), ..table.clone() }).collect();
        let file_tables: Vec<_> = file_tables.iter().collect();
        let pruning_query = PruningQuery {
            sql: &query.sql,
            views: &query.views,
            params: &job.params,
            functions: &job.functions,
            sql_models: &job.sql_models,
            now_ns,
            unpruned_tables: checked_tables(job),
        };
        let mut execution = execution.clone();
        if in_place::is_likely(job, &query) {
            execution.stores = execution.stores.with_input_caching();
        }
        let mut open_tables = open_table::open_for_query(&execution, &file_tables, &pruning_query).await?;
        libsvm::add_absent_features(job, &mut open_tables);
        Ok(Self { query, open_tables })
    }

    /// Resets the query to the job's own, and adapts it to the open tables if the job scores rows.
    async fn adapt_for_scoring(
        &mut self,
        job: &Job,
        session: &SessionContext,
        now_ns: i64,
    ) -> Result<ScoringAdaptation, JobError> {
        let sql_tables: Vec<_> = self.open_tables.iter().map(|(name, table)| to_sql_table(name, table)).collect();
        let formats: Vec<TableFormat> = self.open_tables.iter().map(|(_, table)| table.format).collect();
        self.query = JobQuery::new(job.sql())?;
        Ok(scoring::adapt(session, job.sql(), (&sql_tables, &formats), &mut self.query, now_ns).await)
    }
}

/// Plans the dataset. If `shuffled` is set, the distributed query engine materializes the rows in content-hash order.
async fn plan_once(job: &Job, execution: &ExecutionContext, now_ns: i64, shuffled: bool) -> Result<DatasetPlan, DataError> {
    let session = sql::with_python_functions(&execution.create_session(now_ns), &job.functions)?;
    let session = with_model_functions(&session, &job.sql_models, &execution.models)?;
    let mut input = QueryInputs::open(job, execution, now_ns).await?;
    let mut adaptation = input.adapt_for_scoring(job, &session, now_ns).await?;
    // Filters that scoring drops may have pruned partitions or Delta files whose rows are wanted after all.
    let may_be_pruned =
        input.open_tables.iter().any(|(_, table)| table.format == TableFormat::Delta || !table.partitions.is_empty());
    if let Some(unfiltered) = adaptation.unfiltered_query.take().filter(|_| may_be_pruned) {
        input = QueryInputs::open_for(job, unfiltered, execution, now_ns).await?;
        adaptation = input.adapt_for_scoring(job, &session, now_ns).await?;
    }
    let QueryInputs { query: JobQuery { path, sql: statement, views: view_definitions }, mut open_tables } = input;
    let sql_tables: Vec<_> = open_tables.iter().map(|(name, table)| to_sql_table(name, table)).collect();
    let mut query = sql::plan(&session, &sql_tables, &view_definitions, &statement, &job.params, now_ns, &path).await?;
    if !job.write.ordered {
        query = query.without_ordering(&path);
    }
    query.warnings.extend(adaptation.warnings);
    if query.tables.is_empty() {
        return Err(JobError::at(path, "the query reads no table of the job").hint("SELECT … FROM one of `tables`").into());
    }
    let to_view = |view: SqlView| StoredView {
        name: view.name,
        sql: view.sql.encode(),
        replaces_existing: view.replaces_existing,
        python: view.python,
    };
    let views: Vec<StoredView> = sql::view_dependencies(&view_definitions, &statement).into_iter().map(to_view).collect();
    let text = statement.encode();
    let functions = find_mentioned_functions(job, &text, &views);
    let mut sql_models = job.sql_models.clone();
    sql_models.retain(|_, model| model.is_called_in(&text) || views.iter().any(|view| model.is_called_in(&view.sql)));
    // Ranking groups must be contiguous, which requires a shuffle. Python and models must run once, and not whenever a
    // shard is read.
    let must_materialize =
        shuffled || job.write.ordered || job.columns.query.is_some() || !functions.is_empty() || !sql_models.is_empty();
    let is_flat = |source_table: &String| open_tables.iter().any(|(name, table)| name == source_table && table.is_flat_parquet());
    // A row-wise query over one flat Parquet table identifies its rows by their positions. Any other query is planned for
    // the distributed query engine, and is then read in place if possible.
    let source_table = match &query.shape {
        QueryShape::RowWise { table, .. } if !must_materialize && is_flat(table) => Some(table),
        _ => None,
    };
    let Some(source_table) = source_table else {
        let in_place_table = in_place::find_source_table(&query, &open_tables).filter(|_| !must_materialize);
        let materialized = distributed_query::plan(
            job,
            execution,
            open_tables,
            views,
            DistributedQuery {
                text,
                path,
                params: job.params.clone(),
                functions,
                sql_models,
                now_ns,
                single_task: None,
                max_batch_rows: None,
                is_ordered: job.write.ordered,
            },
            &query,
        )
        .await?;
        return Ok(match in_place_table {
            Some(table) => in_place::plan(job, &session, &query, table, materialized),
            None => materialized,
        });
    };
    let table_warnings = warnings_of_tables(&open_tables, &query);
    let table_index = open_tables.iter().position(|(name, _)| name == source_table).expect("the query reads a table of the job");
    let (_, table) = open_tables.swap_remove(table_index);
    let compiled = compile(&session, &query, &table, &path)?;
    check_key(job, &compiled.schema)?;
    let dataset = build_dataset(job, &query, &compiled, (source_table, table), (text, views), now_ns)?;
    let required_pass = if query.is_filtered() { RequiredPass::Count } else { RequiredPass::NotNeeded };
    dataset.check_rows()?;
    let explain = explain(&dataset, &session, &query, &compiled, required_pass);
    let warnings =
        [table_warnings, query.warnings.clone(), warnings(job, &query, dataset.key.is_empty(), required_pass)].concat();
    let rows = dataset.rows();
    Ok(DatasetPlan {
        schema: Arc::clone(&compiled.schema),
        dataset,
        rows,
        required_pass,
        explain,
        warnings,
        now_ns,
        distributed_query: None,
        fallback: None,
    })
}

/// Returns the job's Python functions whose names occur in a query or its views.
fn find_mentioned_functions(job: &Job, text: &str, views: &[StoredView]) -> BTreeMap<String, PythonCall> {
    let mut functions = job.functions.clone();
    functions.retain(|name, _| {
        let statements = views.iter().map(|view| view.sql.as_str()).chain([text]);
        statements
            .flat_map(|sql| sql.split(|c: char| !c.is_alphanumeric() && c != '_'))
            .any(|word| word.eq_ignore_ascii_case(name))
    });
    functions
}

/// Returns the names of the tables that checks may read.
fn checked_tables(job: &Job) -> Vec<String> {
    let names = job.tables.iter().map(|table| table.name.clone());
    names.filter(|name| job.checks.iter().any(|check| checks::may_read(check, name))).collect()
}

/// Returns the warnings of the tables that a query reads.
fn warnings_of_tables(open_tables: &[(String, OpenTable)], query: &PlannedQuery) -> Vec<String> {
    open_tables.iter().filter(|(name, _)| query.tables.contains(name)).flat_map(|(_, table)| table.warnings.clone()).collect()
}

fn to_sql_table(name: &str, table: &OpenTable) -> SqlTable {
    SqlTable { name: name.to_owned(), schema: table::planning_schema(&table.columns), provider: None }
}

/// Compiles a row-wise query, and rejects it if it reads a column of an unsupported type or returns no columns.
fn compile(session: &SessionContext, query: &PlannedQuery, table: &OpenTable, path: &str) -> Result<RowwiseQuery, DataError> {
    // Columns of unsupported types are planned as null-typed. If the query selects one directly, report that first.
    let unsupported_index = |name: &str| table.columns.iter().position(|c| c.name == name && types::parse(&c.kind).is_none());
    let fields = query.plan.schema().fields();
    let selected: Vec<_> =
        fields.iter().filter(|f| f.data_type().is_null()).filter_map(|f| unsupported_index(f.name())).collect();
    table::check_readable(&table.columns, &selected, path)?;
    let compiled = RowwiseQuery::compile(session, &query.plan, None, path)?;
    table::check_readable(&table.columns, &compiled.source_columns, path)?;
    if compiled.schema.fields().is_empty() {
        return Err(JobError::at(path, "the query returns no columns").into());
    }
    Ok(compiled)
}

/// Checks that the job's key columns exist in the prepared schema.
fn check_key(job: &Job, schema: &SchemaRef) -> Result<(), JobError> {
    for key in &job.columns.key {
        if schema.index_of(key).is_err() {
            let names: Vec<_> = schema.fields().iter().map(|f| f.name().as_str()).collect();
            let error = JobError::at("columns.key", format!("column `{key}` is not in the prepared rows"));
            return Err(error.hint(format!("prepared columns: {}", names.join(", "))));
        }
    }
    Ok(())
}

/// Builds the descriptor of a dataset whose shards are read directly from the files of one table.
fn build_dataset(
    job: &Job,
    query: &PlannedQuery,
    compiled: &RowwiseQuery,
    (table_name, table): (&str, OpenTable),
    (text, views): (String, Vec<StoredView>),
    now_ns: i64,
) -> Result<Dataset, DataError> {
    let params = job.params.iter().filter(|(name, _)| query.params.contains(*name));
    let input_size = InputSize::measure([&table]);
    Ok(Dataset {
        format: FORMAT,
        table: table_name.to_owned(),
        is_counted: !query.is_filtered(),
        source: table.source,
        files: table.files,
        table_columns: table.columns,
        // Scoring may have rewritten the query, even that of a job without `prepare`.
        sql: (job.prepare.is_some() || job.scoring.is_some()).then_some(text),
        views,
        functions: BTreeMap::new(),
        params: params.map(|(name, value)| (name.clone(), value.clone())).collect(),
        now_ns: query.uses_now.then_some(now_ns),
        columns: column_specs(&compiled.schema),
        key: job.columns.key.clone(),
        query_id_column: None,
        shard_rows: shard_rows(job, &compiled.schema, input_size)?,
        units: table.units,
        origin: None,
        extras: Default::default(),
    })
}

fn column_specs(schema: &SchemaRef) -> Vec<ColumnSpec> {
    schema.fields().iter().map(|f| ColumnSpec::new(f.name().clone(), types::name(f.data_type()))).collect()
}

/// Returns a human-readable description of a row-wise plan.
fn explain(
    dataset: &Dataset,
    session: &SessionContext,
    query: &PlannedQuery,
    compiled: &RowwiseQuery,
    required_pass: RequiredPass,
) -> String {
    let bytes: u64 = dataset.files.iter().map(|f| f.size).sum();
    let (files, units) = (dataset.files.len(), dataset.units.len());
    let strategy = match required_pass {
        RequiredPass::NotNeeded => "pass-through: shards are read directly from the files",
        RequiredPass::Count if !dataset.extras.lookup_tables.is_empty() => {
            "pass-through with lookups: a counting pass comes first, and checks that the small tables' keys are unique"
        }
        RequiredPass::Count => "pass-through with a filter: a counting pass comes first",
        RequiredPass::Materialize | RequiredPass::Query => "materialized: the rows are written once in canonical order",
    };
    let reads: Vec<_> = compiled.source_columns.iter().map(|i| dataset.table_columns[*i].name.as_str()).collect();
    // The plan has been optimized successfully before. If that fails now, show the unoptimized plan.
    let plan = session.state().optimize(&query.plan).unwrap_or_else(|_| query.plan.clone());
    format!(
        "table {}: {files} files, {units} load units, {} rows, {bytes} bytes\n{strategy}\nreads {} of {} columns: {}\nshards \
         of {} rows\n{}",
        dataset.table,
        dataset.rows(),
        reads.len(),
        dataset.table_columns.len(),
        reads.join(", "),
        dataset.shard_rows,
        plan.display_indent(),
    )
}

/// Returns warnings about unused tables, and about splitting materialized rows without a key.
fn warnings(job: &Job, query: &PlannedQuery, keyless: bool, required_pass: RequiredPass) -> Vec<String> {
    let mut warnings = Vec::new();
    let is_read = |name: &String| query.tables.contains(name) || job.checks.iter().any(|check| checks::may_read(check, name));
    for table in job.tables.iter().filter(|t| t.sql.is_none() && !is_read(&t.name)) {
        warnings.push(format!("tables.{}: the query does not read this table", table.name));
    }
    let splits_by_row = job.split.is_some() && job.columns.query.is_none();
    if matches!(required_pass, RequiredPass::Materialize | RequiredPass::Query) && keyless && splits_by_row {
        warnings.push(MATERIALIZED_SPLIT_WARNING.to_owned());
    }
    warnings
}

/// Returns a scoring job that ignores the training types of nested columns, as the releases did that could not read them.
/// Returns `None` if it has no such types.
pub fn without_nested_training_types(job: &Job) -> Option<Job> {
    let (mut job, mut has_changed) = (job.clone(), false);
    let training_columns = job.scoring.iter_mut().flat_map(|input| &mut input.tables).flat_map(|table| &mut table.columns);
    let table_types = job.tables.iter_mut().flat_map(|table| table.types.values_mut());
    for kind in training_columns.map(|(_, kind)| kind).chain(table_types) {
        has_changed |= types::make_composite_opaque(kind);
    }
    has_changed.then_some(job)
}

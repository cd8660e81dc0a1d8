//! Dataset planning: turns a job into a pinned dataset.
//!
//! All files are listed, pinned and opened, and the query is planned and validated, before any row is read. An invalid
//! job therefore fails immediately instead of partway through a run.

mod general;
mod libsvm;
mod lone;
mod removed_columns;
mod selective_filter;

use std::sync::Arc;

use arrow::datatypes::SchemaRef;
use datafusion::prelude::SessionContext;
use futures::future::BoxFuture;

use crate::dataset::{self, Dataset, FORMAT};
use crate::error::DataError;
use crate::open_table::Question;
use crate::reading::{self, BY_FIRST_RULES};
use crate::rowwise::Rowwise;
use crate::session::create_session;
use crate::source::{Source, View};
use crate::sql::scoring::{self, Adaptation, JobQuery};
use crate::sql::{self, Query, QueryShape, TableShape, ViewText};
use crate::stores::Stores;
use crate::table::{self, OpenTable};
use crate::types::{self, ColumnSpec};
use crate::{checks, open_table};

pub use general::General;
pub use lone::Lone;
use sheaf_job::{ErrorKind, Format, Job, JobError};

/// Warning for a job that splits materialized rows without a key. The planner emits it for distributed queries, and the
/// counting pass emits it when a selective filter causes materialization.
pub const MATERIALISED_SPLIT_WARNING: &str =
    "columns.key: without a key, rows are identified by their content, so changing a value may move a row to another split";

/// The plan for a job's prepared dataset.
#[derive(Debug, Clone)]
pub struct Planned {
    /// Prepared columns.
    pub schema: SchemaRef,
    /// The dataset. Its row counts do not reflect filters until `needs` has been carried out.
    pub dataset: Dataset,
    /// Number of rows before filters. It is 0 (unknown) for a query that is not row-wise.
    pub rows: u64,
    /// The pass that must run before shards can be read.
    pub needs: Needs,
    /// A human-readable description of the plan.
    pub explain: String,
    /// Warnings for the user.
    pub warnings: Vec<String>,
    /// The job's timestamp, in nanoseconds since the Unix epoch.
    pub now_ns: i64,
    /// The query, if the distributed query engine computes the rows.
    pub general: Option<Arc<General>>,
}

impl Planned {
    /// Returns the number of shards, assuming that no row is filtered out.
    pub fn shards(&self) -> u32 {
        u32::try_from(self.rows.div_ceil(u64::from(self.dataset.shard_rows))).unwrap_or(u32::MAX)
    }
}

/// The pass that must run before the shards of a dataset can be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// No pass is needed: shards are read directly from the files.
    Nothing,
    /// The rows that pass the filter are counted per load unit (see [`Dataset::with_counts`]).
    Count,
    /// The rows are materialized by the shard writer.
    Materialise,
    /// The distributed query engine computes and materializes the rows.
    Query,
}

/// Plans the dataset of a job. `now_ns` is the job's timestamp in nanoseconds since the Unix epoch.
#[inline(never)]
pub fn plan<'a>(job: &'a Job, stores: &'a Stores, now_ns: i64) -> BoxFuture<'a, Result<Planned, DataError>> {
    Box::pin(async move {
        let mut planned = plan_once(job, stores, now_ns, false).await;
        if planned.as_ref().is_ok_and(|planned| wants_shuffled(job, planned)) {
            planned = plan_once(job, stores, now_ns, true).await;
        }
        let has_sql = job.prepare.is_some() || job.tables.iter().any(|table| table.sql.is_some());
        // If the job's SQL fails to plan, retry with the legacy rules for reading text tables, so that older queries
        // keep working.
        let (Err(DataError::Job(_)), true, Some(tables)) = (&planned, has_sql, reading::by_first_rules(&job.tables)) else {
            return planned.map_err(|error| without_target(error, job));
        };
        match plan_once(&Job { tables, ..job.clone() }, stores, now_ns, false).await {
            Ok(mut again) => {
                again.warnings.push(BY_FIRST_RULES.to_owned());
                Ok(again)
            }
            Err(_) => planned.map_err(|error| without_target(error, job)),
        }
    })
}

/// Replans a job from its earlier plan `previous`. The tables are pinned again, and the query is replanned only if they
/// changed.
#[inline(never)]
pub fn plan_again<'a>(job: &'a Job, stores: &'a Stores, known: Planned) -> BoxFuture<'a, Result<Planned, DataError>> {
    Box::pin(async move {
        if let Source::Query(tables) = &known.dataset.source
            && let Ok(read) = Read::open(job, stores, known.now_ns).await
            && general::documents(read.open, |name| tables.iter().any(|table| table.name == *name)) == *tables
        {
            return Ok(known);
        }
        plan(job, stores, known.now_ns).await
    })
}

/// Returns whether the rows must be shuffled: a learner trains on mini-batches, and several shards are in storage
/// order. A batch would otherwise contain rows that were written together, such as one day or one class.
fn wants_shuffled(job: &Job, planned: &Planned) -> bool {
    let mut learners = job.learners().iter().filter_map(|train| sheaf_learn::registry::learner(&train.algorithm).ok());
    learners.any(|learner| learner.wants_shuffled) && planned.general.is_none() && planned.shards() > 1
}

/// Adds a hint if the missing column is the target, since a query that selects the label cannot prepare unlabeled rows.
fn without_target(error: DataError, job: &Job) -> DataError {
    let DataError::Job(mut error) = error else { return error };
    if matches!(&error.kind, ErrorKind::UnknownColumn(name) if job.columns.target.as_ref() == Some(name)) {
        let more =
            "this column is `columns.target`; to score unlabeled rows, pass them as prepared rows with `sheaf predict --input` or `predict.from`";
        error.hint = Some(error.hint.map_or_else(|| more.to_owned(), |hint| format!("{hint}; {more}")));
    }
    DataError::Job(error)
}

/// A job's query and the opened tables that it may read.
struct Read {
    query: JobQuery,
    open: Vec<(String, OpenTable)>,
}

impl Read {
    async fn open(job: &Job, stores: &Stores, now_ns: i64) -> Result<Self, DataError> {
        Self::open_for(job, JobQuery::new(job)?, stores, now_ns).await
    }

    /// Opens the files that `query` may need.
    async fn open_for(job: &Job, query: JobQuery, stores: &Stores, now_ns: i64) -> Result<Self, DataError> {
        for (i, table) in job.tables.iter().enumerate() {
            if !table.again && job.tables[..i].iter().any(|t| t.name == table.name) {
                return Err(JobError::at(format!("tables.{}", table.name), "duplicate table name").into());
            }
        }
        let removed = removed_columns::find_names(job);
        let of_files = job.tables.iter().filter(|table| table.sql.is_none());
        let of_files: Vec<_> = of_files.map(|table| sheaf_job::Table { removed: removed.clone(), ..table.clone() }).collect();
        let of_files: Vec<_> = of_files.iter().collect();
        let question = Question { sql: &query.text, views: &query.views, params: &job.params, now_ns, whole: checked(job) };
        let mut open = open_table::open_for(stores, &of_files, &question).await?;
        libsvm::add_absent_features(job, &mut open);
        Ok(Self { query, open })
    }

    /// Resets the query to the job's own, and adapts it to the open tables if the job scores rows.
    async fn adapt(&mut self, job: &Job, session: &SessionContext, now_ns: i64) -> Result<Adaptation, JobError> {
        let shapes: Vec<_> = self.open.iter().map(|(name, table)| shape(name, table)).collect();
        let formats: Vec<Format> = self.open.iter().map(|(_, table)| table.format).collect();
        self.query = JobQuery::new(job)?;
        Ok(scoring::adapt(session, job, (&shapes, &formats), &mut self.query, now_ns).await)
    }
}

/// Plans the dataset. If `shuffled` is set, the distributed query engine materializes the rows in content-hash order.
async fn plan_once(job: &Job, stores: &Stores, now_ns: i64, shuffled: bool) -> Result<Planned, DataError> {
    let session = create_session(stores, now_ns);
    let mut input = Read::open(job, stores, now_ns).await?;
    let mut adaptation = input.adapt(job, &session, now_ns).await?;
    // Filters that scoring drops may have pruned partitions or Delta files whose rows are wanted after all.
    let may_be_pruned = input.open.iter().any(|(_, table)| table.format == Format::Delta || !table.partitions.is_empty());
    if let Some(unfiltered) = adaptation.unfiltered.take().filter(|_| may_be_pruned) {
        input = Read::open_for(job, unfiltered, stores, now_ns).await?;
        adaptation = input.adapt(job, &session, now_ns).await?;
    }
    let Read { query: JobQuery { path, text, views: texts }, mut open } = input;
    let shapes: Vec<_> = open.iter().map(|(name, table)| shape(name, table)).collect();
    let mut query = sql::plan(&session, &shapes, &texts, &text, &job.params, now_ns, &path).await?.unordered(&path);
    query.warnings.extend(adaptation.warnings);
    if query.tables.is_empty() {
        return Err(JobError::at(path, "the query reads no table of the job").hint("SELECT … FROM one of `tables`").into());
    }
    let reached = |view: ViewText| View { name: view.name, sql: view.sql, again: view.again };
    let views: Vec<View> = sql::reached(&texts, &text).into_iter().map(reached).collect();
    let is_for_engine = |read: &String| open.iter().any(|(name, table)| name == read && table.needs_engine());
    let read = match &query.shape {
        // Ranking groups must be contiguous, which requires a shuffle, so they also need the distributed query engine.
        QueryShape::RowWise { table, .. } if job.columns.query.is_none() && !shuffled && !is_for_engine(table) => Some(table),
        _ => None,
    };
    let Some(read) = read else {
        return general::plan(
            job,
            stores,
            open,
            views,
            General { text, path, params: job.params.clone(), now_ns, lone: None },
            &query,
        )
        .await;
    };
    let odd = of_tables(&open, &query);
    let used = open.iter().position(|(name, _)| name == read).expect("the query reads a table of the job");
    let (_, table) = open.swap_remove(used);
    let compiled = compile(&session, &query, &table, &path)?;
    check_key(job, &compiled.schema)?;
    let dataset = document(job, &query, &compiled, (read, table), (text, views), now_ns)?;
    // Only plain Parquet gets here. Other formats go through the distributed query engine.
    let needs = if query.filtered() { Needs::Count } else { Needs::Nothing };
    dataset.check_rows()?;
    let explain = explain(&dataset, &session, &query, &compiled, needs);
    let warnings = [odd, query.warnings.clone(), warnings(job, &query, dataset.key.is_empty(), needs)].concat();
    let rows = dataset.rows();
    Ok(Planned { schema: Arc::clone(&compiled.schema), dataset, rows, needs, explain, warnings, now_ns, general: None })
}

/// Returns the names of the tables that checks may read.
fn checked(job: &Job) -> Vec<String> {
    let names = job.tables.iter().map(|table| table.name.clone());
    names.filter(|name| job.checks.iter().any(|check| checks::may_read(check, name))).collect()
}

/// Returns the warnings of the tables that a query reads.
fn of_tables(open: &[(String, OpenTable)], query: &Query) -> Vec<String> {
    open.iter().filter(|(name, _)| query.tables.contains(name)).flat_map(|(_, table)| table.warnings.clone()).collect()
}

fn shape(name: &str, table: &OpenTable) -> TableShape {
    TableShape { name: name.to_owned(), schema: table::planning_schema(&table.columns), provider: None }
}

fn compile(session: &SessionContext, query: &Query, table: &OpenTable, path: &str) -> Result<Rowwise, DataError> {
    // Columns of unsupported types are planned as null-typed. If the query selects one directly, report that first.
    let opaque = |name: &str| table.columns.iter().position(|c| c.name == name && types::parse(&c.kind).is_none());
    let fields = query.plan.schema().fields();
    let given: Vec<_> = fields.iter().filter(|f| f.data_type().is_null()).filter_map(|f| opaque(f.name())).collect();
    table::check_readable(&table.columns, &given, path)?;
    let compiled = Rowwise::compile(session, &query.plan, None, path)?;
    table::check_readable(&table.columns, &compiled.source, path)?;
    if compiled.schema.fields().is_empty() {
        return Err(JobError::at(path, "the query returns no columns").into());
    }
    Ok(compiled)
}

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

fn document(
    job: &Job,
    query: &Query,
    compiled: &Rowwise,
    (read, table): (&str, OpenTable),
    (text, views): (String, Vec<View>),
    now_ns: i64,
) -> Result<Dataset, DataError> {
    let params = job.params.iter().filter(|(name, _)| query.params.contains(*name));
    Ok(Dataset {
        format: FORMAT,
        table: read.to_owned(),
        counted: !query.filtered(),
        source: table.source,
        files: table.files,
        table_columns: table.columns,
        // Scoring may have rewritten the query, even that of a job without `prepare`.
        sql: (job.prepare.is_some() || job.scoring.is_some()).then_some(text),
        views,
        params: params.map(|(name, value)| (name.clone(), value.clone())).collect(),
        now_ns: query.uses_now.then_some(now_ns),
        columns: specs(&compiled.schema),
        key: job.columns.key.clone(),
        query: None,
        shard_rows: shard_rows(job, &compiled.schema)?,
        units: table.units,
        origin: None,
    })
}

fn specs(schema: &SchemaRef) -> Vec<ColumnSpec> {
    schema.fields().iter().map(|f| ColumnSpec { name: f.name().clone(), kind: types::name(f.data_type()) }).collect()
}

fn shard_rows(job: &Job, schema: &SchemaRef) -> Result<u32, JobError> {
    match job.shard_rows {
        Some(0) => Err(JobError::at("shard_rows", "a shard must have at least one row")),
        Some(rows) => Ok(rows),
        None => Ok(dataset::shard_rows(schema)),
    }
}

fn explain(dataset: &Dataset, session: &SessionContext, query: &Query, compiled: &Rowwise, needs: Needs) -> String {
    let bytes: u64 = dataset.files.iter().map(|f| f.size).sum();
    let (files, units) = (dataset.files.len(), dataset.units.len());
    let how = match needs {
        Needs::Nothing => "pass-through: shards are read directly from the files",
        Needs::Count => "pass-through with a filter: a counting pass comes first",
        Needs::Materialise | Needs::Query => "materialized: the rows are written once in canonical order",
    };
    let reads: Vec<_> = compiled.source.iter().map(|i| dataset.table_columns[*i].name.as_str()).collect();
    // The plan has been optimized successfully before. If that fails now, show the unoptimized plan.
    let plan = session.state().optimize(&query.plan).unwrap_or_else(|_| query.plan.clone());
    format!(
        "table {}: {files} files, {units} load units, {} rows, {bytes} bytes\n{how}\nreads {} of {} columns: {}\nshards of {} rows\n{}",
        dataset.table,
        dataset.rows(),
        reads.len(),
        dataset.table_columns.len(),
        reads.join(", "),
        dataset.shard_rows,
        plan.display_indent(),
    )
}

fn warnings(job: &Job, query: &Query, keyless: bool, needs: Needs) -> Vec<String> {
    let mut found = Vec::new();
    let is_read = |name: &String| query.tables.contains(name) || job.checks.iter().any(|check| checks::may_read(check, name));
    for table in job.tables.iter().filter(|t| t.sql.is_none() && !is_read(&t.name)) {
        found.push(format!("tables.{}: the query does not read this table", table.name));
    }
    let by_row = job.split.is_some() && job.columns.query.is_none();
    if matches!(needs, Needs::Materialise | Needs::Query) && keyless && by_row {
        found.push(MATERIALISED_SPLIT_WARNING.to_owned());
    }
    found
}

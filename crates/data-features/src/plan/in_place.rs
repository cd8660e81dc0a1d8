//! Plans of queries that are read in place, in the order of the files. [`super::preparation`] decides when they are used.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use arrow::datatypes::Schema;
use datafusion::prelude::SessionContext;
use sheaf_data_formats::table::{self, OpenTable};
use sheaf_data_formats::types;
use sheaf_data_shards::Dataset;
use sheaf_data_shards::content_ids::ContentIds;
use sheaf_data_shards::descriptor::{DatasetSource, FORMAT, LookupTable, ScanExtras, StoredView};
use sheaf_data_shards::plan::{DatasetPlan, DistributedQuery, RequiredPass};
use sheaf_data_storage::error::DataError;
use sheaf_errors::JobError;
use sheaf_job_spec::Job;
use sheaf_job_spec::features::StepAction;
use sheaf_job_spec::features::statistics::FeatureStatistic;
use sheaf_sql_planner::frontend::PlannedQuery;
use sheaf_sql_planner::frontend::scoring::JobQuery;
use sheaf_sql_planner::rowwise::RowwiseQuery;
use sheaf_table_spec::LabelUse;

use super::shard_size::{InputSize, shard_rows};
use super::{check_key, column_specs, warnings};
use crate::roles;
use crate::split::SplitRule;

/// Words that occur in most queries that need the query engine.
const ENGINE_KEYWORDS: [&str; 8] = ["GROUP", "OVER", "UNION", "DISTINCT", "LIMIT", "UNNEST", "ASOF", "PIVOT"];

/// Guesses, before the tables are opened, whether a query will be read in place. The guess only decides whether it pays to
/// keep the input that schema inference reads.
pub(super) fn is_likely(job: &Job, query: &JobQuery) -> bool {
    let statements = query.views.iter().map(|view| view.sql.text()).chain([query.sql.text()]);
    let mut words = statements.flat_map(|sql| sql.split(|c: char| !c.is_alphanumeric() && c != '_'));
    job.columns.query.is_none() && !words.any(|word| ENGINE_KEYWORDS.iter().any(|keyword| word.eq_ignore_ascii_case(keyword)))
}

/// Plans a row-wise query over a flat Parquet table. Without a key, its rows are identified by their positions.
pub(super) fn plan_flat_parquet(
    job: &Job,
    session: &SessionContext,
    query: &PlannedQuery,
    (name, table): &(String, OpenTable),
    statement: &DistributedQuery,
    views: &[StoredView],
) -> Result<DatasetPlan, DataError> {
    let compiled = compile(session, query, table, &statement.path)?;
    check_key(job, &compiled.schema)?;
    let params = job.params.iter().filter(|(name, _)| query.params.contains(*name));
    let dataset = Dataset {
        format: FORMAT,
        table: name.clone(),
        is_counted: !query.is_filtered(),
        source: table.source.clone(),
        files: table.files.clone(),
        table_columns: table.columns.clone(),
        // Scoring may have rewritten the query, even that of a job without `prepare`.
        sql: (job.prepare.is_some() || job.scoring.is_some()).then(|| statement.text.clone()),
        views: views.to_vec(),
        functions: BTreeMap::new(),
        params: params.map(|(name, value)| (name.clone(), value.clone())).collect(),
        now_ns: query.uses_now.then_some(statement.now_ns),
        columns: column_specs(&compiled.schema),
        key: job.columns.key.clone(),
        query_id_column: None,
        shard_rows: shard_rows(job, &compiled.schema, InputSize::measure([table]))?,
        units: table.units.clone(),
        origin: None,
        extras: Default::default(),
    };
    dataset.check_rows()?;
    let warnings = [table.warnings.clone(), query.warnings.clone(), warnings(job, query, /* is_materialized */ false)].concat();
    Ok(build_plan(dataset, session, query, &compiled, warnings, statement.now_ns))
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

/// Returns the tables of the query's lookups, each with all columns that they read.
fn list_lookup_tables(compiled: &mut RowwiseQuery, materialized: &Dataset) -> Vec<LookupTable> {
    let DatasetSource::Query(tables) = &materialized.source else { return Vec::new() };
    let mut lookup_tables = Vec::new();
    for table in tables {
        let joins = compiled.lookups_mut().filter(|join| join.table == table.name);
        let columns: BTreeSet<usize> = joins.flat_map(|join| join.source_columns().to_vec()).collect();
        lookup_tables
            .extend((!columns.is_empty()).then(|| LookupTable { table: table.clone(), columns: Vec::from_iter(columns) }));
    }
    lookup_tables
}

/// Returns the plan that reads the rows of `materialized` from the files of a table, with the same row IDs and data
/// fingerprint.
pub(super) fn plan(
    job: &Job,
    session: &SessionContext,
    query: &PlannedQuery,
    (name, table): (String, OpenTable),
    mut compiled: RowwiseQuery,
    materialized: &DatasetPlan,
) -> DatasetPlan {
    let has_content_ids = job.columns.key.is_empty() && may_read_row_ids(job, &materialized.schema);
    let lookup_tables = list_lookup_tables(&mut compiled, &materialized.dataset);
    let has_deletes = table.files.iter().any(|file| file.parquet_rewrite().is_some_and(|rewrite| rewrite.has_deletes()));
    let dataset = Dataset {
        table: name,
        source: table.source,
        files: table.files,
        table_columns: table.columns,
        // The counting pass also checks that the keys of lookups are unique.
        is_counted: !query.is_filtered() && lookup_tables.is_empty() && !has_deletes,
        units: table.units,
        origin: Some(materialized.dataset.fingerprint()),
        extras: ScanExtras {
            partition_columns: table.partitions.columns.len(),
            content_ids: has_content_ids.then(ContentIds::default),
            lookup_tables,
            repeated_keys: 0,
        },
        ..materialized.dataset.clone()
    };
    build_plan(dataset, session, query, &compiled, materialized.warnings.clone(), materialized.now_ns)
}

fn build_plan(
    dataset: Dataset,
    session: &SessionContext,
    query: &PlannedQuery,
    compiled: &RowwiseQuery,
    warnings: Vec<String>,
    now_ns: i64,
) -> DatasetPlan {
    DatasetPlan {
        schema: Arc::clone(&compiled.schema),
        rows: dataset.rows(),
        explain: explain(&dataset, session, query, compiled),
        required_pass: if dataset.is_counted { RequiredPass::NotNeeded } else { RequiredPass::Count },
        dataset,
        warnings,
        now_ns,
        distributed_query: None,
        fallback: None,
        rationale: Default::default(),
        has_join: false,
        local_times: Default::default(),
    }
}

/// Returns a human-readable description of a row-wise plan.
fn explain(dataset: &Dataset, session: &SessionContext, query: &PlannedQuery, compiled: &RowwiseQuery) -> String {
    let bytes: u64 = dataset.files.iter().map(|f| f.size).sum();
    let (files, units) = (dataset.files.len(), dataset.units.len());
    let strategy = if dataset.is_counted {
        "pass-through: shards are read directly from the files"
    } else if dataset.extras.lookup_tables.is_empty() {
        "pass-through with a filter: a counting pass comes first"
    } else {
        "pass-through with lookups: a counting pass comes first, and checks that the small tables' keys are unique"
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

/// Returns whether any result of the job may depend on row IDs, which take a pass over the rows to compute.
fn may_read_row_ids(job: &Job, prepared: &Schema) -> bool {
    let is_cross_fitted = |action: &StepAction| matches!(action, StepAction::Fit(fit) if matches!(fit.statistic, FeatureStatistic::CategoryTargets { .. }));
    let samples_rows = job.evaluate.explain.is_some()
        || job.evaluate.needs_detailed_analysis()
        || job.scoring.as_ref().is_some_and(|input| input.labels == LabelUse::Required);
    // The steps of a search or of an earlier model are not known yet.
    let has_unknown_steps = job.tune.is_some()
        || job.model.is_some()
        || job.warm_start().is_some()
        || job.train.as_ref().is_some_and(|train| train.is_auto());
    SplitRule::for_job(job).reads_row_ids()
        || samples_rows
        || has_unknown_steps
        || (job.all_steps().next().is_some()
            && !roles::plan(job, prepared).is_ok_and(|plan| !plan.steps.iter().any(|step| is_cross_fitted(&step.action))))
}

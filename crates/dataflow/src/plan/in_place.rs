//! Planning of queries that are read in place instead of being materialized: row-wise queries over CSV files or
//! partitioned Parquet, and joins of a large table with small ones.
//!
//! Such a query is first planned for the query engine. The plan that is derived here has the same rows, row IDs and data
//! fingerprint, but keeps the rows in the order of the files.

use std::collections::BTreeSet;
use std::sync::Arc;

use arrow::datatypes::Schema;
use datafusion::prelude::SessionContext;
use sheaf_dataset::Dataset;
use sheaf_dataset::content_ids::ContentIds;
use sheaf_dataset::descriptor::{DEFAULT_SHARD_ROWS, DatasetSource, LookupTable, ScanExtras};
use sheaf_dataset::plan::{DatasetPlan, RequiredPass};
use sheaf_formats::table::{OpenTable, planning_schema, row_position};
use sheaf_formats::types::WIDE_COLUMNS;
use sheaf_job::Job;
use sheaf_job::features::StepAction;
use sheaf_job::features::statistics::FeatureStatistic;
use sheaf_sql::physical::estimate_row_width;
use sheaf_sql::rowwise::{RowwiseQuery, has_only_joins};
use sheaf_sql::sql::scoring::JobQuery;
use sheaf_sql::sql::{PlannedQuery, QueryShape};
use sheaf_table_spec::LabelUse;

use super::explain;
use crate::roles;
use crate::split::SplitRule;

/// The maximum size of all small tables of a query together, in bytes, both as files and decoded. Every worker reads them.
const MAX_LOOKUP_BYTES: u64 = 32 << 20;
/// The maximum number of their files, which every stage specification lists.
const MAX_LOOKUP_FILES: usize = 64;
/// The minimum ratio of the large table's rows to those of the small tables, which are indexed in every phase.
const MIN_LOOKUP_RATIO: u64 = 4;

/// Words that occur in most queries that need the query engine.
const ENGINE_KEYWORDS: [&str; 8] = ["GROUP", "OVER", "UNION", "DISTINCT", "LIMIT", "UNNEST", "ASOF", "PIVOT"];

/// Guesses, before the tables are opened, whether a query will be read in place. The guess only decides whether it pays to
/// keep the input that schema inference reads.
pub(super) fn is_likely(job: &Job, query: &JobQuery) -> bool {
    let statements = query.views.iter().map(|view| view.sql.text()).chain([query.sql.text()]);
    let mut words = statements.flat_map(|sql| sql.split(|c: char| !c.is_alphanumeric() && c != '_'));
    job.columns.query.is_none() && !words.any(|word| ENGINE_KEYWORDS.iter().any(|keyword| word.eq_ignore_ascii_case(keyword)))
}

/// Returns the table in whose files the query's rows can be read, with its name.
pub(super) fn find_source_table(query: &PlannedQuery, tables: &[(String, OpenTable)]) -> Option<(String, OpenTable)> {
    let mut tables: Vec<&(String, OpenTable)> = tables.iter().filter(|(name, _)| query.tables.contains(name)).collect();
    tables.sort_by_key(|(_, table)| table.rows());
    let (source @ (_, largest), others) = tables.split_last()?;
    let is_supported = match query.shape {
        QueryShape::RowWise { .. } => true,
        QueryShape::General => has_only_joins(&query.plan) && suits_lookups(largest, others),
    };
    (is_supported && largest.is_readable_in_place() && largest.rows() > 0).then(|| (*source).clone())
}

/// Returns whether the rows of `large` should be looked up in the other tables. A table of one shard is quick to shuffle.
fn suits_lookups(large: &OpenTable, others: &[&(String, OpenTable)]) -> bool {
    let small_tables = || others.iter().map(|(_, table)| table);
    let bytes = |table: &OpenTable| {
        let decoded_bytes = table.rows().saturating_mul(estimate_row_width(&planning_schema(&table.columns)) as u64);
        decoded_bytes.max(table.files.iter().fold(0, |bytes, file| u64::saturating_add(bytes, file.size)))
    };
    // Wide tables are planned with bundles of columns, which a lookup cannot carry.
    !others.is_empty()
        && small_tables().chain([large]).all(|table| table.columns.len() < WIDE_COLUMNS)
        && small_tables().map(|table| table.files.len()).sum::<usize>() <= MAX_LOOKUP_FILES
        && small_tables().map(bytes).fold(0, u64::saturating_add) <= MAX_LOOKUP_BYTES
        && large.rows() > u64::from(DEFAULT_SHARD_ROWS).max(small_tables().map(OpenTable::rows).sum::<u64>() * MIN_LOOKUP_RATIO)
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

/// Returns the plan that reads the rows of `materialized` from the files of a table, or `materialized` itself if the shard
/// reader cannot compute them.
pub(super) fn plan(
    job: &Job,
    session: &SessionContext,
    query: &PlannedQuery,
    (name, table): (String, OpenTable),
    materialized: DatasetPlan,
) -> DatasetPlan {
    // The query is valid, so an error only means that it needs the engine, as a full outer join does.
    let compiled = match query.shape {
        QueryShape::RowWise { .. } => RowwiseQuery::compile(session, &query.plan, None, "prepare"),
        QueryShape::General => RowwiseQuery::compile_with_lookups(session, &query.plan, &name, None, "prepare"),
    };
    let Some(mut compiled) = compiled.ok().filter(|compiled| compiled.schema == materialized.schema) else { return materialized };
    // The load units of a CSV file are not the splits in which its rows are numbered.
    let reads_positions =
        row_position::find_column(&table.columns).is_some_and(|column| compiled.source_columns.contains(&column));
    if reads_positions && table.source != DatasetSource::Parquet {
        return materialized;
    }
    let has_content_ids = job.columns.key.is_empty() && may_read_row_ids(job, &materialized.schema);
    let lookup_tables = list_lookup_tables(&mut compiled, &materialized.dataset);
    // Workers plan the query with these tables only, so the optimizer must not have removed a join.
    if lookup_tables.len() + 1 != query.tables.len() {
        return materialized;
    }
    // The counting pass also checks that the keys of lookups are unique.
    let required_pass =
        if query.is_filtered() || !lookup_tables.is_empty() { RequiredPass::Count } else { RequiredPass::NotNeeded };
    let dataset = Dataset {
        table: name,
        source: table.source,
        files: table.files,
        table_columns: table.columns,
        is_counted: required_pass == RequiredPass::NotNeeded,
        units: table.units,
        origin: Some(materialized.dataset.fingerprint()),
        extras: ScanExtras {
            partition_columns: table.partitions.columns.len(),
            content_ids: has_content_ids.then(ContentIds::default),
            lookup_tables,
        },
        ..materialized.dataset.clone()
    };
    DatasetPlan {
        schema: compiled.schema.clone(),
        rows: dataset.rows(),
        explain: explain(&dataset, session, query, &compiled, required_pass),
        dataset,
        required_pass,
        warnings: materialized.warnings.clone(),
        now_ns: materialized.now_ns,
        distributed_query: None,
        fallback: Some(Arc::new(materialized)),
    }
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

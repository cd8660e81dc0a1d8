//! Row preparation: the choice between reading a job's rows in place and materializing them.
//!
//! `choose_method` takes the first method whose condition holds:
//!
//! | Method | Condition | Row order | Row ID without a key |
//! |---|---|---|---|
//! | `flat_parquet` | A row-wise query over unpartitioned Parquet with one schema | Files | File and position |
//! | `in_place` | A row-wise query over CSV, partitioned Parquet or a snapshot, or lookups in small tables | Files | Content |
//! | `materialized` | Any other query | Hash | Content |
//!
//! Compaction moves the rows of a Delta or Iceberg snapshot, so it counts as flat Parquet only if the job has a key.
//!
//! A job with ranking groups, output in another order than that of the files, Python or models in its query, or
//! mini-batches from several shards is always materialized. So is one that reads a database or runs a script.
//!
//! Three conditions depend on the rows, so [`apply_counts`] checks them after the counting pass: the
//! query must keep enough rows, the keys of its lookups must be unique, and their strings and lists must be small.
//!
//! **The method affects a model's bits. Changing a condition or a constant in this file needs a new numeric version.** So
//! does changing what they measure: the size estimates, the load units of CSV, or the joins that the optimizer removes.
//! `tests/python/test_row_preparation.py` pins a model on both sides of each limit.
//!
//! The writer of materialized rows does not affect a model, so its limits can be tuned freely:
//!
//! | Writer | Condition | Module in `sheaf_data_shards::plan` |
//! |---|---|---|
//! | The shard reader, in one task | A selective filter over a small `flat_parquet` table | `selective_filter` |
//! | The query engine, in one task | A small query without joins, if a task has the memory | `single_task` |
//! | The query engine, on all workers | Any other query | `distributed_query` |

use std::sync::Arc;

use datafusion::prelude::SessionContext;
use serde::{Deserialize, Serialize};
use sheaf_data_formats::database::query::is_database_table;
use sheaf_data_formats::lake::delta::local_times;
use sheaf_data_formats::source::{DatasetSource, LoadUnit, StoredView};
use sheaf_data_formats::table::{OpenTable, planning_schema, row_position, snapshot_table};
use sheaf_data_formats::text::estimate_parsed_bytes;
use sheaf_data_formats::types::WIDE_COLUMNS;
use sheaf_data_shards::plan::{
    CheckedLimit, DatasetPlan, DistributedQuery, LimitBound, LocalTimeColumns, PreparationRationale, RequiredPass,
};
use sheaf_data_shards::{Dataset, spark_units};
use sheaf_data_storage::error::DataError;
use sheaf_job_spec::Job;
use sheaf_sql_core::size_estimate::estimate_row_width;
use sheaf_sql_planner::execution_context::ExecutionContext;
use sheaf_sql_planner::frontend::{PlannedQuery, QueryShape, bundles, result_order};
use sheaf_sql_planner::rowwise::{RowwiseQuery, has_only_joins};
use sheaf_table_spec::TableFormat;

use super::{distributed_query, in_place, plan_rows, removed_columns};

// Changing any of these limits changes models, and needs a new numeric version.

/// The minimum number of rows of the large table of a lookup. A table of one shard is quick to shuffle.
const MIN_LARGE_TABLE_ROWS: u64 = 65_537;
/// The large table must have more than this many times the rows of the small tables, which are indexed in every phase.
const LOOKUP_ROW_RATIO: u64 = 4;
/// The maximum size of all small tables together, in bytes, both as files and decoded. Every worker reads them.
const MAX_LOOKUP_BYTES: u64 = 32 << 20;
/// The maximum number of their files, which every stage specification lists.
const MAX_LOOKUP_FILES: u64 = 64;
/// The maximum number of columns of each table of a lookup.
const MAX_JOINED_COLUMNS: u64 = 255;
/// The maximum size of a parsed load unit of CSV, in bytes. Only very long records make a larger one.
const MAX_CSV_UNIT_BYTES: u64 = 128 << 20;
/// The maximum number of shards that a mini-batch learner reads in the order of the files. With more, a batch would contain
/// rows that were written together, such as one day or one class.
const MAX_MINI_BATCH_SHARDS: u64 = 1;
/// The maximum number of rows that are read in place for each row that the query keeps.
const MAX_READ_AMPLIFICATION: u64 = 8;

// Wide tables are planned with bundles of columns, which a lookup cannot carry.
const _: () = assert!(MAX_JOINED_COLUMNS < WIDE_COLUMNS as u64);

/// The result of checking conditions for reading in place. The error is the reason to materialize the rows.
type InPlaceResult<T> = Result<T, &'static str>;

/// A job's validated query, and the tables that it may read.
pub(super) struct PreparationInput<'a> {
    pub job: &'a Job,
    pub session: &'a SessionContext,
    pub query: &'a PlannedQuery,
    pub statement: DistributedQuery,
    pub views: Vec<StoredView>,
    pub tables: Vec<(String, OpenTable)>,
    /// Whether the query could be planned only with the legacy rules for text tables. Its rows are then not shuffled for
    /// mini-batches.
    pub is_legacy_retry: bool,
}

/// Chooses the method that prepares a job's rows, and returns its plan.
pub(super) async fn choose(input: PreparationInput<'_>, execution: &ExecutionContext) -> Result<DatasetPlan, DataError> {
    if let Some((job, warning)) = removed_columns::blank_unreadable(input.job, input.query, &input.tables) {
        let mut plan = plan_rows(&job, None, execution, input.statement.now_ns).await?;
        // Only the first plan has the warnings about a forecast.
        plan.warnings.retain(|warning| !input.query.warnings.contains(warning));
        plan.warnings.extend(input.query.warnings.iter().cloned().chain([warning]));
        return Ok(plan);
    }

    let columns = bundles::flat_schema(input.query.plan.schema().as_arrow());
    let local_times = LocalTimeColumns {
        types: local_times::list_columns(&columns).collect(),
        are_certain: input.tables.iter().all(|(name, table)| table.format.has_versions() || !input.query.tables.contains(name)),
    };
    Ok(DatasetPlan { local_times, ..choose_method(input, execution).await? })
}

async fn choose_method(input: PreparationInput<'_>, execution: &ExecutionContext) -> Result<DatasetPlan, DataError> {
    let PreparationInput { job, session, query, statement, views, mut tables, is_legacy_retry } = input;
    let needs_shuffle = trains_on_mini_batches(job) && !is_legacy_retry;
    let mut limits = LimitChecks::default();
    let unsorted = remove_redundant_sort(query, &tables, &statement.path);
    let keeps_order = !job.write.ordered || unsorted.is_some();
    let reads_database =
        job.tables.iter().any(|table| query.tables.contains(&table.name) && is_database_table(&execution.stores, table));
    let mut eligibility = require(keeps_order, "the job writes its rows in the order of the query")
        .and(check_job(job, &statement))
        .and(require(!reads_database, "a database returns its rows in any order"));

    if eligibility.is_ok()
        && let QueryShape::RowWise { table: source_name, .. } = &query.shape
        && let Some(source) = tables.iter().find(|(name, table)| name == source_name && table.is_flat_parquet())
        && !(job.columns.key.is_empty() && is_in_place_snapshot(job, &source.0, &source.1))
    {
        match in_place::plan_flat_parquet(job, session, query, source, &statement, &views) {
            // Only the query engine plans a result that is known to be empty. It reports any other error again.
            Err(DataError::Job(_)) if job.may_write_nothing() => eligibility = Err("the query returns no rows"),
            plan => {
                let plan = plan?;
                eligibility = check_shuffle(needs_shuffle, &plan, &mut limits);
                if eligibility.is_ok() {
                    return Ok(limits.attach_to(plan, "the query only filters and projects one unpartitioned Parquet table"));
                }
            }
        }
    }

    // Ordered rows never use `flat_parquet`, which has no fallback that keeps their order.
    let query = unsorted.as_ref().unwrap_or(query);

    // The limits below and the shard size of Python learners need exact numbers of rows.
    let has_simple_shape = matches!(query.shape, QueryShape::RowWise { .. }) || has_only_joins(&query.plan);
    let has_python_learner = job.learners().iter().any(|train| train.uses_python());
    if (eligibility.is_ok() && has_simple_shape) || has_python_learner {
        for (name, table) in &mut tables {
            if query.tables.contains(&*name) {
                Box::pin(spark_units::count_records(execution.inference(), table)).await?;
            }
        }
    }

    // Both other methods take their schema and their data fingerprint from the query engine's plan.
    let source = eligibility.and_then(|()| find_source_table(job, query, &tables, &mut limits));
    let is_snapshot = source.as_ref().is_ok_and(|(_, table)| table.format.has_versions());
    let source = match source {
        Ok((name, table)) => Ok((name, snapshot_table::move_partitions_to_files(table)?)),
        Err(reason) => Err(reason),
    };
    let materialized = distributed_query::plan(job, execution, tables, views, statement, query).await?;
    let in_place_plan = source.and_then(|source| {
        let compiled = compile_for_shard_reader(session, query, &source, &materialized)?;
        let plan = in_place::plan(job, session, query, source, compiled, &materialized);
        // Workers plan the query with the lookup tables only.
        require(plan.dataset.extras.lookup_tables.len() + 1 == query.tables.len(), "the optimizer removes a join")?;
        check_shuffle(needs_shuffle, &plan, &mut limits)?;
        Ok(plan)
    });

    Ok(match in_place_plan {
        Ok(plan) => {
            let reason = match query.shape {
                QueryShape::RowWise { .. } if is_snapshot => "the query only filters and projects one Delta or Iceberg table",
                QueryShape::RowWise { .. } => "the query only filters and projects one CSV or partitioned Parquet table",
                QueryShape::General => "the query looks up the rows of a large table in small tables",
            };
            limits.attach_to(DatasetPlan { fallback: Some(Arc::new(materialized)), ..plan }, reason)
        }
        Err(reason) => limits.attach_to(materialized, reason),
    })
}

/// Returns a row-wise query without its ORDER BY, if that is by row position, and so the order of the files.
fn remove_redundant_sort(query: &PlannedQuery, tables: &[(String, OpenTable)], path: &str) -> Option<PlannedQuery> {
    let sort_column = result_order::find_leading_sort_column(&query.plan)?;
    let unsorted = PlannedQuery { warnings: query.warnings.clone(), ..query.clone().without_ordering(path) };
    let QueryShape::RowWise { table: source_name, .. } = &unsorted.shape else { return None };
    let (_, table) = tables.iter().find(|(name, _)| name == source_name)?;
    (table.columns[row_position::find_column(&table.columns)?].name == sort_column).then_some(unsorted)
}

fn require(condition: bool, reason: &'static str) -> InPlaceResult<()> {
    if condition { Ok(()) } else { Err(reason) }
}

/// The limits that have been checked so far.
#[derive(Default)]
struct LimitChecks(Vec<CheckedLimit>);

impl LimitChecks {
    /// Records a measured value, and fails with `reason` if it is outside its bound.
    fn check(&mut self, name: &str, value: u64, bound: LimitBound, reason: &'static str) -> InPlaceResult<()> {
        self.0.push(CheckedLimit { name: name.to_owned(), value, bound });
        match bound {
            LimitBound::AtLeast(limit) => require(value >= limit, reason),
            LimitBound::AtMost(limit) => require(value <= limit, reason),
        }
    }

    fn attach_to(self, plan: DatasetPlan, reason: &str) -> DatasetPlan {
        DatasetPlan { rationale: PreparationRationale { reason: reason.to_owned(), limits: self.0 }, ..plan }
    }
}

/// Checks the conditions that do not depend on the tables.
fn check_job(job: &Job, statement: &DistributedQuery) -> InPlaceResult<()> {
    require(job.columns.query.is_none(), "the rows of each ranking group must be adjacent")?;
    require(job.script.is_none(), "the rows of a script are shuffled")?;
    require(statement.functions.is_empty(), "the query calls Python, which must run only once")?;
    require(statement.sql_models.is_empty(), "the query calls a model, which must run only once")
}

fn trains_on_mini_batches(job: &Job) -> bool {
    let mut learners = job.learners().iter().filter_map(|train| sheaf_learn::registry::learner(&train.algorithm).ok());
    learners.any(|learner| learner.needs_shuffled_rows)
}

fn check_shuffle(needs_shuffle: bool, plan: &DatasetPlan, limits: &mut LimitChecks) -> InPlaceResult<()> {
    if !needs_shuffle {
        return Ok(());
    }
    let bound = LimitBound::AtMost(MAX_MINI_BATCH_SHARDS);
    limits.check("mini_batch_shards", u64::from(plan.shard_count()), bound, "mini-batches need shuffled rows")
}

/// Returns the table in whose files the query's rows can be read, with its name.
fn find_source_table(
    job: &Job,
    query: &PlannedQuery,
    tables: &[(String, OpenTable)],
    limits: &mut LimitChecks,
) -> InPlaceResult<(String, OpenTable)> {
    let mut tables: Vec<&(String, OpenTable)> = tables.iter().filter(|(name, _)| query.tables.contains(name)).collect();
    tables.sort_by_key(|(_, table)| table.rows());
    let trains = !job.learners().is_empty();
    let reads_spark_json = tables.iter().any(|(_, table)| matches!(table.source, DatasetSource::Spark(TableFormat::Json, _)));
    require(!(trains && reads_spark_json), "only the query engine reads JSON for training")?;
    let (name, largest) = tables.pop().ok_or("the query reads no files")?;
    if matches!(query.shape, QueryShape::General) {
        require(
            has_only_joins(&query.plan),
            "the rows need more than filters, projections and lookups, such as windows or aggregates",
        )?;
        require(!tables.is_empty(), "a join is a lookup only if it reads a second table of files")?;
        let small_tables: Vec<&OpenTable> = tables.iter().map(|(_, table)| table).collect();
        check_lookup_sizes(largest, &small_tables, limits)?;
    }

    require(largest.rows() > 0, "the table has no rows")?;
    require(!largest.columns.iter().any(|column| column.prefers_directory), "only some files store a partition column")?;
    match largest.source {
        DatasetSource::Parquet => {
            let is_readable = !largest.has_mixed_schemas || is_in_place_snapshot(job, name, largest);
            require(is_readable, "the table's files differ in their schemas, or depend on a Delta log")?;
        }
        DatasetSource::Spark(TableFormat::Text, _) if trains => return Err("only the query engine reads text for training"),
        DatasetSource::Csv(_) | DatasetSource::Spark(..) => check_csv_units(&largest.units, largest.columns.len(), limits)?,
        _ => return Err("only the query engine reads the table's format"),
    }
    Ok((name.clone(), largest.clone()))
}

/// Returns whether a table is a snapshot, and has the read rules under which those are read in place.
fn is_in_place_snapshot(job: &Job, name: &str, table: &OpenTable) -> bool {
    table.format.has_versions()
        && job.tables.iter().any(|spec| spec.name == name && spec.sql.is_none() && spec.rules.reads_snapshots_in_place())
}

fn check_csv_units(units: &[LoadUnit], columns: usize, limits: &mut LimitChecks) -> InPlaceResult<()> {
    let bytes = units.iter().map(|unit| estimate_parsed_bytes(unit, columns)).max().unwrap_or(0);
    limits.check("csv_unit_bytes", bytes, LimitBound::AtMost(MAX_CSV_UNIT_BYTES), "the CSV records are too long")
}

/// Checks that looking up the rows of `large` in the small tables is cheaper than a shuffle.
fn check_lookup_sizes(large: &OpenTable, small_tables: &[&OpenTable], limits: &mut LimitChecks) -> InPlaceResult<()> {
    use LimitBound::{AtLeast, AtMost};
    limits.check(
        "large_table_rows",
        large.rows(),
        AtLeast(MIN_LARGE_TABLE_ROWS),
        "the largest table has too few rows for lookups",
    )?;

    let rows = small_tables.iter().map(|table| table.rows()).fold(0, u64::saturating_add);
    let max_rows = (large.rows() - 1) / LOOKUP_ROW_RATIO;
    limits.check("lookup_rows", rows, AtMost(max_rows), "the smaller tables have too many rows for lookups")?;

    let files: usize = small_tables.iter().map(|table| table.files.len()).sum();
    limits.check("lookup_files", files as u64, AtMost(MAX_LOOKUP_FILES), "the smaller tables have too many files for lookups")?;

    let bytes = small_tables.iter().copied().map(estimate_table_bytes).fold(0, u64::saturating_add);
    limits.check("lookup_bytes", bytes, AtMost(MAX_LOOKUP_BYTES), "the smaller tables are too large for lookups")?;

    let columns = small_tables.iter().map(|table| table.columns.len()).fold(large.columns.len(), usize::max);
    limits.check("joined_columns", columns as u64, AtMost(MAX_JOINED_COLUMNS), "a table has too many columns for lookups")
}

/// Returns the size of a table's files or of its decoded rows, whichever is larger.
fn estimate_table_bytes(table: &OpenTable) -> u64 {
    let mut columns = table.columns.clone();
    if table.source.spark_reader().is_some() {
        // The fields of Spark's CSV count as strings, whatever their types.
        let field_count = table.columns.len() - table.partitions.columns.len();
        columns[..field_count].iter_mut().for_each(|column| "utf8".clone_into(&mut column.kind));
    }
    let decoded_bytes = table.rows().saturating_mul(estimate_row_width(&planning_schema(&columns)) as u64);
    decoded_bytes.max(table.files.iter().map(|file| file.size).fold(0, u64::saturating_add))
}

/// Compiles a query for the shard reader, provided that it then has the same result as `materialized`.
fn compile_for_shard_reader(
    session: &SessionContext,
    query: &PlannedQuery,
    (name, table): &(String, OpenTable),
    materialized: &DatasetPlan,
) -> InPlaceResult<RowwiseQuery> {
    let compiled = match query.shape {
        QueryShape::RowWise { .. } => RowwiseQuery::compile(session, &query.plan, None, "prepare"),
        QueryShape::General => RowwiseQuery::compile_with_lookups(session, &query.plan, name, None, "prepare"),
    };
    // The query is valid, so an error only means that it needs the engine, as a full outer join does.
    let compiled = compiled.map_err(|_| "a join or an expression needs the query engine")?;
    require(compiled.schema == materialized.schema, "a column's type needs the query engine")?;

    // The load units of a CSV file are not the splits in which its rows are numbered.
    let reads_positions =
        row_position::find_column(&table.columns).is_some_and(|column| compiled.source_columns.contains(&column));
    require(!reads_positions || table.source == DatasetSource::Parquet, "the query reads the positions of CSV records")?;
    Ok(compiled)
}

/// The next step for a dataset whose rows have been counted.
#[derive(Debug, Clone)]
pub enum CountOutcome {
    /// Shards can be read directly from the source files.
    Ready(Dataset),
    /// The rows that the filter keeps of this flat Parquet table must be materialized.
    Materialize(Dataset),
    /// The query engine must run this plan instead.
    Query(Arc<DatasetPlan>),
}

/// Completes the choice, given the number of rows that the query keeps of each load unit. A count is `None` if the key of
/// a lookup is not unique, or its values are too large. Also returns a line for the job's log.
pub fn apply_counts(plan: &DatasetPlan, counts: Vec<Option<u64>>) -> (CountOutcome, String) {
    if let Some(fallback) = &plan.fallback
        && counts.contains(&None)
    {
        let log_line = "the rows are materialized: a lookup table has a repeated key or too large values";
        return (CountOutcome::Query(Arc::clone(fallback)), log_line.to_owned());
    }

    let dataset = plan.dataset.clone().with_counts(counts.into_iter().map(Option::unwrap_or_default).collect());
    let min_rows = min_kept_rows(&dataset.units, /* is_flat_parquet */ plan.fallback.is_none());
    let reason = format!("the query keeps {} rows, and reading in place needs at least {min_rows}", dataset.rows());
    if dataset.rows() >= min_rows {
        return (CountOutcome::Ready(dataset), format!("the rows are read in place: {reason}"));
    }
    let outcome = match &plan.fallback {
        Some(fallback) => CountOutcome::Query(Arc::clone(fallback)),
        None => CountOutcome::Materialize(dataset),
    };
    (outcome, format!("the rows are materialized: {reason}"))
}

/// Returns the number of rows that a query must keep to be read in place.
fn min_kept_rows(units: &[LoadUnit], is_flat_parquet: bool) -> u64 {
    // Load units without a matching row, such as those of other partitions, are never read again. They still count for
    // flat Parquet, where another rule would change the row IDs, and so the splits, of existing jobs.
    let read_units = units.iter().filter(|unit| is_flat_parquet || unit.rows > 0);
    let read_rows = read_units.map(|unit| unit.source_rows).fold(0, u64::saturating_add);
    read_rows.div_ceil(MAX_READ_AMPLIFICATION).max(1)
}

/// The preparation of a job's rows, as `sheaf plan` shows it.
#[derive(Debug, Serialize, Deserialize)]
pub struct PreparationSummary {
    /// The name of the method.
    pub method: String,
    /// The reason for the method.
    #[serde(flatten)]
    pub rationale: PreparationRationale,
    /// The part of the choice that only a run can make.
    pub at_run_time: Option<String>,
}

/// Describes the method of a plan.
pub fn summarize(plan: &DatasetPlan) -> PreparationSummary {
    let needs_count = plan.required_pass == RequiredPass::Count;
    let (method, at_run_time) = if let Some(query) = &plan.distributed_query {
        let note = "the query is small, so it runs as one task if a task has enough memory".to_owned();
        ("materialized", query.single_task.is_some().then_some(note))
    } else if plan.fallback.is_some() {
        let unusable_lookup = if plan.dataset.extras.lookup_tables.is_empty() {
            ""
        } else {
            "a lookup table has a repeated key or too large values, or "
        };
        let note = format!(
            "the rows are materialized if {unusable_lookup}the query keeps no rows or less than 1/{MAX_READ_AMPLIFICATION} of \
             those in the load units with a match"
        );
        ("in_place", needs_count.then_some(note))
    } else {
        let min_rows = min_kept_rows(&plan.dataset.units, /* is_flat_parquet */ true);
        let note = format!("the rows are materialized if the query keeps fewer than {min_rows} of {}", plan.rows);
        ("flat_parquet", needs_count.then_some(note))
    };
    PreparationSummary { method: method.to_owned(), rationale: plan.rationale.clone(), at_run_time }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn units(kept_rows: [u64; 2]) -> [LoadUnit; 2] {
        kept_rows.map(|rows| LoadUnit { file: 0, group: 0, first_row: 0, source_rows: 80, rows, text: None })
    }

    /// The models on both sides of this limit need large files, so only the full tier pins them.
    #[test]
    fn csv_load_units_are_read_in_place_up_to_128_mib() {
        let max_text_bytes = (128 << 20) - 80 * 4 * 8;
        for (text_bytes, is_in_place) in [(max_text_bytes, true), (max_text_bytes + 1, false)] {
            let mut units = units([80, 80]);
            units[1].text = Some([0, text_bytes]);
            assert_eq!(check_csv_units(&units, /* columns */ 4, &mut LimitChecks::default()).is_ok(), is_in_place);
        }
    }

    #[test]
    fn empty_load_units_count_only_for_flat_parquet() {
        for (kept_rows, min_in_place) in [([10, 1], 20), ([10, 0], 10), ([0, 0], 1)] {
            assert_eq!(min_kept_rows(&units(kept_rows), /* is_flat_parquet */ true), 20);
            assert_eq!(min_kept_rows(&units(kept_rows), /* is_flat_parquet */ false), min_in_place);
        }
    }
}

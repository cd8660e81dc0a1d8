//! Source tables: the files that `sheaf init` is given, their profiles, and queries over them.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;

use arrow::array::{ArrayRef, AsArray as _};
use arrow::datatypes::{DataType, Float64Type};
use serde_json::json;
use sheaf_data_features::statistics::data_profile::{DataProfileOptions, DataProfileReport, DataProfiler, profiling_job};
use sheaf_data_shards::inspect::inspect_table;
use sheaf_data_shards::query::local::{LocalOptions, LocalQueryRunner};
use sheaf_data_shards::query::{QueryProgress, QueryRequest, QueryRunner as _};
use sheaf_data_storage::stores::StoreRegistry;
use sheaf_errors::ExecutionError;
use sheaf_job_spec::column_analysis::{ColumnKind, classify, is_named_like_id, is_string};
use sheaf_learn_statistics::profile::ColumnProfile;
use sheaf_sql_planner::execution_context::ExecutionContext;
use sheaf_table_spec::{CsvOptions, ExcelOptions, TableFormat, TableSpec, quote_identifier, quote_literal};
use tokio::sync::watch;

use super::yaml::yaml_scalar;

/// Names that cannot be table names: those reserved in job files, and SQL keywords.
const RESERVED_NAMES: [&str; 13] = [
    "prepared",
    "predictions",
    "features",
    "history",
    "rows",
    "by",
    "windows",
    "table",
    "select",
    "order",
    "group",
    "from",
    "where",
];
/// A column name of at least this many words may be a sentence from the data.
const SENTENCE_WORDS: usize = 3;
/// The greatest magnitude of a time that features support, which is about 2261, in days since 1970.
const MAX_DAYS: f64 = 106_600.0;

/// Common names of target columns, most reliable first.
const COMMON_TARGET_NAMES: [&str; 22] = [
    "target",
    "label",
    "class",
    "outcome",
    "survived",
    "churn",
    "churned",
    "default",
    "defaulted",
    "is_fraud",
    "fraud",
    "diagnosis",
    "approved",
    "converted",
    "response",
    "income",
    "salary",
    "price",
    "sale_price",
    "saleprice",
    "rating",
    "quality",
];

/// A table with the profile of its columns.
pub struct SourceTable {
    /// Its name in SQL, location and options.
    pub spec: TableSpec,
    /// The path to write to the job file.
    pub path: String,
    /// The number of rows.
    pub rows: u64,
    /// The scalar columns.
    pub columns: Vec<ColumnProfile>,
    /// The names of the other columns.
    pub(super) other_columns: Vec<String>,
    /// For each string column of a file with a header, the number of values that equal its name.
    name_matches: BTreeMap<String, u64>,
    /// Warnings from reading its files.
    pub warnings: Vec<String>,
}

/// Runs queries and profiles over source tables, in this process.
pub struct TableReader {
    execution: ExecutionContext,
    runner: LocalQueryRunner,
    now_ns: i64,
}

impl TableReader {
    /// Creates a reader of the locations that `stores` allows.
    pub fn new(stores: StoreRegistry, now_ns: i64) -> Self {
        let execution = ExecutionContext::new(stores);
        let partitions = std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
        Self {
            runner: LocalQueryRunner::new(execution.clone(), LocalOptions { partitions, memory_bytes: None }),
            execution,
            now_ns,
        }
    }

    /// Reads a table's schema and profiles its columns.
    pub async fn inspect(&self, mut spec: TableSpec, path: String) -> Result<SourceTable, ExecutionError> {
        let info = inspect_table(&self.execution.stores, &spec).await?;
        let has_header = info.format == TableFormat::Csv && spec.csv.header;
        if info.format != TableFormat::Csv {
            spec.csv = CsvOptions::default();
        }
        if info.format != TableFormat::Excel {
            spec.excel = ExcelOptions::default();
        }
        let from = quote_identifier(&spec.name);
        let scalars = info.columns.iter().filter(|column| column.readable && !column.is_composite());
        let scalars: Vec<String> = scalars.map(|column| quote_identifier(&column.name)).collect();
        let mut profile = DataProfileReport { rows: info.rows, ..DataProfileReport::default() };
        if !scalars.is_empty() {
            profile = self.profile(vec![spec.clone()], format!("SELECT {} FROM {from}", scalars.join(", ")), None).await?;
        }

        let strings: Vec<&String> =
            profile.columns.iter().filter(|column| has_header && is_string(column)).map(|column| &column.name).collect();
        let mut name_matches = BTreeMap::new();
        if !strings.is_empty() {
            let count =
                |name: &&String| format!("count(CASE WHEN {} = {} THEN 1 END)", quote_identifier(name), quote_literal(name));
            let counts = self.query_numbers(vec![spec.clone()], &strings.iter().map(count).collect::<Vec<_>>(), &from).await?;
            name_matches.extend(strings.into_iter().cloned().zip(counts.into_iter().map(|count| count as u64)));
        }
        let names = info.columns.into_iter().map(|column| column.name);
        let other_columns = names.filter(|name| profile.columns.iter().all(|column| column.name != *name)).collect();
        Ok(SourceTable {
            spec,
            path,
            rows: profile.rows,
            columns: profile.columns,
            other_columns,
            name_matches,
            warnings: info.warnings,
        })
    }

    /// Profiles the result of a query.
    pub(super) async fn profile(
        &self,
        tables: Vec<TableSpec>,
        sql: String,
        target: Option<String>,
    ) -> Result<DataProfileReport, ExecutionError> {
        let job = profiling_job(tables, Some(sql), BTreeMap::new())?;
        let profiler = DataProfiler { runner: &self.runner, execution: &self.execution, job: &job, now_ns: self.now_ns };
        Ok(Box::pin(profiler.compute_profile(&DataProfileOptions { target, ..DataProfileOptions::default() })).await?)
    }

    /// Returns the values of some aggregates, with 0 for null.
    pub(super) async fn query_numbers(
        &self,
        tables: Vec<TableSpec>,
        aggregates: &[String],
        from: &str,
    ) -> Result<Vec<f64>, ExecutionError> {
        let columns: Vec<String> =
            aggregates.iter().enumerate().map(|(index, sql)| format!("coalesce({sql}, 0) AS n{index}")).collect();
        let sql = format!("SELECT {} FROM {from}", columns.join(", "));
        let (progress, _receiver) = watch::channel(QueryProgress::default());
        let mut rows =
            self.runner.run(QueryRequest { sql, tables, now_ns: self.now_ns, ..QueryRequest::default() }, progress).await?;
        while let Some(batch) = rows.next().await? {
            if batch.num_rows() > 0 {
                let first = |column: &ArrayRef| {
                    Ok(arrow::compute::cast(column, &DataType::Float64)?.as_primitive::<Float64Type>().value(0))
                };
                return batch
                    .columns()
                    .iter()
                    .map(first)
                    .collect::<Result<_, arrow::error::ArrowError>>()
                    .map_err(ExecutionError::internal);
            }
        }
        Err(ExecutionError::internal("an aggregate query returned no row"))
    }
}

/// Returns the least, mean and greatest value of a time column, in days since 1970, if features support them.
pub(super) fn summarize_days(column: &ColumnProfile) -> Option<[f64; 3]> {
    let numbers = column.numbers.as_ref().filter(|_| classify(column) == ColumnKind::Time)?;
    let per_day = if column.data_type == "date" { 1.0 } else { 86_400e9 };
    let days = [numbers.min?, numbers.mean?, numbers.max?].map(|value| value / per_day);
    days.iter().all(|day| day.abs() < MAX_DAYS).then_some(days)
}

/// Returns whether a column has times, other than dates of birth.
pub(super) fn is_event_time(column: &ColumnProfile) -> bool {
    let name = column.name.to_lowercase();
    classify(column) == ColumnKind::Time && !name.contains("birth") && !["dob", "born"].contains(&name.as_str())
}

impl SourceTable {
    /// Returns the table's name in SQL.
    pub fn name(&self) -> &str {
        &self.spec.name
    }

    /// Returns the columns that could say when a row arose. They have at most this fraction of missing values.
    pub(super) fn list_times(&self, missing_fraction: f64) -> impl Iterator<Item = &ColumnProfile> {
        let is_complete = move |column: &ColumnProfile| column.missing as f64 <= missing_fraction * column.rows as f64;
        self.columns.iter().filter(move |column| is_complete(column) && summarize_days(column).is_some() && is_event_time(column))
    }

    /// Returns a column whose name recurs among its values, which suggests that the file has no header.
    pub fn find_name_among_values(&self) -> Option<&str> {
        self.columns.iter().map(|column| column.name.as_str()).find(|name| self.count_name_matches(name) > 0)
    }

    fn count_name_matches(&self, name: &str) -> u64 {
        self.name_matches.get(name).copied().unwrap_or(0)
    }

    /// Returns whether every field of the first line looks like a value of its column.
    pub fn first_line_is_data(&self) -> bool {
        // If every name recurs, but in less than 1% of the rows, the file is a concatenation of files with headers.
        let is_rare_match =
            |column: &ColumnProfile| (1..self.rows.div_ceil(100)).contains(&self.count_name_matches(&column.name));
        let is_named_like_value = |column: &ColumnProfile| match is_string(column) {
            // Free text rarely repeats, so look for a name that reads like a sentence instead.
            true if 2 * column.distinct > self.rows => column.name.split_whitespace().count() >= SENTENCE_WORDS,
            true => self.count_name_matches(&column.name) > 0,
            false => column.name.trim_start_matches(['-', '.']).starts_with(|c: char| c.is_ascii_digit()),
        };
        !self.columns.iter().all(is_rare_match) && self.columns.iter().all(is_named_like_value)
    }

    /// Returns the table's entry in a job file: its path, with its time column and any options that are not the default.
    pub(super) fn to_yaml(&self, time: Option<&str>) -> String {
        let (section, options, defaults) = match self.spec.excel.is_default() {
            true => ("csv", json!(self.spec.csv), json!(CsvOptions::default())),
            false => ("excel", json!(self.spec.excel), json!(ExcelOptions::default())),
        };
        let overrides = options.as_object().into_iter().flatten().filter(|(key, value)| defaults.get(key) != Some(value));
        let overrides: Vec<String> = overrides.map(|(key, value)| format!("{}: {value}", yaml_scalar(key))).collect();
        let mut keys = Vec::from_iter(time.map(|time| format!("time: {}", yaml_scalar(time))));
        keys.extend((!overrides.is_empty()).then(|| format!("{section}: {{{}}}", overrides.join(", "))));
        let path = yaml_scalar(&self.path);
        if keys.is_empty() { path } else { format!("{{path: {path}, {}}}", keys.join(", ")) }
    }
}

/// Guesses the table with the target, and that column: one with a common name, or else the last suitable one of the largest table.
pub fn guess_target(tables: &[SourceTable]) -> Option<(usize, &str)> {
    const DATE_PART_NAMES: [&str; 7] = ["year", "month", "day", "week", "hour", "date", "time"];
    let list_columns = |index: usize| tables[index].columns.iter().map(move |column| (index, column));
    let mut by_size: Vec<usize> = (0..tables.len()).collect();
    by_size.sort_by_key(|index| std::cmp::Reverse(tables[*index].rows));
    let find_by_name =
        |name: &&str| by_size.iter().copied().flat_map(list_columns).find(|(_, column)| column.name.to_lowercase() == *name);
    let is_suitable = |(_, column): &(usize, &ColumnProfile)| {
        let has_values = match classify(column) {
            ColumnKind::Category => 10 * column.distinct <= column.rows,
            ColumnKind::Number => true,
            // Values may number the rows by coincidence.
            ColumnKind::Identifier | ColumnKind::Empty => !is_string(column) && column.missing < column.rows,
            _ => false,
        };
        has_values && !is_named_like_id(&column.name) && !DATE_PART_NAMES.contains(&column.name.to_lowercase().as_str())
    };
    let found =
        COMMON_TARGET_NAMES.iter().find_map(find_by_name).or_else(|| list_columns(*by_size.first()?).rev().find(is_suitable));
    found.map(|(index, column)| (index, column.name.as_str()))
}

/// Derives a table name from a path. The name is a valid unquoted SQL identifier and is not in `used_names`.
pub fn table_name(path: &str, used_names: &[&str]) -> String {
    let file_name = path.trim_end_matches('/').rsplit('/').next().unwrap_or(path);
    let stem = file_name.split('.').find(|part| !part.is_empty()).unwrap_or(file_name).to_lowercase();
    let mut name: String = stem.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect();
    name = name.trim_matches('_').to_owned();
    if name.is_empty() || name.starts_with(|c: char| c.is_ascii_digit()) || RESERVED_NAMES.contains(&name.as_str()) {
        name = format!("data_{name}").trim_matches('_').to_owned();
    }
    let is_available = |name: &String| !used_names.contains(&name.as_str());
    if is_available(&name) { name } else { (2..).map(|n| format!("{name}_{n}")).find(is_available).unwrap_or_default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_names_are_unquoted_sql_identifiers() {
        let name_of = |path: &str| table_name(path, &["sales"]);
        assert_eq!(
            [
                name_of("data/Big Sales.csv.gz"),
                name_of("2026/"),
                name_of("sales.parquet"),
                name_of("s3://b/order/"),
                name_of("ü.csv"),
                name_of("x/prepared")
            ],
            ["big_sales", "data_2026", "sales_2", "data_order", "data", "data_prepared"]
        );
    }
}

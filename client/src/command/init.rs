//! Job file scaffolding: `sheaf init` profiles data files and generates a starter job file.

use std::collections::BTreeMap;
use std::io::{IsTerminal as _, Write as _};
use std::num::NonZeroUsize;
use std::path::Path;

use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::{DataType, UInt64Type};
use sheaf_data_shards::inspect::{self, ColumnInfo};
use sheaf_data_shards::query::local::{LocalOptions, LocalQueryRunner};
use sheaf_data_shards::query::{QueryProgress, QueryRequest, QueryRunner};
use sheaf_data_storage::stores::{StoreRegistry, is_remote};
use sheaf_errors::ExitReason;
use sheaf_sql_planner::execution_context::ExecutionContext;
use sheaf_table_spec::column_names::respell;
use sheaf_table_spec::{CsvOptions, ExcelOptions, TableFormat, TableSpec, quote_identifier, quote_literal};
use tokio::sync::watch;

use super::scoring_input::implicit_root;
use super::{print_warning, setup};
use crate::cli::InitArgs;
use crate::error::CommandError;
use crate::render::escape::escape_value;
use crate::starter_job::{self, ColumnSummary, JoinedTable, MAX_TARGET_CLASSES, ProposedTarget, TableSummary};

/// Maximum number of columns to compute statistics for, which keeps the command fast on wide tables.
const MAX_PROFILED_COLUMNS: usize = 400;
/// Names that cannot be table names: those reserved in job files, and SQL keywords.
const RESERVED_NAMES: [&str; 9] = ["prepared", "predictions", "features", "table", "select", "order", "group", "from", "where"];

/// Inspects the input tables and writes a job file for them.
pub async fn init(args: InitArgs) -> Result<ExitReason, CommandError> {
    let to_file = args.to != "-";
    if to_file && Path::new(&args.to).exists() {
        return Err(CommandError::usage(format!("{} already exists; remove it, or choose another file with --to", args.to)));
    }
    let mut tables = Vec::new();
    for path in &args.paths {
        let mut inspected = InspectedTable::inspect_path(path, args.csv.options(), args.csv.excel_options(path), &tables).await?;
        // A column name that also occurs as a value suggests that the first line is data, not a header.
        if let Some(name) = starter_job::name_among_values(&inspected.summary).map(|column| column.name.clone()) {
            let evidence = format!("{path}: `{name}` in the first line is also a value of its column");
            let header_has_target = inspected.summary.columns.iter().any(|column| Some(&column.name) == args.target.as_ref());
            if starter_job::first_line_is_data(&inspected.summary) && !header_has_target {
                inspected = InspectedTable::inspect_path(
                    path,
                    CsvOptions { header: false, ..args.csv.options() },
                    ExcelOptions::default(),
                    &tables,
                )
                .await?;
                print_warning(&format!(
                    "{evidence}, so the line is read as data; if it is a header, name a column with --target"
                ));
            } else {
                print_warning(&format!("{evidence}; if the file has no header, add --no-header"));
            }
        }
        inspected.warnings.iter().for_each(|warning| print_warning(warning));
        tables.push(inspected);
    }
    // The table with the most rows is the training table. The others are joined to it.
    //
    // Among tables of equal size, the one that was given first wins.
    let largest_index =
        (0..tables.len()).max_by_key(|index| (tables[*index].summary.rows, usize::MAX - index)).unwrap_or_default();
    let main_table = tables.swap_remove(largest_index);
    if main_table.summary.rows == 0 {
        return Err(CommandError::usage(format!("{} has no rows", main_table.summary.path)));
    }
    let target = main_table.choose_target(args.target).await?;
    // The key is the first likely key column whose values are unique.
    let mut key = None;
    for candidate in starter_job::likely_keys(&main_table.summary, &target.name) {
        if key.is_none() && main_table.is_unique(candidate).await? {
            key = Some(candidate);
        }
    }
    let mut joined = Vec::new();
    for other in tables {
        let join_key = other.find_join_key(&main_table.summary, &target.name).await?;
        joined.push(JoinedTable { summary: other.summary, join_key });
    }
    let text = starter_job::render_job_file(&main_table.summary, &joined, &target, key);
    if !to_file {
        print!("{text}");
        return Ok(ExitReason::Success);
    }
    // The file may have appeared while the tables were inspected.
    std::fs::File::create_new(&args.to)
        .and_then(|mut file| file.write_all(text.as_bytes()))
        .map_err(|e| CommandError::new(ExitReason::Failed, format!("failed to write {}: {e}", args.to)))?;
    let required_roots = args.paths.iter().filter_map(|path| required_root(path, &args.to));
    let roots: String = required_roots.map(|root| format!(" --allow-root {root}")).collect();
    println!("{text}\nwritten to {}\n\nnext steps\n  sheaf plan {0}{roots}\n  sheaf run {0}{roots}", args.to);
    Ok(ExitReason::Success)
}

/// Returns the directory to pass to `--allow-root` if `path` is outside the directory of `job_file`.
fn required_root(path: &str, job_file: &str) -> Option<String> {
    let job_directory =
        setup::absolute_location(Path::new(job_file).parent()?.to_str().filter(|parent| !parent.is_empty()).unwrap_or("."))
            .ok()?;
    let path = setup::absolute_location(path).ok()?;
    let root = implicit_root(&path)?;
    (!Path::new(&path).starts_with(job_directory.trim_end_matches('/'))).then(|| root.display().to_string())
}

/// An input table with its column statistics.
struct InspectedTable {
    /// The name, row count and column statistics from which the job file is proposed.
    summary: TableSummary,
    table: TableSpec,
    stores: StoreRegistry,
    /// Warnings from reading its files.
    warnings: Vec<String>,
}

impl InspectedTable {
    /// Inspects the table at `path`, and gives it a name that differs from those of `earlier_tables`.
    async fn inspect_path(
        path: &str,
        csv: CsvOptions,
        excel: ExcelOptions,
        earlier_tables: &[InspectedTable],
    ) -> Result<Self, CommandError> {
        let location = setup::absolute_location(path)?;
        let roots: Vec<_> = implicit_root(&location).into_iter().filter(|root| is_remote(&location) || root.is_dir()).collect();
        let stores = setup::open_stores(setup::store_options_for_roots(&roots)?)?;
        let table = TableSpec {
            rules: sheaf_table_spec::read_rules::ReadRules::NEWEST,
            csv,
            excel,
            ..TableSpec::from_path("t", location)
        };
        if table.connection.as_ref().is_some_and(|name| stores.connection(name).is_ok_and(|found| !found.is_catalog())) {
            return Err(CommandError::usage("`sheaf init` does not read databases; export a sample with `sheaf sql --to FILE`"));
        }
        let info = inspect::inspect_table(&stores, &table).await?;
        let used_names: Vec<&str> = earlier_tables.iter().map(|other| other.summary.name.as_str()).collect();
        let csv = if info.format == TableFormat::Csv { table.csv.clone() } else { CsvOptions::default() };
        let summary = TableSummary {
            name: table_name(path, &used_names),
            path: path.to_owned(),
            csv,
            excel: if info.format == TableFormat::Excel { table.excel.clone() } else { ExcelOptions::default() },
            rows: info.rows,
            columns: Vec::new(),
        };
        let has_header = info.format == TableFormat::Csv && table.csv.header;
        let mut inspected = Self { summary, table, stores, warnings: info.warnings };
        inspected
            .collect_column_statistics(info.columns.into_iter().filter(|column| column.readable).collect(), has_header)
            .await?;
        Ok(inspected)
    }

    /// Runs a query in this process, with the table registered as `t`.
    async fn run_query(&self, sql: String) -> Result<Vec<RecordBatch>, CommandError> {
        let partitions = std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
        let runner =
            LocalQueryRunner::new(ExecutionContext::new(self.stores.clone()), LocalOptions { partitions, memory_bytes: None });
        let (progress, _receiver) = watch::channel(QueryProgress::default());
        let request = QueryRequest {
            sql,
            tables: vec![self.table.clone()],
            params: BTreeMap::new(),
            now_ns: setup::now_ns(),
            ..QueryRequest::default()
        };
        let mut rows = runner.run(request, progress).await?;
        let mut batches = Vec::new();
        while let Some(batch) = rows.next().await? {
            batches.push(batch);
        }
        Ok(batches)
    }

    /// Runs a query and returns its first row as integers.
    async fn query_counts(&self, sql: String) -> Result<Vec<u64>, CommandError> {
        let batches = self.run_query(sql).await?;
        let Some(row) = batches.iter().find(|batch| batch.num_rows() > 0) else { return Ok(Vec::new()) };
        let first_value =
            |column: &ArrayRef| arrow::compute::cast(column, &DataType::UInt64).map(|c| c.as_primitive::<UInt64Type>().value(0));
        row.columns()
            .iter()
            .map(first_value)
            .collect::<Result<_, _>>()
            .map_err(|e| CommandError::new(ExitReason::Failed, e.to_string()))
    }

    /// Computes the non-null count and approximate distinct count of the columns in one pass.
    async fn collect_column_statistics(&mut self, mut columns: Vec<ColumnInfo>, has_header: bool) -> Result<(), CommandError> {
        for column in columns.iter_mut().filter(|column| column.is_composite()) {
            column.data_type = starter_job::NESTED_TYPE.to_owned();
        }
        // A string column is searched for its own name, to detect a first line that is data rather than a header.
        let may_repeat_name = |data_type: &str| has_header && data_type.contains("utf8");
        let is_timestamp = |data_type: &str| data_type.starts_with("timestamp");
        let has_distinct_count = |data_type: &str| data_type.contains("int") || data_type.contains("utf8");
        // Each column adds up to three aggregates: its non-null count, its distinct count (or, for timestamps, the
        // count of values in the nanosecond range), and the count of values that equal its name.
        let mut sql = String::from("SELECT count(*) AS n");
        for (index, column) in columns.iter().enumerate().take(MAX_PROFILED_COLUMNS) {
            let name = quote_identifier(&column.name);
            sql.push_str(&format!(", count({name}) AS f{index}"));
            if has_distinct_count(&column.data_type) {
                sql.push_str(&format!(", approx_distinct({name}) AS d{index}"));
            } else if is_timestamp(&column.data_type) {
                let in_nanosecond_range = format!("{name} BETWEEN TIMESTAMP '1678-01-01' AND TIMESTAMP '2261-12-31'");
                sql.push_str(&format!(", count(CASE WHEN {in_nanosecond_range} THEN 1 END) AS d{index}"));
            }
            if may_repeat_name(&column.data_type) {
                sql.push_str(&format!(", count(CASE WHEN {name} = {} THEN 1 END) AS m{index}", quote_literal(&column.name)));
            }
        }
        // Read the results in the order in which the aggregates were added.
        let mut counts = self.query_counts(sql + " FROM t").await?.into_iter();
        self.summary.rows = counts.next().unwrap_or(self.summary.rows);
        for (index, column) in columns.into_iter().enumerate() {
            let is_profiled = index < MAX_PROFILED_COLUMNS;
            let non_null = if is_profiled { counts.next() } else { None }.unwrap_or(self.summary.rows);
            let second_count = if is_profiled && (has_distinct_count(&column.data_type) || is_timestamp(&column.data_type)) {
                counts.next()
            } else {
                None
            };
            let name_matches = if is_profiled && may_repeat_name(&column.data_type) { counts.next() } else { None }.unwrap_or(0);
            let in_range = !is_timestamp(&column.data_type) || second_count == Some(non_null);
            let distinct = second_count.filter(|_| has_distinct_count(&column.data_type));
            self.summary.columns.push(ColumnSummary {
                name: column.name,
                data_type: column.data_type,
                non_null,
                distinct,
                in_timestamp_range: in_range,
                name_matches,
            });
        }
        Ok(())
    }

    async fn is_unique(&self, column: &str) -> Result<bool, CommandError> {
        let name = quote_identifier(column);
        let counts = self.query_counts(format!("SELECT count(DISTINCT {name}) AS d, count(*) AS n FROM t")).await?;
        Ok(matches!(counts[..], [distinct, rows] if distinct == rows))
    }

    /// Determines the target column from `--target`, else by prompting on a terminal, else by guessing.
    async fn choose_target(&self, target_flag: Option<String>) -> Result<ProposedTarget, CommandError> {
        let names: Vec<&str> = self.summary.columns.iter().map(|column| column.name.as_str()).collect();
        let guess = starter_job::likely_target(&self.summary);
        let reply = match &target_flag {
            None if std::io::stdin().is_terminal() && std::io::stderr().is_terminal() => prompt_for_target(&names, guess),
            _ => None,
        };
        let is_guess = target_flag.is_none() && reply.is_none();
        let Some(mut name) = target_flag.or(reply).or_else(|| guess.map(str::to_owned)) else {
            return Err(CommandError::usage(format!(
                "could not guess the target column; specify it with --target, one of: {}",
                names.join(", ")
            )));
        };
        if !respell(&mut name, names.iter().copied(), "--target").map_err(sheaf_errors::ExecutionError::from)? {
            return Err(CommandError::usage(format!(
                "{} has no column `{name}`; available columns: {}",
                self.summary.path,
                names.join(", ")
            )));
        }
        let column = quote_identifier(&name);
        // Fetch one extra value to detect a target that has too many values to be classes.
        let limit = MAX_TARGET_CLASSES + 1;
        let sql = format!(
            "SELECT CAST(v AS VARCHAR) AS v FROM (SELECT DISTINCT {column} AS v FROM t WHERE {column} IS NOT \
             NULL) ORDER BY v LIMIT {limit}"
        );
        let mut classes = Vec::new();
        for batch in self.run_query(sql).await? {
            let strings = arrow::compute::cast(batch.column(0), &DataType::Utf8)
                .map_err(|e| CommandError::new(ExitReason::Failed, e.to_string()))?;
            classes.extend(strings.as_string::<i32>().iter().flatten().map(str::to_owned));
        }
        if classes.len() > MAX_TARGET_CLASSES {
            classes.clear();
        }
        Ok(ProposedTarget { name, is_guess, classes })
    }

    /// Returns a join key: a column that `main_table` also has and that is unique in this table.
    async fn find_join_key(&self, main_table: &TableSummary, target: &str) -> Result<Option<String>, CommandError> {
        for column in &self.summary.columns {
            let is_same_column = |other: &&ColumnSummary| {
                other.name == column.name && other.data_type == column.data_type && column.name != target
            };
            if main_table.columns.iter().any(|other| is_same_column(&other)) && self.is_unique(&column.name).await? {
                return Ok(Some(column.name.clone()));
            }
        }
        Ok(None)
    }
}

/// Prompts for the target column. An empty reply accepts `default_target`.
fn prompt_for_target(names: &[&str], default_target: Option<&str>) -> Option<String> {
    let default_hint = default_target.map_or_else(String::new, |name| format!(" [{}]", escape_value(name)));
    eprint!("columns: {}\nTarget column{default_hint}: ", escape_value(&names.join(", ")));
    std::io::stderr().flush().ok()?;
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).ok()?;
    match line.trim() {
        "" => default_target.map(str::to_owned),
        name => Some(name.to_owned()),
    }
}

/// Derives a table name from a path. The name is a valid unquoted SQL identifier and is not in `used_names`.
fn table_name(path: &str, used_names: &[&str]) -> String {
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

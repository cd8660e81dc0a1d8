//! Job file scaffolding: `sheaf init` profiles data files and generates a starter job file.

use std::collections::BTreeMap;
use std::io::{IsTerminal as _, Write as _};
use std::num::NonZeroUsize;
use std::path::Path;

use arrow::array::{ArrayRef, AsArray, RecordBatch};
use arrow::datatypes::{DataType, UInt64Type};
use sheaf_dataflow::inspect::{self, ColumnInfo};
use sheaf_dataflow::query::local::{Local, LocalOptions};
use sheaf_dataflow::query::{QueryProgress, QueryRequest, RunQueries};
use sheaf_dataflow::stores::{Stores, is_remote};
use sheaf_job::{CsvOptions, Format, Table};
use sheaf_records::exit::Exit;
use tokio::sync::watch;

use super::scored::root_of;
use super::{print_warning, setup};
use crate::cli::InitArgs;
use crate::failure::Failure;
use crate::proposal::{self, ColumnFacts, Facts, Joined, MOST_CLASSES, Target};
use crate::render::escape::escape_value;

/// Maximum number of columns to compute statistics for, which keeps the command fast on wide tables.
const MOST_COUNTED: usize = 400;
/// Names that cannot be table names: those reserved in job files, and SQL keywords.
const TAKEN: [&str; 9] = ["prepared", "predictions", "features", "table", "select", "order", "group", "from", "where"];

/// Inspects the input tables and writes a job file for them.
pub async fn init(args: InitArgs) -> Result<Exit, Failure> {
    let to_file = args.to != "-";
    if to_file && Path::new(&args.to).exists() {
        return Err(Failure::usage(format!("{} already exists; remove it, or choose another file with --to", args.to)));
    }
    let mut looks = Vec::new();
    for path in &args.paths {
        let mut looked = Looked::at(path, args.text.options(), &looks).await?;
        if let Some(name) = proposal::name_among_values(&looked.facts).map(|column| column.name.clone()) {
            let evidence = format!("{path}: `{name}` in the first line is also a value of its column");
            let names_target = looked.facts.columns.iter().any(|column| Some(&column.name) == args.target.as_ref());
            if proposal::first_line_is_data(&looked.facts) && !names_target {
                looked = Looked::at(path, CsvOptions { header: false, ..args.text.options() }, &looks).await?;
                print_warning(&format!(
                    "{evidence}, so the line is read as data; if it is a header, name a column with --target"
                ));
            } else {
                print_warning(&format!("{evidence}; if the file has no header, add --no-header"));
            }
        }
        looked.warnings.iter().for_each(|warning| print_warning(warning));
        looks.push(looked);
    }
    // The table with the most rows is the training table. The others are joined to it.
    let longest = (0..looks.len()).max_by_key(|at| (looks[*at].facts.rows, usize::MAX - at)).unwrap_or_default();
    let main = looks.swap_remove(longest);
    if main.facts.rows == 0 {
        return Err(Failure::usage(format!("{} has no rows", main.facts.path)));
    }
    let target = main.target(args.target).await?;
    let mut key = None;
    for candidate in proposal::likely_keys(&main.facts, &target.name) {
        if key.is_none() && main.is_unique(candidate).await? {
            key = Some(candidate);
        }
    }
    let mut joined = Vec::new();
    for other in looks {
        let by = other.common(&main.facts, &target.name).await?;
        joined.push(Joined { facts: other.facts, by });
    }
    let text = proposal::job(&main.facts, &joined, &target, key);
    if !to_file {
        print!("{text}");
        return Ok(Exit::Done);
    }
    std::fs::write(&args.to, &text).map_err(|e| Failure::new(Exit::Failed, format!("failed to write {}: {e}", args.to)))?;
    let outside = args.paths.iter().filter_map(|path| outside(path, &args.to));
    let roots: String = outside.map(|root| format!(" --allow-root {root}")).collect();
    println!("{text}\nwritten to {}\n\nnext steps\n  sheaf plan {0}{roots}\n  sheaf run {0}{roots}", args.to);
    Ok(Exit::Done)
}

/// Returns the directory to pass to `--allow-root` if `path` is outside the directory of the job file `to`.
fn outside(path: &str, to: &str) -> Option<String> {
    let job = setup::absolute(Path::new(to).parent()?.to_str().filter(|folder| !folder.is_empty()).unwrap_or(".")).ok()?;
    let path = setup::absolute(path).ok()?;
    let root = root_of(&path)?;
    (!Path::new(&path).starts_with(job.trim_end_matches('/'))).then(|| root.display().to_string())
}

/// An input table with its column statistics.
struct Looked {
    facts: Facts,
    table: Table,
    stores: Stores,
    /// Warnings from reading its files.
    warnings: Vec<String>,
}

impl Looked {
    /// Inspects the table at `path`, and gives it a name that differs from those of the tables in `before`.
    async fn at(path: &str, csv: CsvOptions, before: &[Looked]) -> Result<Self, Failure> {
        let place = setup::absolute(path)?;
        let roots: Vec<_> = root_of(&place).into_iter().filter(|root| is_remote(&place) || root.is_dir()).collect();
        let stores = setup::stores(setup::read_options(&roots)?)?;
        let table = Table { rules: sheaf_job::reading::Rules::NEWEST, csv, ..Table::at("t", place) };
        let info = inspect::inspect(&stores, &table).await?;
        let taken: Vec<&str> = before.iter().map(|other| other.facts.name.as_str()).collect();
        let csv = if info.format == Format::Csv { table.csv.clone() } else { CsvOptions::default() };
        let facts = Facts { name: table_name(path, &taken), path: path.to_owned(), csv, rows: info.rows, columns: Vec::new() };
        let has_header = info.format == Format::Csv && table.csv.header;
        let mut looked = Self { facts, table, stores, warnings: info.warnings };
        looked.count(info.columns.into_iter().filter(|column| column.readable).collect(), has_header).await?;
        Ok(looked)
    }

    /// Runs a query in this process, with the table registered as `t`.
    async fn ask(&self, sql: String) -> Result<Vec<RecordBatch>, Failure> {
        let partitions = std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
        let local = Local::new(self.stores.clone(), LocalOptions { partitions, memory_bytes: None });
        let (progress, _told) = watch::channel(QueryProgress::default());
        let request = QueryRequest {
            sql,
            tables: vec![self.table.clone()],
            params: BTreeMap::new(),
            now_ns: setup::now_ns(),
            stop_after: None,
            partitions: None,
        };
        let mut rows = local.run(request, progress).await?;
        let mut batches = Vec::new();
        while let Some(batch) = rows.next().await? {
            batches.push(batch);
        }
        Ok(batches)
    }

    /// Runs a query and returns its first row as integers.
    async fn numbers(&self, sql: String) -> Result<Vec<u64>, Failure> {
        let batches = self.ask(sql).await?;
        let Some(row) = batches.iter().find(|batch| batch.num_rows() > 0) else { return Ok(Vec::new()) };
        let number =
            |column: &ArrayRef| arrow::compute::cast(column, &DataType::UInt64).map(|c| c.as_primitive::<UInt64Type>().value(0));
        row.columns().iter().map(number).collect::<Result<_, _>>().map_err(|e| Failure::new(Exit::Failed, e.to_string()))
    }

    /// Computes the non-null count and approximate distinct count of the columns in one pass.
    async fn count(&mut self, columns: Vec<ColumnInfo>, has_header: bool) -> Result<(), Failure> {
        let may_repeat_name = |kind: &str| has_header && kind.contains("utf8");
        let is_time = |kind: &str| kind.starts_with("timestamp");
        let is_counted = |kind: &str| kind.contains("int") || kind.contains("utf8");
        let mut sql = String::from("SELECT count(*) AS n");
        for (at, column) in columns.iter().enumerate().take(MOST_COUNTED) {
            let name = format!("\"{}\"", column.name.replace('"', "\"\""));
            sql.push_str(&format!(", count({name}) AS f{at}"));
            if is_counted(&column.kind) {
                sql.push_str(&format!(", approx_distinct({name}) AS d{at}"));
            } else if is_time(&column.kind) {
                let years = format!("{name} BETWEEN TIMESTAMP '1678-01-01' AND TIMESTAMP '2261-12-31'");
                sql.push_str(&format!(", count(CASE WHEN {years} THEN 1 END) AS d{at}"));
            }
            if may_repeat_name(&column.kind) {
                sql.push_str(&format!(", count(CASE WHEN {name} = '{}' THEN 1 END) AS m{at}", column.name.replace('\'', "''")));
            }
        }
        let mut numbers = self.numbers(sql + " FROM t").await?.into_iter();
        self.facts.rows = numbers.next().unwrap_or(self.facts.rows);
        for (at, column) in columns.into_iter().enumerate() {
            let counted = at < MOST_COUNTED;
            let filled = if counted { numbers.next() } else { None }.unwrap_or(self.facts.rows);
            let more = if counted && (is_counted(&column.kind) || is_time(&column.kind)) { numbers.next() } else { None };
            let name_matches = if counted && may_repeat_name(&column.kind) { numbers.next() } else { None }.unwrap_or(0);
            let in_range = !is_time(&column.kind) || more == Some(filled);
            let distinct = more.filter(|_| is_counted(&column.kind));
            self.facts.columns.push(ColumnFacts {
                name: column.name,
                kind: column.kind,
                filled,
                distinct,
                in_range,
                name_matches,
            });
        }
        Ok(())
    }

    async fn is_unique(&self, column: &str) -> Result<bool, Failure> {
        let name = column.replace('"', "\"\"");
        let counts = self.numbers(format!("SELECT count(DISTINCT \"{name}\") AS d, count(*) AS n FROM t")).await?;
        Ok(matches!(counts[..], [distinct, rows] if distinct == rows))
    }

    /// Determines the target column from `--target`, else by prompting on a terminal, else by guessing.
    async fn target(&self, given: Option<String>) -> Result<Target, Failure> {
        let names: Vec<&str> = self.facts.columns.iter().map(|column| column.name.as_str()).collect();
        let likely = proposal::likely_target(&self.facts);
        let asked = match &given {
            None if std::io::stdin().is_terminal() && std::io::stderr().is_terminal() => asked(&names, likely),
            _ => None,
        };
        let is_guess = given.is_none() && asked.is_none();
        let Some(name) = given.or(asked).or_else(|| likely.map(str::to_owned)) else {
            return Err(Failure::usage(format!("could not guess the target column; specify it with --target, one of: {}", names.join(", "))));
        };
        if !names.contains(&name.as_str()) {
            return Err(Failure::usage(format!("{} has no column `{name}`; available columns: {}", self.facts.path, names.join(", "))));
        }
        let column = name.replace('"', "\"\"");
        let most = MOST_CLASSES + 1;
        let sql = format!(
            "SELECT CAST(v AS VARCHAR) AS v FROM (SELECT DISTINCT \"{column}\" AS v FROM t WHERE \"{column}\" IS NOT NULL) ORDER BY v LIMIT {most}"
        );
        let mut classes = Vec::new();
        for batch in self.ask(sql).await? {
            let texts =
                arrow::compute::cast(batch.column(0), &DataType::Utf8).map_err(|e| Failure::new(Exit::Failed, e.to_string()))?;
            classes.extend(texts.as_string::<i32>().iter().flatten().map(str::to_owned));
        }
        if classes.len() > MOST_CLASSES {
            classes.clear();
        }
        Ok(Target { name, is_guess, classes })
    }

    /// Returns a join key: a column that `main` also has and that is unique in this table.
    async fn common(&self, main: &Facts, target: &str) -> Result<Option<String>, Failure> {
        for column in &self.facts.columns {
            let same = |other: &&ColumnFacts| other.name == column.name && other.kind == column.kind && column.name != target;
            if main.columns.iter().any(|other| same(&other)) && self.is_unique(&column.name).await? {
                return Ok(Some(column.name.clone()));
            }
        }
        Ok(None)
    }
}

/// Prompts for the target column. An empty reply accepts the guess `likely`.
fn asked(names: &[&str], likely: Option<&str>) -> Option<String> {
    let guess = likely.map_or_else(String::new, |name| format!(" [{}]", escape_value(name)));
    eprint!("columns: {}\nTarget column{guess}: ", escape_value(&names.join(", ")));
    std::io::stderr().flush().ok()?;
    let mut line = String::new();
    std::io::stdin().read_line(&mut line).ok()?;
    match line.trim() {
        "" => likely.map(str::to_owned),
        name => Some(name.to_owned()),
    }
}

/// Derives a table name from a path. The name is a valid unquoted SQL identifier and is not in `taken`.
fn table_name(path: &str, taken: &[&str]) -> String {
    let last = path.trim_end_matches('/').rsplit('/').next().unwrap_or(path);
    let stem = last.split('.').find(|part| !part.is_empty()).unwrap_or(last).to_lowercase();
    let mut name: String = stem.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect();
    name = name.trim_matches('_').to_owned();
    if name.is_empty() || name.starts_with(|c: char| c.is_ascii_digit()) || TAKEN.contains(&name.as_str()) {
        name = format!("data_{name}").trim_matches('_').to_owned();
    }
    let free = |name: &String| !taken.contains(&name.as_str());
    if free(&name) { name } else { (2..).map(|n| format!("{name}_{n}")).find(free).unwrap_or_default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_tables_need_no_quotes() {
        let of = |path: &str| table_name(path, &["sales"]);
        assert_eq!(
            [of("data/Big Sales.csv.gz"), of("2026/"), of("sales.parquet"), of("s3://b/order/"), of("ü.csv"), of("x/prepared")],
            ["big_sales", "data_2026", "sales_2", "data_order", "data", "data_prepared"]
        );
    }
}

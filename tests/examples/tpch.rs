//! TPC-H tool for benchmarks. It generates the tables, runs the queries on single-process DataFusion, and checks the
//! results of another program.
//!
//! ```text
//! tpch generate SCALE FOLDER      write the tables to FOLDER/TABLE/part-N.parquet
//! tpch statements FOLDER          write the SQL of the queries to FOLDER/qNN.sql
//! tpch run FOLDER [PARTITIONS]    run all queries over FOLDER and print their timings as JSON
//! tpch time FOLDER STATEMENT      run one statement over FOLDER and print its timing as JSON
//! tpch check FOLDER ANSWERS       compare ANSWERS/qNN.parquet with DataFusion's results
//! tpch specified FOLDER [qNN]...  compare DataFusion's results at scale factor 1 with the TPC-H specification
//! ```
#![expect(clippy::unwrap_used, reason = "benchmark tool: failures are reported by panicking")]

use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use serde_json::{Value, json};
use sheaf_tests::queries::{DataFusionSettings, ResultSet, StockDataFusion, find_mismatches, statements, tables, tpch_answers};

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match arguments[..] {
        ["generate", scale, folder] => tables::write(Path::new(folder), scale.parse().expect("SCALE must be a number")),
        ["statements", folder] => write_statements(Path::new(folder)),
        ["time", folder, sql] => println!("{}", json!({ "queries": [time_query(&open_reference(folder, 2), "statement", sql)] })),
        ["specified", folder, ref names @ ..] => return check_against_specification(&open_reference(folder, 2), names),
        ["run", folder] => run_all_queries(&open_reference(folder, 2)),
        ["run", folder, partitions] => {
            run_all_queries(&open_reference(folder, partitions.parse().expect("PARTITIONS must be a number")))
        }
        ["check", folder, answers] => return check_results(Path::new(folder), Path::new(answers)),
        _ => {
            eprintln!("usage: tpch generate SCALE FOLDER | statements FOLDER | run FOLDER [PARTITIONS] | time FOLDER STATEMENT");
            eprintln!("       tpch check FOLDER ANSWERS | specified FOLDER");
            return ExitCode::from(2);
        }
    }
    ExitCode::SUCCESS
}

fn write_statements(folder: &Path) {
    std::fs::create_dir_all(folder).unwrap();
    for statement in statements::tpch_queries() {
        std::fs::write(folder.join(format!("{}.sql", statement.name)), statement.sql).unwrap();
    }
}

fn open_reference(folder: &str, partitions: usize) -> StockDataFusion {
    StockDataFusion::open(Path::new(folder), DataFusionSettings { partitions, ..DataFusionSettings::default() })
}

fn run_all_queries(reference: &StockDataFusion) {
    let queries: Vec<Value> = statements::tpch_queries().iter().map(|s| time_query(reference, &s.name, &s.sql)).collect();
    println!("{}", json!({ "queries": queries }));
}

/// Runs a query and returns its name, wall-clock time, CPU time and row count as JSON.
fn time_query(reference: &StockDataFusion, name: &str, sql: &str) -> Value {
    let (began, cpu) = (Instant::now(), cpu_seconds());
    let rows = reference.collect_batches(sql).unwrap_or_else(|e| panic!("{name}: {e}"));
    json!({
        "name": name,
        "wall_s": began.elapsed().as_secs_f64(),
        "cpu_s": cpu_seconds() - cpu,
        "rows": rows.iter().map(|batch| batch.num_rows()).sum::<usize>(),
    })
}

/// Returns the user and system CPU time of this process so far. The kernel counts it in hundredths of a second.
fn cpu_seconds() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
    let ticks: f64 = fields[11..13].iter().map(|field| field.parse::<f64>().unwrap()).sum();
    ticks / 100.0
}

/// Compares the result files in `answers` with DataFusion's results over the tables in `folder`.
fn check_results(folder: &Path, answers: &Path) -> ExitCode {
    let reference = StockDataFusion::open(folder, DataFusionSettings::default());
    let read = |name: &str| ResultSet::read_parquet(&answers.join(format!("{name}.parquet")));
    report_failures(find_mismatches(&statements::tpch_queries(), |s| reference.run_query(&s.sql), |s| read(&s.name)))
}

/// Compares DataFusion's results with those in the TPC-H specification. If `names` is empty, all queries are checked.
fn check_against_specification(reference: &StockDataFusion, names: &[&str]) -> ExitCode {
    let judge = |(at, name, sql): (usize, String, String)| {
        let comparison = reference.run_query(&sql).and_then(|answer| tpch_answers::compare(at, &answer));
        comparison.err().map(|why| format!("{name}: {why}"))
    };
    let numbered = statements::tpch_queries().into_iter().zip(1..).map(|(s, number)| (number, s.name, s.sql));
    let wanted = |name: &str| names.is_empty() || names.contains(&name);
    report_failures(numbered.filter(|(_, name, _)| wanted(name)).filter_map(judge).collect())
}

fn report_failures(failures: Vec<String>) -> ExitCode {
    failures.iter().for_each(|failure| eprintln!("{failure}"));
    println!("{} results differ", failures.len());
    if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

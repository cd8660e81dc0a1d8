//! Differential tests against single-process DataFusion over the same files: the 22 TPC-H queries, and further queries
//! that a distributed plan could get wrong.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use sheaf_tests::cluster::POLL_INTERVAL;
use sheaf_tests::queries::{
    DataFusionSettings, ResultSet, StockDataFusion, TestStatement, find_mismatches, readings, statements, stock_datafusion,
    tables,
};
use sheaf_tests::{ClusterOptions, TestCluster};

/// Writes the TPC-H tables at a scale factor, and the tables with edge cases.
fn write_tables(folder: &Path, scale: f64) {
    let began = Instant::now();
    tables::write(folder, scale);
    readings::write(folder);
    println!("tables of scale factor {scale}: {:.1} s", began.elapsed().as_secs_f64());
}

fn all() -> Vec<TestStatement> {
    [statements::tpch_queries(), statements::additional_queries()].concat()
}

/// A failure means that a statement is nondeterministic or that the comparison is too strict. The other tests here
/// would then be meaningless.
#[test]
#[ignore = "full tier"]
fn the_reference_does_not_depend_on_its_settings() {
    let folder = tempfile::tempdir().unwrap();
    let scale = std::env::var("TPCH_SCALE").map_or(0.01, |text| text.parse().unwrap());
    write_tables(folder.path(), scale);
    let one = StockDataFusion::open(folder.path(), DataFusionSettings::default());
    let other = StockDataFusion::open(folder.path(), DataFusionSettings { partitions: 7, batch_rows: 1000, hash_joins: false });
    let began = Instant::now();
    let failures = find_mismatches(&all(), |s| one.run_query(&s.sql), |s| other.run_query(&s.sql));
    println!("{} statements: {:.1} s", all().len(), began.elapsed().as_secs_f64());
    assert!(failures.is_empty(), "{} statements:\n\n{}", failures.len(), failures.join("\n\n"));
}

#[test]
#[ignore = "full tier"]
fn cluster_matches_datafusion_on_tpch() {
    compare_with_datafusion(&statements::tpch_queries(), 0.1);
}

#[test]
#[ignore = "full tier"]
fn cluster_matches_datafusion_on_every_kind_of_query() {
    compare_with_datafusion(&statements::additional_queries(), 0.01);
}

/// Runs the statements on a cluster with two workers, alternating between 1 and 16 partitions, and compares the results
/// with DataFusion's.
fn compare_with_datafusion(statements: &[TestStatement], scale: f64) {
    let setup = ClusterOptions { memory: "512MiB".to_owned(), ..ClusterOptions::workers(2) };
    let cluster = TestCluster::start(Path::new(crate::program()), setup);
    let folder = cluster.folder().join("data");
    write_tables(&folder, scale);
    let plain = StockDataFusion::open(&folder, DataFusionSettings::default());
    let expected: BTreeMap<&str, Result<ResultSet, String>> =
        statements.iter().map(|statement| (statement.name.as_str(), plain.run_query(&statement.sql))).collect();
    let mut failures = Vec::new();
    for (first, partitions) in ["1", "16"].into_iter().enumerate() {
        let began = Instant::now();
        let statements: Vec<TestStatement> = statements.iter().skip(first).step_by(2).cloned().collect();
        let on_cluster = |statement: &TestStatement| query_cluster(&cluster, &folder, statement, partitions);
        let found = find_mismatches(&statements, |statement| expected[statement.name.as_str()].clone(), on_cluster);
        failures.extend(found.into_iter().map(|failure| format!("{partitions} partitions, {failure}")));
        println!("{} statements with {partitions} partitions: {:.1} s", statements.len(), began.elapsed().as_secs_f64());
    }
    assert!(failures.is_empty(), "{} statements:\n\n{}", failures.len(), failures.join("\n\n"));
    cluster.finish();
}

/// Runs a statement through `sheaf sql` and reads back its result.
fn query_cluster(cluster: &TestCluster, data: &Path, statement: &TestStatement, partitions: &str) -> Result<ResultSet, String> {
    let file: PathBuf = cluster.folder().join(format!("{}-{partitions}.parquet", statement.name));
    let tables = stock_datafusion::list_tables(data).into_iter().filter(|table| statement.sql.contains(table.as_str()));
    let tables: Vec<String> = tables.map(|table| format!("{table}={}", data.join(&table).display())).collect();
    let mut arguments = vec!["sql", &statement.sql, "--target-partitions", partitions, "-o", "parquet", "--quiet", "--to"];
    let path = file.display().to_string();
    arguments.push(&path);
    arguments.extend(tables.iter().flat_map(|table| ["--table", table]));
    match run(cluster, &arguments)? {
        (Some(0), _) => ResultSet::read_parquet(&file),
        (code, stderr) => Err(format!("exit code {code:?}: {}", stderr.trim())),
    }
}

/// The timeout of one statement.
const STATEMENT_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a command, and returns its exit code and standard error. A command that times out is killed and reported as an
/// error.
fn run(cluster: &TestCluster, arguments: &[&str]) -> Result<(Option<i32>, String), String> {
    let stderr_file = cluster.folder().join("said.txt");
    let mut command = cluster.command(arguments);
    command.stdout(Stdio::null()).stderr(File::create(&stderr_file).unwrap());
    let (mut child, began) = (command.spawn().unwrap(), Instant::now());
    while child.try_wait().unwrap().is_none() {
        if began.elapsed() > STATEMENT_TIMEOUT {
            child.kill().unwrap();
            child.wait().unwrap();
            let log = cluster.log();
            let panics: Vec<&str> = log.lines().skip_while(|line| !line.contains("panicked at")).take(3).collect();
            return Err(format!("timed out after {STATEMENT_TIMEOUT:?}; the coordinator's panics: {panics:?}"));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok((child.wait().unwrap().code(), std::fs::read_to_string(&stderr_file).unwrap()))
}

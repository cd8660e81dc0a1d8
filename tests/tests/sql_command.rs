//! The `sheaf sql` command on standalone and embedded clusters: output formats, parameters, limits, errors with their
//! exit codes, and Ctrl-C. This module also tests `sheaf data head` and `sheaf data schema`.
#![expect(clippy::unwrap_used, reason = "tests")]

mod drain;
mod visibility;

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use arrow::array::RecordBatch;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use rustix::process::Signal;
use serde_json::{Value, json};
use sheaf_tests::process::{ProcessOutput, run_to_completion, send_signal, wait_for, wait_for_output};
use sheaf_tests::{ClusterOptions, SheafRunner, TestCluster, write_parts};

const CITIES: &str = "city;country;since\nbern;ch;1191-01-01\nlima;pe;1535-01-18\noslo;no;NA\n";

const JOIN: &str = "SELECT c.country, count(*) AS n, min(t.id) AS first FROM t JOIN c USING (city) GROUP BY c.country ORDER BY 1";

fn write_data(folder: &Path) {
    write_parts(&folder.join("data/parts"), 5, 3000);
    std::fs::write(folder.join("data/cities.csv"), CITIES).unwrap();
}

fn cluster() -> TestCluster {
    let cluster = TestCluster::start(Path::new(crate::program()), ClusterOptions::workers(2));
    write_data(cluster.folder());
    cluster
}

#[track_caller]
fn assert_exit(outcome: &ProcessOutput, code: i32, part: &str) {
    assert_eq!(outcome.code, code, "{outcome:?}");
    assert!(outcome.stderr.contains(part), "`{part}` is missing from:\n{outcome:?}");
}

/// Returns the arguments of a query over both tables.
fn sql_args<'a>(sql: &'a str, more: &[&'a str]) -> Vec<&'a str> {
    let tables = ["--table", "t=data/parts/", "--table", "c=data/cities.csv", "--delimiter", ";", "--null", "NA"];
    [&["sql", sql], &tables[..], more].concat()
}

fn lines(outcome: &ProcessOutput) -> Vec<Value> {
    outcome.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn read_parquet(path: &Path) -> Vec<RecordBatch> {
    let reader = ParquetRecordBatchReaderBuilder::try_new(File::open(path).unwrap()).unwrap().build().unwrap();
    reader.map(Result::unwrap).collect()
}

#[test]
fn a_cluster_returns_results_in_every_format() {
    let cluster = cluster();
    let table = cluster.run(&sql_args(JOIN, &[])).succeeded();
    assert!(table.stdout.starts_with(" country      n   first\n--------"), "{table:?}");
    assert!(table.stdout.contains("\n3 rows in "), "{table:?}");
    assert!(table.stderr.is_empty(), "{table:?}");

    let rows = lines(&cluster.run(&sql_args(JOIN, &["-o", "json"])).succeeded());
    assert_eq!(rows.iter().map(|row| row["country"].clone()).collect::<Vec<_>>(), [json!("ch"), json!("no"), json!("pe")]);
    let as_csv = |row: &Value| format!("{},{},{}\n", row["country"].as_str().unwrap(), row["n"], row["first"]);
    let csv = cluster.run(&sql_args(JOIN, &["-o", "csv"])).succeeded().stdout;
    assert_eq!(csv, format!("country,n,first\n{}", rows.iter().map(as_csv).collect::<String>()));

    // Ad-hoc queries allow `LIMIT` without `ORDER BY`.
    assert_eq!(
        lines(&cluster.run(&sql_args("SELECT 1 AS one FROM t LIMIT 3", &["-o", "json"])).succeeded()),
        vec![json!({"one": 1}); 3]
    );

    // Writing to a file, with the format taken from its extension, gives the same rows as writing to standard output.
    cluster.run(&sql_args(JOIN, &["--to", "out.parquet"])).succeeded();
    let written = read_parquet(&cluster.folder().join("out.parquet"));
    assert_eq!(written.iter().map(RecordBatch::num_rows).sum::<usize>(), 3);
    let mut command = cluster.command(&sql_args(JOIN, &["-o", "parquet"]));
    command.stdout(File::create(cluster.folder().join("piped.parquet")).unwrap());
    assert!(command.status().unwrap().success());
    assert_eq!(read_parquet(&cluster.folder().join("piped.parquet")), written);

    let plan = cluster.run(&sql_args(JOIN, &["--explain"])).succeeded().stdout;
    assert!(plan.contains("TableScan: t") && plan.contains("TableScan: c"), "{plan}");
    check_statements(&cluster);
    check_limits(&cluster);
    check_errors(&cluster);
    cluster.finish();
}

/// Checks statements from standard input, and parameters.
fn check_statements(cluster: &TestCluster) {
    let mut command = cluster.command(&["sql", "--table", "t=data/parts/", "--set", "most=2", "-o", "csv"]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(b"SELECT id FROM t\nWHERE id < $most -- few\nORDER BY id;\n").unwrap();
    assert_eq!(wait_for_output(child).succeeded().stdout, "id\n0\n1\n");
    let found = cluster.run(&sql_args(
        "SELECT '$x' AS a, $x AS b, $now > $day AS c",
        &["--set", "x=O'Neill", "--set", "day=2020-01-01", "-o", "json"],
    ));
    assert_eq!(lines(&found.succeeded()), [json!({"a": "$x", "b": "O'Neill", "c": true})]);
    let then =
        sql_args("SELECT now() = $now AS same, current_date AS day", &["--now", "2026-11-01T01:34:56+02:00", "-o", "json"]);
    assert_eq!(lines(&cluster.run(&then).succeeded()), [json!({"same": true, "day": "2026-10-31"})]);
}

fn check_limits(cluster: &TestCluster) {
    let many = "SELECT id, city FROM t ORDER BY id";
    let shown = cluster.run(&sql_args(many, &["-q"])).succeeded().stdout;
    assert!(
        shown.ends_with("\nfirst 1,000 rows shown; use --limit, or -o csv for all rows\n"),
        "{}",
        &shown[shown.len() - 200..]
    );
    assert_eq!(shown.lines().count(), 1_003);
    let count = |more: &[&str]| cluster.run(&sql_args(many, more)).succeeded().stdout.lines().count();
    assert_eq!(count(&["-o", "csv"]), 3_001);
    assert_eq!(count(&["-o", "json", "--limit", "7"]), 7);
    assert_eq!(count(&["--limit", "0"]), 3_003);
    let over = cluster.run(&sql_args(many, &["--to", "much.csv", "--max-bytes", "10KiB"]));
    assert_exit(&over, 8, "the result is larger than 10.0 KiB; select fewer columns or rows, or increase --max-bytes");
    assert!(!cluster.folder().join("much.csv").exists());
    // A closed output pipe is not an error.
    let mut child = cluster.command(&sql_args(many, &["-o", "csv"])).stdout(Stdio::piped()).spawn().unwrap();
    drop(child.stdout.take());
    assert!(child.wait().unwrap().success());
}

fn check_errors(cluster: &TestCluster) {
    let assert_fails = |sql: &str, code: i32, part: &str| assert_exit(&cluster.run(&sql_args(sql, &[])), code, part);
    assert_fails("SELECT nothing FROM t", 2, "sql: column `nothing` not found");
    assert_fails("SELECT * FROM u", 2, "sql: table `u` not found\n  hint: known tables: t, c");
    assert_fails("DROP TABLE t", 2, "`t` is a table of --table");
    assert_fails("SELECT random() AS x FROM t", 2, "random");
    assert_fails("SELECT id, CAST(city AS BIGINT) AS x FROM t", 1, "query: ");
    let outside = cluster.run(&["sql", "SELECT 1 AS x", "--table", "p=/etc/passwd"]);
    assert_exit(&outside, 2, "start the coordinator and its workers with `--allow`");
    assert_exit(&cluster.run(&sql_args("SELECT 1 AS x", &["--to", "none/out.csv"])), 3, "--to none/out.csv: ");
    assert_exit(&cluster.run(&sql_args("SELECT 1 AS x", &["--to", "out.txt"])), 2, "cannot infer the format from the extension");
    assert_exit(&cluster.run(&sql_args("SELECT 1 AS x", &["--set", "now=1"])), 2, "--set now: `now` is a built-in parameter");
    assert_exit(
        &cluster.run(&sql_args("SELECT 1 AS x", &["--now", "yesterday"])),
        2,
        "invalid timestamp `yesterday`: expected the form 2026-11-01T06:00:00Z",
    );
    let changed = "SELECT count(*) AS n FROM t WHERE id >= 0";
    assert_eq!(lines(&cluster.run(&sql_args(changed, &["-o", "json"])).succeeded()), [json!({"n": 3000})]);
}

#[test]
fn an_embedded_cluster_runs_queries() {
    let sheaf = SheafRunner::new(crate::program());
    write_data(sheaf.folder());
    let embedded = sheaf.run(&sql_args(JOIN, &["--workers", "2", "-o", "csv", "--pid-file", "pids"])).succeeded();
    assert!(embedded.stdout.starts_with("country,n,first\nch,") && embedded.stdout.lines().count() == 4, "{embedded:?}");
    for pid in std::fs::read_to_string(sheaf.folder().join("pids")).unwrap().lines() {
        assert!(!sheaf_tests::process::is_running(pid.parse().unwrap()), "worker {pid} is still running");
    }
    let marked = sheaf.run(&["sql", "\u{feff}SELECT 7 AS a", "--workers", "1", "-o", "csv"]).succeeded();
    assert_eq!(marked.stdout, "a\n7\n");
    let run_without_cluster = |flags: &[&str]| {
        let mut command = sheaf.command(&sql_args(JOIN, flags));
        // Hide the contexts of the user who runs the tests.
        command.env("SHEAF_CONFIG_DIR", sheaf.folder().join("none"));
        run_to_completion(command)
    };
    assert_eq!(run_without_cluster(&["-o", "csv"]).succeeded().stdout, embedded.stdout);
    assert_exit(&run_without_cluster(&["--namespace", "team"]), 2, "or use --workers N to start an embedded cluster");
}

/// Returns the CPU time of a process so far, in clock ticks.
fn ticks(pid: u32) -> u64 {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
    fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap()
}

#[test]
fn ctrl_c_stops_the_work() {
    let mut cluster = cluster();
    // No build finishes these 3000⁴ rows.
    let endless = "SELECT max(a.amount * b.amount + c.amount * d.amount) AS n FROM t a, t b, t c, t d";
    let nodes = [cluster.coordinator().pid(), cluster.worker(1).pid(), cluster.worker(2).pid()];
    let used = || nodes.iter().map(|pid| ticks(*pid)).sum::<u64>();
    let before = used();
    let child = cluster.command(&["sql", endless, "--table", "t=data/parts/"]);
    let child = { child }.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    wait_for("the query to run", || (used() > before + 50).then_some(()));
    send_signal(child.id(), Signal::INT);
    assert_exit(&wait_for_output(child), 130, "interrupted; the query was cancelled");
    // Wait for a tenth of a second in which the cluster uses almost no CPU time.
    wait_for("the work to stop", || {
        let before = used();
        std::thread::sleep(Duration::from_millis(100));
        (used() <= before + 2).then_some(())
    });
    cluster.finish();
}

const JOB: &str = "version: 1
name: looked-at
params: {most: 3}
tables:
  rows: data/parts/
  cities: {path: data/cities.csv, csv: {delimiter: \";\", null: NA}}
prepare: SELECT id, city, amount > 10 AS high FROM rows WHERE id < $most
columns: {target: high}
train: {algorithm: logistic_regression}
";

#[test]
fn data_head_and_schema_work_without_a_cluster() {
    let sheaf = SheafRunner::new(crate::program());
    write_data(sheaf.folder());
    sheaf.write("job.yaml", JOB);
    let head = sheaf.run(&["data", "head", "data/cities.csv", "--delimiter", ";", "--null", "NA"]).succeeded().stdout;
    let expected = concat!(
        " city   country   since\n",
        "-----------------------------\n",
        " bern   ch        1191-01-01\n",
        " lima   pe        1535-01-18\n",
        " oslo   no        NULL\n",
        "3 rows in "
    );
    assert!(head.starts_with(expected), "{head}");
    let rows = lines(&sheaf.run(&["data", "head", "data/parts", "-n", "2", "-o", "json"]).succeeded());
    assert_eq!(rows.iter().map(|row| row["id"].clone()).collect::<Vec<_>>(), [json!(0), json!(1)]);
    let prepared =
        sheaf.run(&["data", "head", "job.yaml", "--after", "prepare", "--set", "most=5", "-o", "csv"]).succeeded().stdout;
    assert!(prepared.starts_with("id,city,high\n0,") && prepared.lines().count() == 6, "{prepared}");
    let table = sheaf.run(&["data", "head", "job.yaml", "--table", "cities", "-o", "csv"]).succeeded().stdout;
    assert_eq!(table, "city,country,since\nbern,ch,1191-01-01\nlima,pe,1535-01-18\noslo,no,\n");

    let schema = sheaf.run(&["data", "schema", "data/parts/*.parquet", "-o", "json"]).succeeded().json();
    assert_eq!((schema["files"].clone(), schema["rows"].clone()), (json!(7), json!(3000)));
    assert_eq!(schema["columns"][0], json!({"name": "id", "type": "int64", "nulls": 0, "readable": true}));
    assert!(schema["columns"][2]["nulls"].as_u64().unwrap() > 0, "{schema}");
    let schema = sheaf.run(&["data", "schema", "job.yaml", "--table", "cities"]).succeeded().stdout;
    assert!(schema.contains("delimited text, 1 file, 3 rows, ") && schema.contains("\n since     date       1\n"), "{schema}");
}

const FEATURES: &str = "version: 1
name: seen
shard_rows: 64
tables: {rows: data/parts/}
prepare: SELECT id, amount, age, city, label FROM rows
columns: {target: label, key: id}
split: {by: random, test: 0.25}
features:
  - impute: {columns: age, strategy: mean}
  - standardize: amount
  - one_hot: city
train: {algorithm: logistic_regression}
write: {features: out/matrix/}
";

/// `data head --after features` shows exactly what `write.features` writes, provided that its steps are fitted on all
/// rows.
#[test]
fn feature_preview_matches_the_written_features() {
    let sheaf = SheafRunner::new(crate::program());
    write_data(sheaf.folder());
    sheaf.write("seen.yaml", FEATURES);
    sheaf.run(&["run", "seen.yaml", "--workers", "1", "--quiet"]).succeeded();
    let read = ["sql", "SELECT * FROM m ORDER BY id", "--table", "m=out/matrix/", "--workers", "1", "-o", "json", "-q"];
    let written = lines(&sheaf.run(&read).succeeded());
    let all = sheaf.run(&["data", "head", "seen.yaml", "--after", "features", "-n", "3000", "-o", "json"]).succeeded();
    assert!(all.stderr.starts_with("steps fitted on all 2,2"), "{}", all.stderr);
    let mut previewed = lines(&all);
    previewed.sort_by_key(|row| row["id"].as_i64());
    assert_eq!(previewed.len(), 3000);
    assert_eq!(previewed, written);

    let few = ["data", "head", "seen.yaml", "--after", "features", "-n", "2", "--fit-rows", "500", "-o", "csv"];
    let few = sheaf.run(&few).succeeded();
    assert!(few.stdout.starts_with("id,label,amount,age,city,segment\n") && few.stdout.lines().count() == 3, "{few:?}");
    assert!(
        few.stderr.contains("training rows among the first 500 prepared rows (--fit-rows); the job uses all rows"),
        "{few:?}"
    );

    let columns = |after: &str| {
        let schema = sheaf.run(&["data", "schema", "seen.yaml", "--after", after, "-o", "json"]).succeeded().json();
        let column = |c: &Value| ["name", "type", "role"].map(|key| c[key].as_str().unwrap().to_owned()).join(" ");
        (schema["columns"].as_array().unwrap().iter().map(column).collect::<Vec<_>>(), schema)
    };
    let (prepared, _) = columns("prepare");
    let expected = ["id int64 key", "amount float64 feature", "age float64 feature", "city utf8 feature", "label int64 target"];
    assert_eq!(prepared, expected);
    let (features, schema) = columns("features");
    let expected = [
        "id int64 key",
        "label int64 target",
        "amount float64 feature",
        "age float64 feature",
        "city utf8 feature",
        "segment utf8 segment",
    ];
    assert_eq!(features, expected);
    assert_eq!(schema["columns"][4]["encoding"], "one-hot, 5 categories");
    assert_eq!((&schema["fitted_over"]["rows"], &schema["fitted_over"]["more"]), (&json!(3000), &json!(false)));
    let table = sheaf.run(&["data", "schema", "seen.yaml", "--after", "features"]).succeeded().stdout;
    assert!(table.starts_with(" column    type      role      encoding\n"), "{table}");
}

#[test]
fn previews_report_invalid_input() {
    let sheaf = SheafRunner::new(crate::program());
    write_data(sheaf.folder());
    sheaf.write("job.yaml", JOB);
    sheaf.write("cut.parquet", "PAR1 and no more");
    sheaf.write("ragged.csv", "a,b\n1,2\n3\n");
    sheaf.write("wrong.yaml", &JOB.replace("id, city,", "id, town,"));
    std::os::unix::fs::symlink("/etc", sheaf.folder().join("data/parts/out")).unwrap();
    let assert_fails =
        |arguments: &[&str], code: i32, part: &str| assert_exit(&sheaf.run(&[&["data"], arguments].concat()), code, part);
    assert_fails(&["head", "nowhere"], 2, "no data files found at ");
    assert_fails(&["head", "cut.parquet"], 1, "not a readable Parquet file");
    assert_fails(&["head", "ragged.csv"], 1, "not readable as delimited text");
    assert_fails(&["head", "data/parts"], 2, "a symlink leads out of the allowed folders");
    assert_fails(&["schema", "data/cities.csv", "--delimiter", ";;"], 2, "invalid delimiter `;;`");
    assert_fails(&["head", "job.yaml"], 2, "the job has several tables; specify --table NAME or --after prepare (rows, cities)");
    assert_fails(&["head", "job.yaml", "--table", "towns"], 2, "the job has no table `towns`; available tables: rows, cities");
    assert_fails(&["schema", "job.yaml", "--table", "cities", "--null", "x"], 2, "--delimiter cannot be used with a job file");
    assert_fails(&["head", "data/parts", "--after", "prepare"], 2, "--after can only be used with a job file");
    assert_fails(&["schema", "data/parts", "--after", "prepare"], 2, "--after can only be used with a job file");
    assert_fails(&["head", "data/parts", "--after", "features"], 2, "--after can only be used with a job file");
    assert_fails(&["head", "job.yaml", "--after", "train"], 2, "invalid value 'train'");
    assert_fails(&["head", "job.yaml", "--after", "features", "--table", "rows"], 2, "cannot be used with");
    assert_fails(
        &["head", "job.yaml", "--after", "prepare", "--fit-rows", "9"],
        2,
        "--fit-rows can only be used with --after features",
    );
    assert_fails(&["head", "job.yaml", "--fit-rows", "9"], 2, "--after");
    assert_fails(&["head", "missing.yaml"], 3, "read job file missing.yaml");
    std::fs::remove_file(sheaf.folder().join("data/parts/out")).unwrap();
    assert_fails(&["head", "wrong.yaml", "--after", "prepare"], 2, "column `town` not found");
    assert_fails(&["head", "wrong.yaml", "--after", "prepare"], 2, "wrong.yaml:7");
    assert_fails(
        &["head", "job.yaml", "--after", "features"],
        2,
        "column `city` is utf8, which logistic_regression does not support",
    );
    sheaf.write("steps.yaml", &FEATURES.replace("standardize: amount", "standardize: amonut"));
    assert_fails(&["head", "steps.yaml", "--after", "features"], 2, "did you mean `amount`?");
    assert_fails(&["schema", "steps.yaml", "--after", "features"], 2, "steps.yaml:");
    sheaf.run(&["data", "schema", "steps.yaml", "--after", "prepare"]).succeeded();
    sheaf.write("roles.yaml", &FEATURES.replace("target: label", "target: lable"));
    assert_fails(&["schema", "roles.yaml", "--after", "prepare"], 2, "did you mean `label`?");
    sheaf.write("model.yaml", "version: 1\nname: scored\nmodel: seen@1\ntables: {rows: data/parts/}\npredict: {to: out/}\n");
    assert_fails(&["head", "model.yaml", "--after", "features"], 2, "this job reuses the features of an existing model");
}

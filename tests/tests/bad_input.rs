//! Invalid input: each case fails quickly with its documented exit code and a message that gives the location and the
//! fix. No model is published and no process is left running.
#![expect(clippy::unwrap_used, reason = "tests")]

use sheaf_tests::{SheafRunner, TestRowGenerator, write_parts, write_table};

/// A valid job. Each case breaks one part of it.
const VALID_JOB: &str = "version: 1
name: bad
tables: {rows: data/}
prepare: SELECT id, amount, age, city, flag, label FROM rows
columns: {target: label, key: id}
split: {by: random, test: 0.2}
features:
  - impute: {columns: age, strategy: mean}
  - one_hot: city
train: {algorithm: logistic_regression, l2: 0.01}
publish: {model: bad}
";

fn sheaf() -> SheafRunner {
    let sheaf = SheafRunner::new(crate::program());
    write_parts(&sheaf.folder().join("job/data"), 5, 2000);
    sheaf
}

#[track_caller]
fn assert_rejected(sheaf: &SheafRunner, job: &str, code: i32, expected_parts: &[&str]) {
    sheaf.write("job/job.yaml", job);
    let outcome = sheaf.run(&["run", "job/job.yaml", "--pid-file", "pids", "--quiet"]);
    let text = &outcome.stderr;
    assert_eq!(outcome.code, code, "{outcome:?}");
    for part in expected_parts {
        assert!(text.contains(part), "`{part}` is missing from:\n{text}");
    }
    assert!(!sheaf.folder().join(".sheaf/models").exists(), "something was published");
    for pid in std::fs::read_to_string(sheaf.folder().join("pids")).unwrap_or_default().lines() {
        assert!(!sheaf_tests::process::is_running(pid.parse().unwrap()), "worker {pid} is still running");
    }
}

fn job_with_replacement(from: &str, to: &str) -> String {
    let job = VALID_JOB.replacen(from, to, 1);
    assert_ne!(job, VALID_JOB, "`{from}` is not in the valid job");
    job
}

#[test]
fn the_valid_job_succeeds() {
    let sheaf = sheaf();
    sheaf.write("job/job.yaml", VALID_JOB);
    sheaf.run(&["run", "job/job.yaml", "--quiet"]).succeeded();
}

#[test]
fn invalid_keys_are_rejected() {
    let sheaf = sheaf();
    assert_rejected(&sheaf, &job_with_replacement("split:", "splitt:"), 2, &["splitt", "split", "job.yaml:6"]);
    assert_rejected(&sheaf, &job_with_replacement("version: 1\n", "version: 1\nname: twice\n"), 2, &["name", "job.yaml:3"]);
    assert_rejected(&sheaf, &job_with_replacement("l2: 0.01", "C: 1"), 2, &["C", "l2"]);
    assert_rejected(
        &sheaf,
        &job_with_replacement("publish:", "monitor: {drift: psi}\npublish:"),
        2,
        &["monitor.drift", "must be a map"],
    );
}

#[test]
fn invalid_columns_and_types_are_rejected() {
    let sheaf = sheaf();
    assert_rejected(&sheaf, &job_with_replacement("target: label", "target: lable"), 2, &["lable", "label"]);
    assert_rejected(&sheaf, &job_with_replacement("one_hot: city", "one_hot: town"), 2, &["town", "job.yaml:9"]);
    assert_rejected(&sheaf, &job_with_replacement("columns: age, strategy: mean", "columns: city, strategy: mean"), 2, &["city"]);
    assert_rejected(&sheaf, &job_with_replacement("  - one_hot: city\n", ""), 2, &["city", "one_hot"]);
    assert_rejected(&sheaf, &job_with_replacement("l2: 0.01", "l2: much"), 2, &["l2"]);
    assert_rejected(&sheaf, &job_with_replacement("logistic_regression", "logistic_regresion"), 2, &["logistic_regression"]);
}

#[test]
fn invalid_sql_is_rejected() {
    let sheaf = sheaf();
    assert_rejected(&sheaf, &job_with_replacement("SELECT id,", "SELEC id,"), 2, &["prepare"]);
    assert_rejected(&sheaf, &job_with_replacement("flag, label FROM", "flag, lable FROM"), 2, &["lable"]);
    assert_rejected(&sheaf, &job_with_replacement("FROM rows", "FROM rows JOIN orders USING (id)"), 2, &["orders", "rows"]);
    assert_rejected(&sheaf, &job_with_replacement("FROM rows", "FROM rows LIMIT 10"), 2, &["LIMIT", "ORDER BY"]);
    assert_rejected(
        &sheaf,
        &job_with_replacement("amount, age", "row_number() OVER () AS amount, age"),
        2,
        &["row_number", "ORDER BY"],
    );
    assert_rejected(&sheaf, &job_with_replacement("amount, age", "random() AS amount, age"), 2, &["random"]);
    assert_rejected(
        &sheaf,
        &job_with_replacement("SELECT id, amount, age, city, flag, label FROM rows", "DROP TABLE rows"),
        2,
        &["prepare"],
    );
}

#[test]
fn unusable_data_fails_the_job() {
    let sheaf = sheaf();
    assert_rejected(&sheaf, &job_with_replacement("FROM rows", "FROM rows WHERE amount < -1"), 2, &["no rows"]);
    assert_rejected(&sheaf, &job_with_replacement("age, city", "CAST(NULL AS double) AS age, city"), 1, &["age"]);
    assert_rejected(&sheaf, &job_with_replacement("FROM rows", "FROM rows WHERE label = 1"), 1, &["label", "1"]);
    assert_rejected(
        &sheaf,
        &job_with_replacement("flag, label FROM", "flag, CASE WHEN id % 7 = 0 THEN NULL ELSE label END AS label FROM"),
        1,
        &["label", "null"],
    );
    assert_rejected(&sheaf, &job_with_replacement("  - impute: {columns: age, strategy: mean}\n", ""), 1, &["age", "impute"]);
}

#[test]
fn failed_checks_and_violated_thresholds_fail_the_job() {
    let sheaf = sheaf();
    assert_rejected(&sheaf, &job_with_replacement("split:", "checks:\n  - {not_null: [age]}\nsplit:"), 8, &["age", "null"]);
    assert_rejected(&sheaf, &job_with_replacement("split:", "checks:\n  - {unique: [city]}\nsplit:"), 8, &["city"]);
    assert_rejected(
        &sheaf,
        &job_with_replacement("split:", "checks:\n  - {range: {columns: amount, max: 10}}\nsplit:"),
        8,
        &["amount"],
    );
    assert_rejected(&sheaf, &job_with_replacement("split:", "checks:\n  - {row_count: {min: 5000}}\nsplit:"), 8, &["5000"]);
    assert_rejected(
        &sheaf,
        &job_with_replacement("publish:", "evaluate: {limits: {test.auc: {min: 0.999}}}\npublish:"),
        8,
        &["test.auc", "0.999"],
    );
}

#[test]
fn damaged_files_are_rejected() {
    let sheaf = sheaf();
    let file = sheaf.folder().join("job/data/part-0.parquet");
    let bytes = std::fs::read(&file).unwrap();
    std::fs::write(&file, &bytes[..bytes.len() / 2]).unwrap();
    assert_rejected(&sheaf, VALID_JOB, 2, &["part-0.parquet"]);
    std::fs::write(&file, b"").unwrap();
    assert_rejected(&sheaf, VALID_JOB, 2, &["part-0.parquet"]);
}

#[test]
fn modifying_an_input_file_fails_the_job() {
    let sheaf = sheaf();
    let file = sheaf.folder().join("job/data/part-0.parquet");
    let job = VALID_JOB.replace("name: bad\n", "name: bad\nshard_rows: 64\n");
    sheaf.write("job/job.yaml", &job);
    let progress = sheaf.folder().join("progress.txt");
    let mut command = sheaf.command(&["run", "job/job.yaml", "--paranoid"]);
    command.stderr(std::fs::File::create(&progress).unwrap());
    let child = command.spawn().unwrap();
    let read_log = || std::fs::read_to_string(&progress).unwrap();
    sheaf_tests::process::wait_for("the first shards", || read_log().contains("fit").then_some(()));
    let size = std::fs::metadata(&file).unwrap().len() as usize;
    let mut other = TestRowGenerator::new(99);
    write_table(&file, &other.batch(size / 40), &[0]);
    let outcome = sheaf_tests::process::wait_for_output(child);
    assert_eq!(outcome.code, 1, "{}", read_log());
    assert!(read_log().contains("input changed") && read_log().contains("part-0.parquet"), "{}", read_log());
    assert!(!sheaf.folder().join(".sheaf/models").exists(), "something was published");
}

#[test]
fn nothing_outside_the_roots_is_read() {
    let sheaf = sheaf();
    std::os::unix::fs::symlink("/etc", sheaf.folder().join("job/link")).unwrap();
    std::os::unix::fs::symlink("/etc/passwd", sheaf.folder().join("job/data/linked.parquet")).unwrap();
    for path in [
        "/etc/passwd",
        "file:///etc/passwd",
        "../../../etc/passwd",
        "link/passwd",
        "data/linked.parquet",
        "http://metadata.invalid/",
        "s3://other/x.parquet",
        "data/..%2f..%2fetc/",
    ] {
        assert_rejected(&sheaf, &job_with_replacement("rows: data/", &format!("rows: \"{path}\"")), 2, &["tables"]);
    }
    std::fs::remove_file(sheaf.folder().join("job/data/linked.parquet")).unwrap();
    for (path, remedy) in [("/etc/", "--allow-root DIR"), ("s3://other/", "SHEAF_STORES")] {
        assert_rejected(&sheaf, &job_with_replacement("rows: data/", &format!("rows: \"{path}\"")), 2, &["tables", remedy]);
    }
    for sql in [
        "SELECT * FROM '/etc/passwd'",
        "SELECT * FROM \"file:///etc/passwd\"",
        "SELECT * FROM read_csv('/etc/passwd')",
        "COPY rows TO '/tmp/out.parquet'",
    ] {
        assert_rejected(
            &sheaf,
            &VALID_JOB.replace("prepare: SELECT id, amount, age, city, flag, label FROM rows", &format!("prepare: |\n  {sql}")),
            2,
            &["prepare"],
        );
    }
}

/// Paths outside the allowed directories, directly or through traversal, encoding, symlinks or globs.
const FORBIDDEN_PATHS: [&str; 9] = [
    "/etc/passwd",
    "file:///etc/passwd",
    "../../../../../../etc/passwd",
    "link/passwd",
    "s3://other/",
    "data/..%2f..%2fetc/",
    "/etc/pass*",
    "http://metadata.invalid/",
    "link*/passwd",
];

#[test]
fn nothing_outside_the_roots_is_read_by_views_and_predictions() {
    let sheaf = sheaf();
    std::os::unix::fs::symlink("/etc", sheaf.folder().join("job/link")).unwrap();
    for path in FORBIDDEN_PATHS {
        let scored = format!("publish: {{model: bad}}\npredict: {{tables: {{rows: \"{path}\"}}, to: out/}}");
        assert_rejected(&sheaf, &job_with_replacement("publish: {model: bad}", &scored), 2, &["job.yaml:12"]);
    }
    for sql in
        ["SELECT * FROM '/etc/passwd'", "SELECT * FROM \"http://metadata.invalid/\"", "SELECT * FROM read_parquet('/etc/x')"]
    {
        let view = format!("tables:\n  rows: data/\n  view:\n    sql: |\n      {sql}\nprepare");
        assert_rejected(&sheaf, &job_with_replacement("tables: {rows: data/}\nprepare", &view), 2, &["job.yaml:6"]);
        let condition = format!("publish: {{model: bad}}\npredict:\n  to: out/\n  where: |\n    id IN ({sql})\n");
        assert_rejected(&sheaf, &job_with_replacement("publish: {model: bad}", &condition), 2, &["job.yaml:14"]);
    }
    assert!(!sheaf.folder().join("job/out").exists());
}

#[test]
fn nothing_outside_the_roots_is_written() {
    let sheaf = sheaf();
    std::os::unix::fs::symlink("/etc", sheaf.folder().join("job/link")).unwrap();
    let sections = ["predict: {to", "write: {prepared", "write: {features"].into_iter().cycle();
    for (path, section) in FORBIDDEN_PATHS.into_iter().chain([".", "/", "link", "../beside"]).zip(sections) {
        assert_rejected(&sheaf, &format!("{VALID_JOB}{section}: \"{path}\"}}\n"), 2, &["job.yaml:12"]);
    }
    // A directory with files that Sheaf did not write is not replaced either.
    sheaf.write("job/mine/notes.txt", "keep me");
    assert_rejected(&sheaf, &format!("{VALID_JOB}write: {{prepared: mine/}}\n"), 2, &["cannot overwrite", "job.yaml:12"]);
    assert_eq!(std::fs::read_to_string(sheaf.folder().join("job/mine/notes.txt")).unwrap(), "keep me");
}

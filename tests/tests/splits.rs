//! Data splits in complete jobs: by time, by group, by table and stratified. The tests check which rows land in each
//! split, and that the result does not depend on the cluster.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::fmt::Write as _;

use serde_json::{Value, json};
use sheaf_tests::SheafRunner;

const JOB: &str = "version: 1
name: sales
tables: {sales: sales.csv}
columns: {key: [shop, day], time: day, target: busy}
split: SPLIT
features: [{impute: {columns: \"*\", strategy: mean}}, {target_encode: {columns: kind}}]
train: {algorithm: logistic_regression, l2: 0.01}
evaluate: {metrics: [auc, log_loss]}
";

/// Writes the sales of twenty shops on a hundred days, starting on January 1, 2026.
fn sheaf() -> SheafRunner {
    let sheaf = SheafRunner::new(crate::program());
    let mut rows = String::from("shop,day,kind,visitors,busy\n");
    for day in 0..100 {
        let (month, first) = [(1, 0), (2, 31), (3, 59), (4, 90)].into_iter().rev().find(|(_, first)| day >= *first).unwrap();
        for shop in 0..20 {
            let visitors = (shop * 37 + day * 11) % 90;
            let busy = u8::from(visitors + (shop * day) % 23 > 60);
            writeln!(rows, "{shop},2026-{month:02}-{:02},k{},{visitors},{busy}", day - first + 1, (shop + day) % 4).unwrap();
        }
    }
    sheaf.write("sales.csv", &rows);
    sheaf
}

fn run(sheaf: &SheafRunner, split: &str, more: &[&str]) -> Value {
    sheaf.write("job.yaml", &JOB.replace("SPLIT", split));
    sheaf.run_job("job.yaml", "store", more).json()
}

#[test]
fn time_split_tests_on_the_newest_rows_and_backtests_on_earlier_ones() {
    let sheaf = sheaf();
    let split = "{by: time, test: 10d, gap: 2d, folds: 3}";
    let one = run(&sheaf, split, &["--workers", "1"]);
    assert_eq!(one["rows"]["test"], 200, "{one:#}");
    assert_eq!(one["rows"]["train"], 88 * 20);
    assert_eq!(one["folds"]["rows"], json!([200, 200, 200]));
    assert_eq!(one["folds"]["from"], json!(["2026-02-28", "2026-03-10", "2026-03-20"]));
    let three = run(&sheaf, split, &["--workers", "3", "--threads", "2"]);
    assert_eq!((&one["model"]["sha256"], &one["folds"]), (&three["model"]["sha256"], &three["folds"]));

    let dates = run(&sheaf, "{by: time, validation: 2026-03-01, test: 2026-04-01}", &["--workers", "1"]);
    assert_eq!((&dates["rows"]["train"], &dates["rows"]["validation"]), (&json!(59 * 20), &json!(31 * 20)));
    let shares = run(&sheaf, "{by: time, test: 0.25}", &["--workers", "1"]);
    assert_eq!((&shares["rows"]["train"], &shares["rows"]["test"]), (&json!(75 * 20), &json!(25 * 20)));
}

#[test]
fn empty_time_split_reports_the_date_range() {
    let sheaf = sheaf();
    sheaf.write("job.yaml", &JOB.replace("SPLIT", "{by: time, test: 200d}"));
    let failed = sheaf.run(&["run", "job.yaml", "--workers", "1"]);
    assert_eq!(failed.code, 2, "{}", failed.stderr);
    assert!(
        failed.stderr.contains("no rows are left for training: the data ranges from 2026-01-01 to 2026-04-10"),
        "{}",
        failed.stderr
    );
}

#[test]
fn splits_by_group_and_by_table() {
    let sheaf = sheaf();
    let groups = run(&sheaf, "{by: group, column: shop, test: 0.3}", &["--workers", "1"]);
    assert_eq!(groups["rows"]["test"].as_u64().unwrap() % 100, 0, "whole shops: {}", groups["rows"]);
    let text = std::fs::read_to_string(sheaf.folder().join("sales.csv")).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    sheaf.write("old.csv", &lines[..1601].join("\n"));
    sheaf.write("new.csv", &[&lines[..1], &lines[1601..]].concat().join("\n"));
    let job =
        JOB.replace("{sales: sales.csv}", "{old: old.csv, new: new.csv}").replace("SPLIT", "{by: tables, train: old, test: new}");
    sheaf.write("tables.yaml", &job);
    let tables = sheaf.run_job("tables.yaml", "store", &["--workers", "2"]).json();
    assert_eq!((&tables["rows"]["train"], &tables["rows"]["test"]), (&json!(1600), &json!(400)));
}

#[test]
fn a_stratified_split_takes_the_same_share_of_every_class() {
    let sheaf = SheafRunner::new(crate::program());
    let class = |i: u32| match (i % 50, i % 10) {
        (0, _) => "seldom",
        (_, 0) => "rare",
        _ => "common",
    };
    let rows: String = (0..1000).map(|i| format!("{i},{},{}.5\n", class(i), (i * 37) % 101)).collect();
    sheaf.write("a.csv", &format!("id,kind,x\n{rows}"));
    let job = "version: 1
name: strata
shard_rows: 100
tables: {a: a.csv}
columns: {key: id, target: kind}
split: {by: stratified, test: 0.2, folds: 4}
train: {algorithm: logistic_regression, task: multiclass, l2: 0.1}
write: {features: features/}
";
    sheaf.write("job.yaml", job);
    let one = sheaf.run_job("job.yaml", "one", &["--workers", "1"]).json();
    assert_eq!(one["rows"]["test"], 200, "{}", one["rows"]);
    assert_eq!(one["folds"]["rows"], json!([200, 200, 200, 200]));
    let counts =
        "SELECT kind, count(*) FILTER (WHERE segment = 'test') AS test, count(*) AS n FROM f GROUP BY kind ORDER BY kind";
    let found = sheaf.run(&["sql", "--workers", "1", "--table", "f=features/", "-o", "csv", counts]).succeeded();
    assert_eq!(found.stdout.replace('\r', ""), "kind,test,n\ncommon,180,900\nrare,16,80\nseldom,4,20\n");
    let three = sheaf.run_job("job.yaml", "three", &["--workers", "3", "--threads", "2"]).json();
    assert_eq!((&one["model"]["sha256"], &one["folds"]), (&three["model"]["sha256"], &three["folds"]));

    let job = format!("{job}features: [{{one_hot: kind}}]\n");
    sheaf.write(
        "number.yaml",
        &job.replace("target: kind", "target: x").replace("logistic", "linear").replace("task: multiclass, ", ""),
    );
    let failed = sheaf.run(&["run", "number.yaml", "--workers", "1"]);
    assert!(failed.stderr.contains("`x` has the value 0.5, but a stratified split needs class labels"), "{}", failed.stderr);
}

#[test]
fn backtests_are_shown_by_date() {
    let sheaf = sheaf();
    sheaf.write("job.yaml", &JOB.replace("SPLIT", "{by: time, test: 10d, gap: 2d, folds: 2}"));
    let shown = sheaf.run(&["run", "job.yaml", "--workers", "1", "--report", "report.html"]).succeeded().stdout;
    let page = std::fs::read_to_string(sheaf.folder().join("report.html")).unwrap();
    for date in ["2026-03-10", "2026-03-20"] {
        for text in [&shown, &page] {
            assert!(text.lines().any(|line| line.contains(date) && line.contains("200") && line.contains("0.")), "{text}");
        }
    }
    assert!(page.contains("test begins at 2026-04-01; 2 folds"), "{page}");
}

#[test]
fn gap_precedes_both_validation_and_test() {
    let result = run(&sheaf(), "{by: time, test: 10d, validation: 30d, gap: 7d}", &["--workers", "1"]);
    let rows = ["train", "validation", "test"].map(|split| result["rows"][split].as_u64().unwrap());
    assert_eq!(rows, [46 * 20, 30 * 20, 10 * 20]);
}

#[test]
fn folds_partition_the_training_rows_of_table_and_column_splits() {
    let sheaf = sheaf();
    let sizes = |result: &Value| serde_json::from_value::<Vec<u64>>(result["folds"]["rows"].clone()).unwrap();
    let views = "{sales: sales.csv, early: {sql: SELECT * FROM sales WHERE shop < 16}, late: {sql: SELECT * FROM sales WHERE shop \
         >= 16}}";
    let job = JOB.replace("{sales: sales.csv}", views).replace("SPLIT", "{by: tables, train: early, test: late, folds: 3}");
    sheaf.write("job.yaml", &job);
    let tables = sizes(&sheaf.run_job("job.yaml", "store", &["--workers", "1"]).json());
    assert!(tables.iter().sum::<u64>() == 1600 && tables.iter().all(|rows| (433..633).contains(rows)), "{tables:?}");

    let split = "{by: column, column: part, folds: 2}
shard_rows: 500
prepare: SELECT *, CASE WHEN shop < 16 THEN 'train' ELSE 'test' END AS part FROM sales";
    sheaf.write("job.yaml", &JOB.replace("SPLIT", split).replace("time: day", "group: shop"));
    let [one, two] = ["1", "2"].map(|workers| sheaf.run_job("job.yaml", workers, &["--workers", workers]).json());
    let groups = sizes(&one);
    assert!(groups.iter().sum::<u64>() == 1600 && groups.iter().all(|rows| rows.is_multiple_of(100)), "whole shops: {groups:?}");
    assert_eq!((&one["model"]["sha256"], &one["folds"]), (&two["model"]["sha256"], &two["folds"]));
}

#[test]
fn a_random_split_keeps_the_rows_of_a_group_together() {
    let sheaf = sheaf();
    sheaf.write("job.yaml", &JOB.replace("SPLIT", "{by: random, test: 0.5}").replace("time: day", "group: shop"));
    let shown = sheaf.run(&["data", "head", "job.yaml", "--after", "features", "-n", "200", "-o", "json"]).succeeded().stdout;
    let rows: Vec<Value> = shown.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(["train", "test"].iter().all(|segment| rows.iter().any(|row| row["segment"] == *segment)), "{shown}");
    assert!(rows.iter().all(|a| rows.iter().all(|b| a["shop"] != b["shop"] || a["segment"] == b["segment"])), "{shown}");
}

//! Data checks in complete jobs: look-ahead leakage, SQL checks, foreign keys and freshness.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::fmt::Write as _;

use sheaf_tests::process::SheafRunner;

/// A job with features in handwritten SQL. `OPENED` is a placeholder for the predicate that prevents leakage and is
/// easy to forget.
const JOB: &str = "version: 1
name: churn
tables:
  months: {path: months.csv, time: as_of}
  tickets: {path: tickets.csv, time: opened}
prepare: |
  SELECT m.customer, m.as_of, m.churned, count(t.opened) AS tickets, max(t.minutes) AS longest,
    m.customer % 7 AS region
  FROM months m LEFT JOIN tickets t ON t.who = m.customer AND t.opened >= m.as_of - INTERVAL '90 days' OPENED
  GROUP BY m.customer, m.as_of, m.churned
columns: {key: [customer, as_of], time: as_of, target: churned}
split: {by: random, test: 0.3}
features: [{impute: {columns: \"*\", strategy: median}}]
train: {algorithm: logistic_regression, l2: 0.01}
";

const OPENED: &str = "AND t.opened < m.as_of";

fn write_tables(sheaf: &SheafRunner) {
    let (mut months, mut tickets) = (String::from("customer,as_of,churned\n"), String::from("who,opened,minutes\n"));
    for customer in 0..60 {
        for month in 2..6 {
            writeln!(months, "{customer},2026-0{month}-01,{}", (customer * 7 + month) % 5 / 3).unwrap();
        }
        for n in 0..customer % 9 {
            let day = (customer * 31 + n * 47) % 160;
            writeln!(tickets, "{customer},2026-0{}-{:02}T10:00:00Z,{}", day / 28 + 1, day % 28 + 1, (customer + n * 13) % 50)
                .unwrap();
        }
    }
    sheaf.write("months.csv", &months);
    sheaf.write("tickets.csv", &tickets);
}

#[test]
#[ignore = "full tier"]
fn look_ahead_check_names_the_leaking_features() {
    let sheaf = SheafRunner::new(crate::program());
    write_tables(&sheaf);
    sheaf.write("right.yaml", &JOB.replace("OPENED", OPENED));
    let result = sheaf.run_job("right.yaml", "right", &["--workers", "2"]).json();
    let check = &result["checks"][0];
    assert_eq!((check["name"].as_str(), check["passed"].as_bool()), (Some("no_look_ahead"), Some(true)), "{check}");
    assert_eq!(check["rows"], 240, "{check}");

    sheaf.write("wrong.yaml", &JOB.replace("OPENED", ""));
    let failed = sheaf.run(&["run", "wrong.yaml", "--workers", "2"]);
    assert_ne!(failed.code, 0);
    println!("{}\n{}", failed.stdout, failed.stderr);
    let output = format!("{}{}", failed.stdout, failed.stderr);
    assert!(
        output.contains("`tickets` depends on future data in") && output.contains("`longest` depends on future data in"),
        "{output}"
    );
    assert!(!output.contains("`region` depends on"), "{output}");
    let count: u32 =
        failed.stderr.split("`tickets` depends on future data in ").nth(1).unwrap().split(' ').next().unwrap().parse().unwrap();
    let share = format!("in {count} of 240 rows ({:.2} %)", 100.0 * f64::from(count) / 240.0);
    assert!((1..240).contains(&count) && failed.stderr.contains(&share), "{output}");
    let is_example = |line: &str| line.contains("2026-0") && line.contains(" → ");
    assert!(output.lines().any(is_example), "expected an example row with both of its values: {output}");
}

/// One seed; the long form is `SHEAF_SEEDS=50 cargo test -p sheaf-tests raise_no_alarm -- --ignored`.
#[test]
#[ignore = "full tier"]
fn examples_without_a_leak_raise_no_alarm() {
    let seeds: u64 = std::env::var("SHEAF_SEEDS").map_or(1, |seeds| seeds.parse().unwrap());
    let churn = ("churn", "100", include_str!("../../examples/churn/job.yaml"), "");
    let demand = ("demand", "4", include_str!("../../examples/demand/job.yaml"), "\ntrain: {algorithm: linear_regression}");
    for seed in (0..seeds).map(|seed| seed.to_string()) {
        for (name, rows, job, more) in [churn, demand] {
            let sheaf = SheafRunner::new(crate::program());
            sheaf.run(&["data", "generate", name, "--rows", rows, "--seed", &seed, "--out", "data", "--quiet"]).succeeded();
            // Cut the job off after its checks, because only a forecast needs a learner.
            sheaf.write("job.yaml", &format!("{}{more}\n", job.split_once("\nsplit:").unwrap().0));
            let result = sheaf.run_job("job.yaml", "store", &["--workers", "1"]).json();
            let check = result["checks"].as_array().unwrap().iter().find(|check| check["name"] == "no_look_ahead").unwrap();
            assert!(check["passed"] == true && check["rows"].as_u64() > Some(0), "{name}, seed {seed}: {check}");
            assert!(!result["warnings"].to_string().contains("later values"), "{}", result["warnings"]);
        }
    }
}

#[test]
fn sql_checks_without_result_rows_pass() {
    let sheaf = SheafRunner::new(crate::program());
    let rows: String = (0..20).map(|i| format!("{},{i}\n", i % 5)).collect();
    sheaf.write("a.csv", &format!("k,v\n{rows}"));
    let checks = "checks:
  - sql: SELECT k, count(*) AS n FROM a GROUP BY k HAVING count(*) > 100
  - sql: SELECT a.k FROM a JOIN a b ON a.k = b.k AND a.v > b.v + 100
  - sql: SELECT k FROM a WHERE v > 1000
";
    sheaf.write("job.yaml", &format!("version: 1\nname: c\ntables: {{a: a.csv}}\n{checks}"));
    let result = sheaf.run_job("job.yaml", "store", &["--workers", "1"]).json();
    let passed: Vec<bool> = result["checks"].as_array().unwrap().iter().filter_map(|check| check["passed"].as_bool()).collect();
    assert_eq!(passed, [true; 3], "{}", result["checks"]);
}

#[test]
fn foreign_key_and_freshness_checks_report_violations() {
    let sheaf = SheafRunner::new(crate::program());
    sheaf.write("customers.csv", "id,name\na,A\nb,B\n");
    sheaf.write("orders.csv", "id,customer,at\n1,a,2020-01-01\n2,b,2020-01-02\n3,z,2020-01-03\n4,,2020-01-04\n");
    let checks = "checks:
  - {foreign_key: {columns: customer, to: customers, key: id}}
  - {foreign_key: {columns: id, to: orders, key: customer}, table: customers}
  - {freshness: {column: at, within: 36500d}}
  - {freshness: {column: at, within: 2d}, table: orders}
";
    let checks = checks.replace("}\n", ", severity: warn}\n");
    sheaf.write("job.yaml", &format!("version: 1\nname: c\ntables: {{customers: customers.csv, orders: orders.csv}}\n{checks}"));
    let result = sheaf.run_job("job.yaml", "store", &["--workers", "2"]).json();
    let found =
        result["checks"].as_array().unwrap().iter().map(|check| (check["name"].as_str().unwrap(), check["passed"] == true));
    let expected =
        [("foreign_key(customer)", false), ("foreign_key(id)", true), ("freshness(at)", true), ("freshness(at) #2", false)];
    assert_eq!(found.collect::<Vec<_>>(), expected, "{}", result["checks"]);
    assert_eq!(result["checks"][0]["violations"], 1, "{}", result["checks"]);
}

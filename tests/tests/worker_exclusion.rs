//! Worker exclusion: a worker that cannot read the data is excluded and others take over its work, so that no job or
//! query fails because of it.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::Path;
use std::sync::Arc;

use sheaf_errors::DiagnosticCode;
use sheaf_tests::chaos::SmallDisk;
use sheaf_tests::cluster::WorkerLaunchOptions;
use sheaf_tests::{ClusterOptions, TestCluster, write_parts};

const JOB: &str = "version: 1
name: shared
seed: 3
shard_rows: 64
tables: {rows: data/}
prepare: SELECT id, amount, age, city, label FROM rows WHERE amount < 300
columns: {target: label, key: id}
checks:
  - {not_null: [amount, label]}
split: {by: random, test: 0.2}
features:
  - impute: {columns: age, strategy: median}
  - one_hot: city
train: {algorithm: logistic_regression, l2: 0.001}
publish: {model: shared}
";

/// Starts a cluster with `good` workers that may read the data, followed by `blind` workers that may not.
fn cluster(good: usize, blind: usize) -> TestCluster {
    let mut cluster = TestCluster::start(Path::new(crate::program()), ClusterOptions::workers(good));
    cluster.allow_warnings(&[DiagnosticCode::WorkerExcluded, DiagnosticCode::ShardFailed]);
    for number in good + 1..=good + blind {
        cluster.start_worker_with(number, WorkerLaunchOptions { deny_data_access: true, ..WorkerLaunchOptions::default() });
        cluster.wait_joined(number);
    }
    write_parts(&cluster.folder().join("data"), 11, 3000);
    cluster.write("job.yaml", JOB);
    // This variant has an aggregation, so its rows are prepared by a distributed query.
    cluster.write(
        "grouped.yaml",
        &JOB.replace(
            "SELECT id, amount, age, city, label FROM rows WHERE amount < 300",
            "SELECT id, max(amount) AS amount, max(age) AS age, max(city) AS city, max(label) AS label FROM rows GROUP BY id",
        ),
    );
    cluster
}

#[test]
fn workers_without_read_access_do_not_fail_jobs_or_queries() {
    let mut cluster = cluster(1, 2);
    for file in ["job.yaml", "grouped.yaml"] {
        let expected = {
            let mut healthy = self::cluster(1, 0);
            let job = healthy.submit(file, &[]);
            let model = healthy.wait_model(&job);
            healthy.finish();
            model
        };
        for _ in 0..3 {
            let job = cluster.submit(file, &[]);
            assert_eq!(cluster.wait_model(&job), expected, "{file}");
        }
    }
    let status = cluster.run(&["cluster", "status"]).succeeded().stdout;
    assert!(status.contains("is excluded") && status.contains("outside the allowed folders"), "{status}");
    for _ in 0..6 {
        let outcome = cluster.run(&[
            "sql",
            "SELECT city, count(*) AS n FROM rows GROUP BY city ORDER BY city",
            "--table",
            "rows=data",
            "-o",
            "csv",
        ]);
        assert!(outcome.succeeded().stdout.lines().count() > 2);
    }
    cluster.finish();
}

#[test]
fn job_fails_with_the_reason_if_no_worker_has_access() {
    let mut cluster = cluster(1, 2);
    assert!(cluster.terminate_worker(1).success());
    let job = cluster.submit("job.yaml", &[]);
    let shown = cluster.wait_end(&job);
    assert_eq!(shown["state"], "failed");
    assert!(shown["error"].as_str().unwrap().contains("outside the allowed folders"), "{shown:#}");
    let outcome = cluster.run(&["sql", "SELECT sum(amount) FROM rows", "--table", "rows=data"]);
    assert!(outcome.code == 1 && outcome.stderr.contains("outside the allowed folders"), "{}", outcome.stderr);
    assert!(!outcome.stderr.contains("DataFusionError"), "{}", outcome.stderr);
    cluster.finish();
}

#[test]
fn worker_without_the_data_mount_is_excluded_and_reported() {
    if !SmallDisk::probe_or_skip() {
        return;
    }
    let mut cluster = cluster(1, 0);
    cluster.allow_warnings(&[DiagnosticCode::SchemaReadMoved]);
    let job = cluster.submit("job.yaml", &[]);
    let expected = cluster.wait_model(&job);
    let empty = Arc::new(SmallDisk::new(&cluster.folder().join("data"), 1 << 20));
    cluster.start_worker_with(2, WorkerLaunchOptions { disk: Some(empty), ..WorkerLaunchOptions::default() });
    cluster.wait_joined(2);
    let query = ["sql", "SELECT count(amount) > 0 AS any FROM rows", "--table", "rows=data", "-o", "csv"];
    let status = cluster.wait_until("a task on the worker without the directory", |cluster| {
        assert_eq!(cluster.run(&query).succeeded().stdout, "any\ntrue\n");
        Some(cluster.run(&["cluster", "status"]).succeeded().stdout).filter(|status| status.contains("excluded from queries"))
    });
    assert!(status.contains("not available on this machine"), "{status}");
    let job = cluster.submit("job.yaml", &[]);
    assert_eq!(cluster.wait_model(&job), expected);
    cluster.finish();
}

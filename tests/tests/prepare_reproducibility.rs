//! Reproducibility of joins, windows and floating-point sums: the model hash is the same for any number of workers,
//! threads and partitions, and any memory limit.
//!
//! The amounts are chosen so that a different summation order would change the result.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeMap;

use sheaf_tests::process::run_to_completion;
use sheaf_tests::shop::ShopDataset;
use sheaf_tests::{ClusterShape, SheafRunner};

fn sheaf(shop: ShopDataset) -> SheafRunner {
    let sheaf = SheafRunner::new(crate::program());
    shop.write(&sheaf.folder().join("data"));
    sheaf.write("job.yaml", &shop.job("shop"));
    sheaf
}

/// Runs the job on each shape, checks the number of prepared rows, and returns the model hashes.
fn hashes(shop: ShopDataset, shapes: &[ClusterShape]) -> BTreeMap<String, String> {
    let sheaf = sheaf(shop);
    let mut hashes = BTreeMap::new();
    for (number, shape) in shapes.iter().enumerate() {
        let outcome = shape.run_job(&sheaf, "job.yaml", &format!("store-{number}"), &[]);
        let result = outcome.json();
        assert_eq!(result["rows"]["prepared"], shop.events, "{shape}: {result:#}");
        assert!(result["training"]["loss"].as_array().unwrap().len() > 5, "training took no steps: {result:#}");
        hashes.insert(shape.to_string(), outcome.sha256());
    }
    hashes
}

#[track_caller]
fn assert_all_equal(hashes: &BTreeMap<String, String>) {
    let first = hashes.values().next().unwrap();
    assert!(hashes.values().all(|hash| hash == first), "{hashes:#?}");
}

#[test]
fn one_hash_on_one_and_three_workers() {
    let shop = ShopDataset { customers: 100, orders: 1500, events: 2000 };
    assert_all_equal(&hashes(shop, &ClusterShape::contrasting_pair()));
}

#[test]
#[ignore = "full tier"]
fn one_hash_for_any_number_of_workers_and_threads_and_any_memory() {
    // A query has as many partitions as the cluster has threads, which ranges from 1 to 24 over these shapes.
    let more = ClusterShape::combinations(&[1, 2], &[1, 8], &["64MiB".to_owned()]);
    assert_all_equal(&hashes(ShopDataset::default(), &[&ClusterShape::all()[..], &more].concat()));
}

/// The input is small, so the query starts as one task. Its output rows are long, however, and only fit in memory one
/// bucket at a time.
#[test]
fn query_too_large_for_one_task_falls_back_to_a_shuffle() {
    let sheaf = SheafRunner::new(crate::program());
    sheaf.write(
        "t.csv",
        &format!("id,x,label\n{}", (0..10_000).map(|n| format!("{n},{},{}\n", n % 7, n % 3 / 2)).collect::<String>()),
    );
    let job = "version: 1
name: long
tables: {t: t.csv}
prepare: SELECT id, x, label, repeat(CAST(id + 10000 AS VARCHAR), 600) AS note FROM (SELECT DISTINCT * FROM t)
columns: {target: label, key: id, ignore: note}
train: {algorithm: logistic_regression, l2: 0.01}
";
    sheaf.write("job.yaml", job);
    let run = |memory: &str| {
        let shape = ["--workers", "1", "--threads", "1", "--memory", memory];
        let mut command = sheaf.command(&[&["run", "job.yaml", "--store", memory, "-o", "json"], &shape[..]].concat());
        command.env("SHEAF_LOG", "info");
        let outcome = run_to_completion(command).succeeded();
        (outcome.sha256(), outcome.stderr.contains("needs more memory than one task has"))
    };
    let (model, outgrew) = run("4GiB");
    assert!(!outgrew);
    assert_eq!(run("64MiB"), (model, true));
}

//! Random queries on clusters of different shapes must return the same rows as DuckDB. For longer runs, use
//! `cargo run -p sheaf-tests --features tools --bin queries`.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::PathBuf;

use sheaf_tests::Shape;
use sheaf_tests::queries::gate::{self, Options};

/// Runs the first `count` queries of one seed, each in one process and on one of the clusters.
fn compare_with_duckdb(count: u64, shapes: &[Shape]) {
    let program = PathBuf::from(env!("CARGO_BIN_EXE_sheaf-under-test"));
    let options = Options { program, seed: 1, first: 0, count, shapes: shapes.to_vec(), spread: true, reduced: 3, save_to: None };
    let report = gate::run(&options);
    println!("{report}");
    report.verdict().unwrap();
}

#[test]
fn forty_random_queries_match_duckdb_on_one_and_three_workers() {
    compare_with_duckdb(40, &Shape::two());
}

#[test]
#[ignore = "full tier"]
fn three_hundred_random_queries_match_duckdb_on_every_cluster_shape() {
    compare_with_duckdb(300, &Shape::all());
}

//! Two hundred random statements on clusters of different shapes: the rows are those of DuckDB. The long form is
//! `cargo run -p sheaf-tests --features tools --bin queries`.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::path::PathBuf;

use sheaf_tests::Shape;
use sheaf_tests::queries::gate::{self, Options};

#[test]
fn random_statements_have_one_answer() {
    let program = PathBuf::from(env!("CARGO_BIN_EXE_sheaf-under-test"));
    let options = Options { program, seed: 1, first: 0, count: 300, shapes: Shape::all().to_vec(), spread: true, reduced: 3 };
    let report = gate::run(&options);
    println!("{report}");
    report.verdict().unwrap();
}

/// A filter was lost, an estimate failed, a stage gave its rows twice, and a join over a union gave none.
#[test]
fn what_planners_know_of_rows_changes_no_answer() {
    for (seed, first) in [(61, 151), (61, 1174), (62, 2360), (62, 5368)] {
        let program = PathBuf::from(env!("CARGO_BIN_EXE_sheaf-under-test"));
        let shapes = vec![Shape { workers: 2, threads: 1, memory: "4GiB".into() }];
        gate::run(&Options { program, seed, first, count: 1, shapes, spread: false, reduced: 0 }).verdict().unwrap();
    }
}

/// The scheduler exchanged or swapped these joins below sorts, windows and unions: rows were lost, repeated or out of order.
#[test]
fn joins_that_the_scheduler_would_plan_anew_keep_their_rows() {
    for (first, workers) in [(355, 2), (142, 1), (396, 1), (444, 1), (1059, 1), (2000, 2)] {
        let program = PathBuf::from(env!("CARGO_BIN_EXE_sheaf-under-test"));
        let shapes = vec![Shape { workers, threads: 1, memory: "4GiB".into() }];
        gate::run(&Options { program, seed: 51, first, count: 1, shapes, spread: false, reduced: 0 }).verdict().unwrap();
    }
}

/// With little memory these outer joins sort. Two conditions are null whatever the rows are; the third reads a column without nulls.
#[test]
fn conditions_hold_in_joins_that_sort() {
    for (first, threads) in [(1696, 1), (2705, 2), (1052, 2)] {
        let program = PathBuf::from(env!("CARGO_BIN_EXE_sheaf-under-test"));
        let shapes = vec![Shape { workers: 1, threads, memory: "64MiB".into() }];
        gate::run(&Options { program, seed: 71, first, count: 1, shapes, spread: false, reduced: 0 }).verdict().unwrap();
    }
}

//! Regression tests for wrong query results that the random queries found. Each case in `tests/regressions` stores its SQL,
//! its tables and its cluster shape.

use std::path::Path;

use sheaf_tests::queries::duckdb::DuckDb;
use sheaf_tests::queries::regression::RegressionCase;
use sheaf_tests::queries::stock_datafusion;

/// Runs every case in one directory of `tests/regressions`, which must hold at least `at_least` cases.
fn check_cases(topic: &str, at_least: usize) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("regressions").join(topic);
    let program = Path::new(crate::program());
    let cases = stock_datafusion::list_tables(&folder);
    assert!(cases.len() >= at_least, "cases are missing in {}: {cases:?}", folder.display());
    let mut duckdb = DuckDb::start();
    let folders = cases.iter().map(|name| folder.join(name));
    let differences: Vec<String> =
        folders.flat_map(|case| RegressionCase::load(&case).find_differences(&case, program, &mut duckdb)).collect();
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}

#[test]
fn optimizer_assumptions_do_not_change_results() {
    check_cases("optimizer", 4);
}

#[test]
fn joins_that_ballista_replans_keep_their_rows() {
    check_cases("replanned_joins", 6);
}

#[test]
fn sort_merge_joins_apply_their_filters() {
    check_cases("sort_merge_joins", 3);
}

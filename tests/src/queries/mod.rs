//! Differential testing of SQL queries.
//!
//! Sheaf's results are compared with those of reference implementations: single-process DataFusion, DuckDB and the
//! TPC-H specification. This module provides the test tables, the fixed and randomly generated statements, and a result
//! comparison that reports the differences.

pub mod alone;
pub mod answer;
pub mod asked;
pub mod duckdb;
pub mod gate;
pub mod plain;
pub mod random;
pub mod readings;
pub mod regression;
pub mod report;
pub mod smallest;
pub mod specified;
pub mod statements;
pub mod tables;

pub use answer::Answer;
pub use plain::{Plain, Settings};
pub use statements::Statement;

/// Runs the statements through both functions. Returns a message for each statement whose results differ, or that fails
/// on either side.
pub fn disagreements(
    statements: &[Statement],
    mut expected: impl FnMut(&Statement) -> Result<Answer, String>,
    mut got: impl FnMut(&Statement) -> Result<Answer, String>,
) -> Vec<String> {
    let mut judge = |statement: &Statement| {
        let expected = expected(statement).map_err(|e| format!("the reference failed: {e}"))?;
        let got = got(statement).map_err(|e| format!("the query failed: {e}"))?;
        expected.compare(&got, statement.ordered)
    };
    let judged = statements.iter().map(|statement| (&statement.name, judge(statement)));
    let told = |(name, judged): (&String, Result<(), String>)| judged.err().map(|why| format!("{name}: {why}"));
    // Print each failure immediately, because one statement may crash the cluster that the later ones need.
    judged.filter_map(told).inspect(|failure| println!("{failure}")).collect()
}

//! The report of a differential test run.

use std::collections::BTreeMap;
use std::fmt;

/// The maximum percentage of rejected statements. With more, the test would compare too few results.
const MAX_REJECTED_PERCENT: usize = 10;

/// A statement with an incorrect result.
#[derive(Debug, Clone)]
pub struct QueryMismatch {
    /// The number of the statement.
    pub number: u64,
    /// The system that ran it: a cluster shape or "one process".
    pub target: String,
    /// The original statement.
    pub original_sql: String,
    /// The minimized statement, or the original if it was not minimized.
    pub minimized_sql: String,
    /// Whether stock DataFusion agrees with Sheaf on the minimized statement.
    pub datafusion_verdict: &'static str,
    /// A description of the mismatch.
    pub description: String,
}

/// The results of a differential test run.
#[derive(Debug)]
pub struct DifferentialReport {
    seed: u64,
    /// The number of executions, summed over all targets.
    pub executed: usize,
    /// The number of rejections, by error message.
    pub rejected: BTreeMap<String, usize>,
    /// The incorrect results.
    pub differences: Vec<QueryMismatch>,
}

impl DifferentialReport {
    pub(super) fn new(seed: u64) -> Self {
        Self { seed, executed: 0, rejected: BTreeMap::new(), differences: Vec::new() }
    }

    /// Counts a rejection. Names in backticks are masked, so that similar messages are grouped.
    pub(super) fn record_rejection(&mut self, message: &str) {
        let first = message.lines().next().unwrap_or_default();
        let parts = first.split('`').enumerate().map(|(at, part)| if at % 2 == 1 { "…" } else { part });
        *self.rejected.entry(parts.collect::<Vec<_>>().join("`")).or_default() += 1;
    }

    /// Records a mismatch and prints it immediately.
    pub(super) fn record_mismatch(&mut self, difference: QueryMismatch) {
        println!("seed {}, {difference}\n", self.seed);
        self.differences.push(difference);
    }

    /// Checks that every result was correct and that few statements were rejected.
    ///
    /// # Errors
    /// Returns a message that names the failed condition.
    pub fn check(&self) -> Result<(), String> {
        let rejected: usize = self.rejected.values().sum();
        match self.differences.len() {
            0 if rejected * 100 <= self.executed * MAX_REJECTED_PERCENT => Ok(()),
            0 => Err(format!("{rejected} of {} statements were rejected, so too few results were compared", self.executed)),
            wrong => Err(format!("{wrong} of {} results are incorrect", self.executed)),
        }
    }
}

impl fmt::Display for QueryMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "statement {}, {}: {}", self.number, self.target, self.minimized_sql)?;
        write!(f, "  {}\n  {}\n  original statement: {}", self.description, self.datafusion_verdict, self.original_sql)
    }
}

impl fmt::Display for DifferentialReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count: usize = self.rejected.values().sum();
        write!(f, "{} executed, {count} rejected, {} incorrect", self.executed, self.differences.len())?;
        let mut rejections: Vec<_> = self.rejected.iter().collect();
        rejections.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
        rejections.into_iter().try_for_each(|(why, count)| write!(f, "\n{count:7} rejected: {why}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn more_than_ten_percent_rejections_fail_the_run() {
        let mut report = DifferentialReport { executed: 100, ..DifferentialReport::new(1) };
        (0..10).for_each(|at| report.record_rejection(&format!("sql: no column `c{at}`\n  hint: …")));
        assert_eq!(report.rejected, BTreeMap::from([("sql: no column `…`".to_owned(), 10)]));
        report.check().unwrap();
        report.record_rejection("another");
        assert!(report.check().unwrap_err().contains("11 of 100"));
    }
}

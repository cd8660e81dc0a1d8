//! The report of a differential test run.

use std::collections::BTreeMap;
use std::fmt;

/// The maximum percentage of rejected statements. With more, the test would compare too few results.
const MOST_REFUSED: usize = 10;

/// A statement with an incorrect result.
#[derive(Debug, Clone)]
pub struct Difference {
    /// The number of the statement.
    pub number: u64,
    /// The system that ran it: a cluster shape or "one process".
    pub who: String,
    /// The original statement.
    pub asked: String,
    /// The minimized statement, or the original if it was not minimized.
    pub smallest: String,
    /// Whether stock DataFusion agrees with Sheaf on the minimized statement.
    pub plain: &'static str,
    /// A description of the mismatch.
    pub what: String,
}

/// The results of a differential test run.
#[derive(Debug)]
pub struct Report {
    seed: u64,
    /// The number of executions, summed over all targets.
    pub asked: usize,
    /// The number of rejections, by error message.
    pub refused: BTreeMap<String, usize>,
    /// The incorrect results.
    pub differences: Vec<Difference>,
}

impl Report {
    pub(super) fn new(seed: u64) -> Self {
        Self { seed, asked: 0, refused: BTreeMap::new(), differences: Vec::new() }
    }

    /// Counts a rejection. Names in backticks are masked, so that similar messages are grouped.
    pub(super) fn refuse(&mut self, why: &str) {
        let first = why.lines().next().unwrap_or_default();
        let parts = first.split('`').enumerate().map(|(at, part)| if at % 2 == 1 { "…" } else { part });
        *self.refused.entry(parts.collect::<Vec<_>>().join("`")).or_default() += 1;
    }

    /// Records a mismatch and prints it immediately.
    pub(super) fn differ(&mut self, difference: Difference) {
        println!("seed {}, {difference}\n", self.seed);
        self.differences.push(difference);
    }

    /// Checks that every result was correct and that few statements were rejected.
    ///
    /// # Errors
    /// Returns a message that names the failed condition.
    pub fn verdict(&self) -> Result<(), String> {
        let refused: usize = self.refused.values().sum();
        match self.differences.len() {
            0 if refused * 100 <= self.asked * MOST_REFUSED => Ok(()),
            0 => Err(format!("{refused} of {} statements were rejected, so too few results were compared", self.asked)),
            wrong => Err(format!("{wrong} of {} results are incorrect", self.asked)),
        }
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "statement {}, {}: {}", self.number, self.who, self.smallest)?;
        write!(f, "  {}\n  {}\n  original statement: {}", self.what, self.plain, self.asked)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count: usize = self.refused.values().sum();
        write!(f, "{} executed, {count} rejected, {} incorrect", self.asked, self.differences.len())?;
        let mut refused: Vec<_> = self.refused.iter().collect();
        refused.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
        refused.into_iter().try_for_each(|(why, count)| write!(f, "\n{count:7} rejected: {why}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_refusals_fail_as_a_wrong_answer_does() {
        let mut report = Report { asked: 100, ..Report::new(1) };
        (0..10).for_each(|at| report.refuse(&format!("sql: no column `c{at}`\n  hint: …")));
        assert_eq!(report.refused, BTreeMap::from([("sql: no column `…`".to_owned(), 10)]));
        report.verdict().unwrap();
        report.refuse("another");
        assert!(report.verdict().unwrap_err().contains("11 of 100"));
    }
}

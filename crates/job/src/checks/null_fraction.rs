//! The `null_fraction` check: limits the fraction of nulls in each column.

use serde::Deserialize;
use sheaf_learn::parameter::{PART, Unsaid, row};

use super::{Arguments, Asks, COLUMNS, Kind, Plan, Scope, Test, Verdict, its_rows, planned};
use crate::features::step::as_written;

pub const KIND: Kind = Kind {
    name: "null_fraction",
    doc: "the fraction of nulls in each column does not exceed a maximum",
    keys: &[COLUMNS, row("max", PART, Unsaid::Needed, "maximum allowed fraction of nulls")],
    same: &["missing_fraction"],
    keep: as_written,
    about: its_rows,
    plan: planned::<NullFraction>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NullFraction {
    columns: Vec<String>,
    max: f64,
}

impl Arguments for NullFraction {
    fn plan(self, scope: &mut Scope<'_>) -> Plan {
        let (columns, max) = (scope.columns(&self.columns, |_| true, "columns of a supported type"), self.max);
        let asks = columns.iter().map(|column| (column.clone(), Test::Null(column.clone()))).collect();
        Plan::new(Asks::Rows(asks), move |counted| {
            let share = |nulls: u64| nulls as f64 / counted.rows.max(1) as f64;
            let many = || columns.iter().zip(&counted.broken).filter(|(_, nulls)| share(**nulls) > max);
            let words = |(column, nulls): (&String, &u64)| {
                let found = 100.0 * share(*nulls);
                format!("`{column}` is null in {found:.3} % of {} rows, more than {} %", counted.rows, 100.0 * max)
            };
            Verdict {
                violations: many().map(|(_, nulls)| nulls).sum(),
                message: many().map(words).collect::<Vec<_>>().join("; "),
            }
        })
    }
}

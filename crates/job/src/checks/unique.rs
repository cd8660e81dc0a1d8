//! `unique`: no two rows agree in all columns.

use super::{Arguments, Asks, COLUMNS, Kind, Plan, Scope, Verdict, its_rows};
use crate::features::step::as_written;

pub const KIND: Kind = Kind {
    name: "unique",
    doc: "no two rows agree in all these columns; rows without a value in one of them are not looked at",
    keys: &[COLUMNS],
    same: &["is_unique", "expect_column_values_to_be_unique"],
    keep: as_written,
    about: its_rows,
    plan: super::planned::<Unique>,
};

#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
struct Unique {
    columns: Vec<String>,
}

impl Arguments for Unique {
    fn plan(self, scope: &mut Scope<'_>) -> Plan {
        let columns = scope.columns(&self.columns, |_| true, "plain columns");
        let names = columns.iter().map(|column| format!("`{column}`")).collect::<Vec<_>>().join(", ");
        Plan::new(Asks::Repeated(columns), move |counted| {
            let violations = counted.broken.iter().sum();
            Verdict { violations, message: format!("{names} repeats in {violations} of {} rows", counted.rows) }
        })
    }
}

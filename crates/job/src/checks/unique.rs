//! The `unique` check: no two rows may have the same values in the given columns.

use super::{Arguments, Asks, COLUMNS, Kind, Plan, Scope, Verdict, its_rows};
use crate::features::step::as_written;

pub const KIND: Kind = Kind {
    name: "unique",
    doc: "no two rows have the same values in all of these columns; rows with a null in any of them are ignored",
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
        let columns = scope.columns(&self.columns, |_| true, "columns of a supported type");
        let names = columns.iter().map(|column| format!("`{column}`")).collect::<Vec<_>>().join(", ");
        Plan::new(Asks::Repeated(columns), move |counted| {
            let violations = counted.broken.iter().sum();
            Verdict { violations, message: format!("duplicate values of {names} in {violations} of {} rows", counted.rows) }
        })
    }
}

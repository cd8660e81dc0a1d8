//! The `not_null` check: columns must not contain nulls.

use super::{Arguments, COLUMNS, Columns, Kind, Plan, Scope, Test, its_rows, planned};
use crate::features::step::as_written;

pub const KIND: Kind = Kind {
    name: "not_null",
    doc: "no value is null",
    keys: &[COLUMNS],
    same: &["non_null", "expect_column_values_to_not_be_null"],
    keep: as_written,
    about: its_rows,
    plan: planned::<Columns>,
};

impl Arguments for Columns {
    fn plan(self, scope: &mut Scope<'_>) -> Plan {
        let columns = scope.columns(&self.columns, |_| true, "columns of a supported type");
        let say = |column: &str, broken, rows| format!("`{column}` has {broken} nulls in {rows} rows");
        Plan::each(&columns, |column| Test::Null(column.clone()), say)
    }
}

//! The `range` check: numeric values must be within bounds.

use serde::Deserialize;

use super::{Arguments, COLUMNS, Kind, MAX, MIN, Plan, Scope, Test, bounded, bounds, its_rows, planned};
use crate::features::Type;

pub const KIND: Kind = Kind {
    name: "range",
    doc: "every value is within the bounds (inclusive); nulls are ignored, and NaN fails",
    keys: &[COLUMNS, MIN, MAX],
    same: &["between", "expect_column_values_to_be_between"],
    keep: bounded,
    about: its_rows,
    plan: planned::<Within>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Within {
    columns: Vec<String>,
    min: Option<f64>,
    max: Option<f64>,
}

impl Arguments for Within {
    fn plan(self, scope: &mut Scope<'_>) -> Plan {
        let Within { columns, min, max } = self;
        let columns = scope.columns(&columns, Type::is_number, "numeric columns");
        let allowed = bounds(min.map(|m| m.to_string()), max.map(|m| m.to_string()));
        let say = move |column: &str, broken, rows| format!("`{column}` is not {allowed} in {broken} of {rows} rows");
        Plan::each(&columns, |column| Test::Outside { column: column.clone(), min, max }, say)
    }
}

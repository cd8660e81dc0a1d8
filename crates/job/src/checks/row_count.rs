//! The `row_count` check: the number of rows must be within bounds.

use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};

use super::{Arguments, Asks, Kind, Plan, Scope, Verdict, bounded, bounds, its_rows, planned};

pub const KIND: Kind = Kind {
    name: "row_count",
    doc: "the number of rows is within the bounds",
    keys: &[
        row("min", Range::Whole(0, u64::MAX), Unsaid::Depends("none"), "minimum number of rows").same(&["min_value"]),
        row("max", Range::Whole(0, u64::MAX), Unsaid::Depends("none"), "maximum number of rows").same(&["max_value"]),
    ],
    same: &["rows", "expect_table_row_count_to_be_between"],
    keep: bounded,
    about: its_rows,
    plan: planned::<RowCount>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RowCount {
    min: Option<u64>,
    max: Option<u64>,
}

impl Arguments for RowCount {
    fn plan(self, _: &mut Scope<'_>) -> Plan {
        let RowCount { min, max } = self;
        Plan::new(Asks::Rows(Vec::new()), move |counted| {
            let rows = counted.rows;
            let outside = min.is_some_and(|min| rows < min) || max.is_some_and(|max| rows > max);
            let allowed = bounds(min.map(|m| m.to_string()), max.map(|m| m.to_string()));
            Verdict { violations: u64::from(outside), message: format!("{rows} rows, which is not {allowed}") }
        })
    }
}

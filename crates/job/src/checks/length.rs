//! The `length` check: string lengths must be within bounds.

use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};

use super::{Arguments, COLUMNS, Kind, Plan, Scope, Test, bounded, bounds, its_rows, planned, quoted};
use crate::features::Type;

pub const KIND: Kind = Kind {
    name: "length",
    doc: "the length of every string is within the bounds; nulls are ignored",
    keys: &[
        COLUMNS,
        row("min", Range::Whole(0, u32::MAX as u64), Unsaid::Depends("none"), "minimum number of characters"),
        row("max", Range::Whole(0, u32::MAX as u64), Unsaid::Depends("none"), "maximum number of characters"),
    ],
    same: &["expect_column_value_lengths_to_be_between"],
    keep: bounded,
    about: its_rows,
    plan: planned::<Length>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Length {
    columns: Vec<String>,
    min: Option<u64>,
    max: Option<u64>,
}

impl Arguments for Length {
    fn plan(self, scope: &mut Scope<'_>) -> Plan {
        let Length { columns, min, max } = self;
        let columns = scope.columns(&columns, |ty| ty == Type::Text, "string columns");
        let (least, most) = (min.unwrap_or(0), max.unwrap_or(i64::MAX as u64));
        let test = |column: &String| Test::True(format!("character_length({}) NOT BETWEEN {least} AND {most}", quoted(column)));
        let allowed = bounds(min.map(|m| m.to_string()), max.map(|m| m.to_string()));
        Plan::each(&columns, test, move |column, broken, rows| {
            format!("the length of `{column}` is not {allowed} in {broken} of {rows} rows")
        })
    }
}

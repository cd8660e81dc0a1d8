//! The `freshness` check: the most recent row must not exceed a maximum age.

use serde::Deserialize;
use serde_json::Value;
use sheaf_learn::parameter::{Range, Unsaid, row};

use super::{About, Arguments, Asks, Kind, PREPARED, Plan, Scope, Test, Verdict, planned, quoted};
use crate::features::step::{Refusal, Written};
use crate::length::Length;

pub const KIND: Kind = Kind {
    name: "freshness",
    doc: "the latest timestamp in a column is recent enough, relative to the time the job was submitted",
    keys: &[
        row("column", Range::Text("a column"), Unsaid::Needed, "the timestamp or date column").same(&["loaded_at_field"]),
        row("within", Range::Text("a duration, such as 2d or 12h"), Unsaid::Needed, "maximum age of the latest timestamp").same(&["max_age"]),
    ],
    same: &["recency", "fresh"],
    keep,
    about: |args, table| match Freshness::deserialize(args) {
        Ok(fresh) => About::Query(fresh.query(table.unwrap_or(PREPARED))),
        Err(_) => About::Rows,
    },
    plan: planned::<Freshness>,
};

fn keep(written: Written) -> Result<Value, Refusal> {
    match written.get("within").and_then(Value::as_str).and_then(Length::read) {
        Some(_) => Ok(Value::Object(written)),
        None => Err(("within", "`within` is not a valid duration", "use a duration such as `2d`, `12h` or `30min`")),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Freshness {
    column: String,
    within: String,
}

impl Freshness {
    /// Returns a query that produces one row if the latest timestamp is too old or missing, and no rows otherwise.
    fn query(&self, table: &str) -> String {
        let (newest, within) = (format!("max({})", quoted(&self.column)), Length::read(&self.within));
        let within = within.map(|length| length.sql).unwrap_or_default();
        format!(
            "SELECT newest FROM (SELECT {newest} AS newest FROM {}) WHERE newest IS NULL OR newest < now() - INTERVAL '{within}'",
            quoted(table)
        )
    }
}

impl Arguments for Freshness {
    fn plan(self, _: &mut Scope<'_>) -> Plan {
        Plan::new(Asks::Rows(vec![(String::new(), Test::Row)]), move |counted| Verdict {
            violations: counted.rows,
            message: format!("the latest `{}` is more than {} old", self.column, self.within),
        })
    }
}

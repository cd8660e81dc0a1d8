//! The `foreign_key` check: referential integrity against another table.

use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};

use super::{About, Arguments, Asks, COLUMNS, Kind, PREPARED, Plan, Scope, Test, Verdict, planned, quoted};
use crate::features::step::as_written;

pub const KIND: Kind = Kind {
    name: "foreign_key",
    doc: "every combination of values in these columns exists in another table; nulls are ignored",
    keys: &[
        COLUMNS,
        row("to", Range::Text("a table"), Unsaid::Needed, "the referenced table").same(&["references"]),
        row("key", Range::Columns, Unsaid::Depends("same as `columns`"), "the referenced columns, in the same order as `columns`")
            .same(&["field", "to_columns"]),
    ],
    same: &["references", "relationships"],
    keep: as_written,
    about: |args, table| match ForeignKey::deserialize(args) {
        Ok(key) => About::Query(key.query(table.unwrap_or(PREPARED))),
        Err(_) => About::Rows,
    },
    plan: planned::<ForeignKey>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ForeignKey {
    columns: Vec<String>,
    to: String,
    #[serde(default)]
    key: Option<Vec<String>>,
}

impl ForeignKey {
    fn pairs(&self) -> impl Iterator<Item = (&String, &String)> {
        self.columns.iter().zip(self.key.as_ref().unwrap_or(&self.columns))
    }

    /// Returns a query for the rows that have no match in the referenced table.
    fn query(&self, table: &str) -> String {
        let known: Vec<String> = self.columns.iter().map(|column| format!("child.{} IS NOT NULL", quoted(column))).collect();
        let same: Vec<String> =
            self.pairs().map(|(column, key)| format!("parent.{} = child.{}", quoted(key), quoted(column))).collect();
        format!(
            "SELECT * FROM {} AS child WHERE {} AND NOT EXISTS (SELECT 1 FROM {} AS parent WHERE {})",
            quoted(table),
            known.join(" AND "),
            quoted(&self.to),
            same.join(" AND ")
        )
    }
}

impl Arguments for ForeignKey {
    fn plan(self, scope: &mut Scope<'_>) -> Plan {
        if self.pairs().count() != self.key.as_ref().unwrap_or(&self.columns).len() || self.pairs().count() != self.columns.len()
        {
            scope.error("`columns` and `key` have different lengths", "list one column of the referenced table in `key` for each entry in `columns`");
        }
        let names = self.columns.iter().map(|column| format!("`{column}`")).collect::<Vec<_>>().join(", ");
        Plan::new(Asks::Rows(vec![(String::new(), Test::Row)]), move |counted| Verdict {
            violations: counted.rows,
            message: format!("rows whose {names} is not in `{}`: {}", self.to, counted.rows),
        })
    }
}

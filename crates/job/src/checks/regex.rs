//! The `regex` check: strings must match a regular expression.

use ::regex::Regex;
use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};

use super::{Arguments, COLUMNS, Kind, Plan, Scope, Test, its_rows, literal, planned, quoted};
use crate::features::Type;
use crate::features::step::as_written;

pub const KIND: Kind = Kind {
    name: "regex",
    doc: "every string contains a match of the pattern; nulls are ignored",
    keys: &[
        COLUMNS,
        row(
            "pattern",
            Range::Text("a regular expression"),
            Unsaid::Needed,
            "the pattern, in the syntax of Rust's `regex` crate; anchor it with `^` and `$` to match the entire string",
        )
        .same(&["regex", "match"]),
    ],
    same: &["matches", "expect_column_values_to_match_regex"],
    keep: as_written,
    about: its_rows,
    plan: planned::<Matching>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Matching {
    columns: Vec<String>,
    pattern: String,
}

impl Arguments for Matching {
    fn plan(self, scope: &mut Scope<'_>) -> Plan {
        let columns = scope.columns(&self.columns, |ty| ty == Type::Text, "string columns");
        if let Err(error) = Regex::new(&self.pattern) {
            // The last line of the error describes the problem. The lines before it show the position.
            let why = error.to_string();
            let why = why.lines().last().unwrap_or_default().trim().trim_start_matches("error: ");
            scope.error(format!("`{}` is not a valid regular expression: {why}", self.pattern), "escape special characters with a backslash to match them literally");
        }
        let pattern = literal(&self.pattern);
        let test = |column: &String| Test::True(format!("NOT regexp_like({}, {pattern})", quoted(column)));
        let Matching { pattern: shown, .. } = self;
        Plan::each(&columns, test, move |column, broken, rows| {
            format!("`{column}` does not match `{shown}` in {broken} of {rows} rows")
        })
    }
}

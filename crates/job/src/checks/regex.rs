//! `regex`: texts that match a pattern.

use ::regex::Regex;
use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};

use super::{Arguments, COLUMNS, Kind, Plan, Scope, Test, its_rows, literal, planned, quoted};
use crate::features::Type;
use crate::features::step::as_written;

pub const KIND: Kind = Kind {
    name: "regex",
    doc: "the pattern is found in every text; null passes",
    keys: &[
        COLUMNS,
        row(
            "pattern",
            Range::Text("a regular expression"),
            Unsaid::Needed,
            "as Rust's `regex` has them; `^` and `$` tie it to the ends",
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
        let columns = scope.columns(&self.columns, |ty| ty == Type::Text, "text");
        if let Err(error) = Regex::new(&self.pattern) {
            // The last line says what is wrong, those before it where.
            let why = error.to_string();
            let why = why.lines().last().unwrap_or_default().trim().trim_start_matches("error: ");
            scope.error(format!("`{}` is no pattern: {why}", self.pattern), "put a backslash before signs that mean themselves");
        }
        let pattern = literal(&self.pattern);
        let test = |column: &String| Test::True(format!("NOT regexp_like({}, {pattern})", quoted(column)));
        let Matching { pattern: shown, .. } = self;
        Plan::each(&columns, test, move |column, broken, rows| {
            format!("`{column}` does not match `{shown}` in {broken} of {rows} rows")
        })
    }
}

//! The `sql` check: a custom SQL assertion.
//!
//! The SQL is a predicate that must not be false in any row, a query that must return no rows, or a query whose single
//! value must be within bounds.

use serde::Deserialize;
use serde_json::Value;
use sheaf_learn::parameter::{Range, Unsaid, row};

use super::{About, Arguments, Asks, Kind, MAX, MIN, Plan, Scope, Test, Verdict, bounds, planned};
use crate::features::step::{Refusal, Written};

pub const KIND: Kind = Kind {
    name: "sql",
    doc: "a SQL condition is not false in any row, a query returns no rows, or a query's single value is within the bounds; queries may read `prepared` and any table",
    keys: &[
        row("text", Range::Sql, Unsaid::Needed, "a row-wise condition, or a query").same(&["condition", "expression", "query"]),
        MIN,
        MAX,
    ],
    same: &["expression", "expression_is_true"],
    keep,
    about: |args, _| match args["text"].as_str() {
        Some(text) if is_query(text) => About::Query(text.to_owned()),
        _ => About::Rows,
    },
    plan: planned::<Text>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Text {
    text: String,
    #[serde(default)]
    min: Option<f64>,
    #[serde(default)]
    max: Option<f64>,
}

/// Returns whether `text` is a query rather than a predicate.
fn is_query(text: &str) -> bool {
    let first = text.trim_start_matches(|c: char| c.is_whitespace() || c == '(');
    let word = first.split(|c: char| !c.is_ascii_alphabetic()).next().unwrap_or_default();
    ["select", "with", "values"].iter().any(|begins| word.eq_ignore_ascii_case(begins))
}

fn keep(written: Written) -> Result<Value, Refusal> {
    let query = written.get("text").and_then(Value::as_str).is_some_and(is_query);
    let bounded = ["min", "max"].iter().any(|key| written.get(*key).is_some_and(Value::is_number));
    match !query && bounded {
        true => Err(("min", "`min` and `max` cannot be used with a condition", "bounds require a query that returns a single value: `sql: SELECT count(*) …`")),
        false => Ok(Value::Object(written)),
    }
}

impl Arguments for Text {
    fn plan(self, scope: &mut Scope<'_>) -> Plan {
        let Text { text, min, max } = self;
        if !is_query(&text) {
            scope.condition(&text);
            let condition = Test::True(format!("NOT ({text})"));
            return Plan::new(Asks::Rows(vec![(String::new(), condition)]), move |counted| {
                let violations = counted.broken.iter().sum();
                Verdict { violations, message: format!("`{text}` is false in {violations} of {} rows", counted.rows) }
            });
        }
        if min.is_none() && max.is_none() {
            return Plan::new(Asks::Rows(vec![(String::new(), Test::Row)]), |counted| Verdict {
                violations: counted.rows,
                message: format!("the query returned {} rows", counted.rows),
            });
        }
        let value =
            scope.frame.cols.first().filter(|col| scope.frame.cols.len() == 1 && col.ty().is_some_and(|ty| ty.is_number()));
        let Some(value) = value.map(|col| col.name.clone()) else {
            scope.error("the query must return a single numeric column", "select one column: SELECT count(*) FROM prepared WHERE …");
            return Plan::new(Asks::Rows(Vec::new()), |_| Verdict::default());
        };
        let allowed = bounds(min.map(|m| m.to_string()), max.map(|m| m.to_string()));
        let tests = [Test::Outside { column: value.clone(), min, max }, Test::Null(value.clone())];
        Plan::new(Asks::Rows(tests.map(|test| (value.clone(), test)).into()), move |counted| match counted.rows {
            1 => Verdict { violations: counted.broken.iter().sum(), message: format!("`{value}` is not {allowed}") },
            rows => Verdict { violations: 1, message: format!("the query returned {rows} rows instead of a single value") },
        })
    }
}

//! Checks: named predicates over the rows of a table. A kind is a file and a line: it says what breaks a row, and what the
//! counts come to. Pure: whoever has rows counts.

mod foreign_key;
mod freshness;
mod in_set;
mod length;
pub mod no_look_ahead;
mod not_null;
mod null_fraction;
mod range;
mod regex;
mod row_count;
mod sql;
mod unique;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sheaf_learn::parameter::{Param as Key, Range, Unsaid, row};

use crate::features::frame::{Col, Frame};
use crate::features::step::{Refusal, Written};
use crate::features::{Sql, Type};
use crate::{JobError, Param};

/// All kinds of check.
pub const KINDS: &[Kind] = &[
    not_null::KIND,
    null_fraction::KIND,
    range::KIND,
    in_set::KIND,
    regex::KIND,
    length::KIND,
    unique::KIND,
    foreign_key::KIND,
    row_count::KIND,
    freshness::KIND,
    sql::KIND,
    no_look_ahead::KIND,
];

/// A kind of check as people write it, and what becomes of it.
pub struct Kind {
    /// Name in job files.
    pub name: &'static str,
    /// When it holds.
    pub doc: &'static str,
    /// What it takes. Where nothing but the first must be said, that alone will do.
    pub keys: &'static [Key],
    /// What other tools call it: taken for it, with a note.
    pub same: &'static [&'static str],
    /// Makes of what was written what a job keeps.
    pub keep: fn(Written) -> Result<Value, Refusal>,
    /// Which rows it is about, with the table that the check names.
    pub about: fn(&Value, Option<&str>) -> About,
    /// Says what is counted, and notes every error: [`planned`] of its arguments.
    pub plan: fn(&Value, &mut Scope<'_>) -> Result<Plan, serde_json::Error>,
}

impl fmt::Debug for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Kind").field("name", &self.name).finish_non_exhaustive()
    }
}

/// Which rows a check is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum About {
    /// Prepared rows, or those of the table that the check names.
    Rows,
    /// Those that this query gives; it may read `prepared` and every table.
    Query(String),
    /// Prepared rows beside what they would have been at earlier dates.
    Past(no_look_ahead::Past),
}

/// What queries of checks call the prepared rows.
pub const PREPARED: &str = "prepared";

/// The columns of a check; the first key of most.
pub const COLUMNS: Key = row("columns", Range::Columns, Unsaid::Needed, "names, `*`, `prefix_*` and `-name`").same(&["column"]);

/// The kind of a name, ours or another tool's.
pub fn called(name: &str) -> Option<&'static Kind> {
    KINDS.iter().find(|kind| kind.name == name || kind.same.contains(&name))
}

/// What makes a row count.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Test {
    /// It is there.
    Row,
    /// The column is null (NaN is a value here).
    Null(String),
    /// The number is below `min`, above `max` or NaN; nulls do not count.
    Outside {
        /// The column.
        column: String,
        /// Smallest allowed value.
        min: Option<f64>,
        /// Largest allowed value.
        max: Option<f64>,
    },
    /// This row-wise SQL condition is true.
    True(String),
}

/// What is counted for a check.
#[derive(Debug, Clone, PartialEq)]
pub enum Asks {
    /// Rows that break it, column by column; a condition over several has no name.
    Rows(Vec<(String, Test)>),
    /// Rows that agree in all these columns with one before them.
    Repeated(Vec<String>),
}

/// The counts: rows that were looked at, and those that break the check, in the order of what was asked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Counted {
    /// Rows.
    pub rows: u64,
    /// Broken ones.
    pub broken: Vec<u64>,
}

/// What counts come to. The check holds where nothing violates it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Values that break it.
    pub violations: u64,
    /// What is wrong, for people.
    pub message: String,
}

type Judge = dyn Fn(&Counted) -> Verdict + Send + Sync;

/// A check over known columns.
#[derive(Clone)]
pub struct Plan {
    /// What is counted.
    pub asks: Asks,
    judge: Arc<Judge>,
}

impl Plan {
    /// Counts, and what is made of them.
    pub fn new(asks: Asks, judge: impl Fn(&Counted) -> Verdict + Send + Sync + 'static) -> Self {
        Self { asks, judge: Arc::new(judge) }
    }

    /// A test of each column; `say` tells of a column that breaks it in so many of so many rows.
    pub fn each(
        columns: &[String],
        test: impl Fn(&String) -> Test,
        say: impl Fn(&str, u64, u64) -> String + Send + Sync + 'static,
    ) -> Self {
        let names = columns.to_vec();
        Self::new(Asks::Rows(columns.iter().map(|column| (column.clone(), test(column))).collect()), move |counted| {
            let broken = names.iter().zip(&counted.broken).filter(|(_, rows)| **rows > 0);
            let (violations, words): (Vec<u64>, Vec<String>) =
                broken.map(|(column, rows)| (*rows, say(column, *rows, counted.rows))).unzip();
            Verdict { violations: violations.iter().sum(), message: words.join("; ") }
        })
    }

    /// What the counts come to.
    pub fn judge(&self, counted: &Counted) -> Verdict {
        (self.judge)(counted)
    }
}

/// The columns that a check is about, and what is wrong with it.
pub struct Scope<'a> {
    /// Columns of the table.
    pub frame: &'a Frame,
    /// Plans conditions.
    pub sql: &'a dyn Sql,
    /// Parameters of the job, which conditions may use.
    pub params: &'a BTreeMap<String, Param>,
    /// Columns with a role.
    pub beside: Vec<String>,
    /// Place of the check: `checks[2].range`.
    pub path: String,
    /// Every error so far.
    pub errors: Vec<JobError>,
}

impl Scope<'_> {
    /// Names of the columns that patterns mean; a named one that does not fit is an error.
    pub fn columns(&mut self, patterns: &[String], fits: impl Fn(Type) -> bool, takes: &str) -> Vec<String> {
        let fits = |col: &Col| col.ty().is_some_and(&fits);
        let mut selected = self.frame.select(&self.path, patterns, fits, takes);
        self.errors.append(&mut selected.errors);
        for col in selected.picked.iter().filter_map(|name| self.frame.get(name)).filter(|col| !fits(col)) {
            let message = format!("column `{}` is {}; this check takes {takes}", col.name, col.kind.name());
            self.errors.push(JobError::at(&self.path, message).hint("cast it in `prepare`, or remove it from the check"));
        }
        selected.picked
    }

    /// Notes an error.
    pub fn error(&mut self, message: impl Into<String>, hint: impl Into<String>) {
        self.errors.push(JobError::at(&self.path, message).hint(hint));
    }

    /// Notes it if a text is no row-wise SQL condition over these columns.
    pub fn condition(&mut self, text: &str) {
        match self.sql.plan(&self.path, text, &self.frame.inputs(), self.params) {
            Ok(planned) if planned.ty == Type::Bool => {}
            Ok(planned) => {
                let message = format!("`{text}` is {}, not a condition", planned.ty.name());
                self.error(message, "write a comparison, for example amount > 0");
            }
            Err(error) => self.errors.push(error),
        }
    }
}

/// The arguments of a kind in its own type.
trait Arguments: DeserializeOwned {
    fn plan(self, scope: &mut Scope<'_>) -> Plan;
}

/// What most kinds are about.
fn its_rows(_: &Value, _: Option<&str>) -> About {
    About::Rows
}

fn planned<A: Arguments>(args: &Value, scope: &mut Scope<'_>) -> Result<Plan, serde_json::Error> {
    Ok(A::deserialize(args)?.plan(scope))
}

/// Arguments of kinds that take columns and nothing else.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Columns {
    columns: Vec<String>,
}

/// Least and greatest value, both allowed.
const MIN: Key = row(
    "min",
    Range::Number(std::ops::Bound::Unbounded, std::ops::Bound::Unbounded),
    Unsaid::Depends("none"),
    "the least that is allowed",
)
.same(&["min_value", "ge"]);
const MAX: Key = row(
    "max",
    Range::Number(std::ops::Bound::Unbounded, std::ops::Bound::Unbounded),
    Unsaid::Depends("none"),
    "the most that is allowed",
)
.same(&["max_value", "le"]);

/// Refuses bounds that are not there or are crossed.
fn bounded(written: Written) -> Result<Value, Refusal> {
    let bound = |key: &str| written.get(key).and_then(Value::as_f64);
    match (bound("min"), bound("max")) {
        (None, None) => Err(("min", "the check has no bound", "give `min`, `max` or both")),
        (Some(min), Some(max)) if min > max => Err(("min", "`min` is above `max`", "change places")),
        _ => Ok(Value::Object(written)),
    }
}

/// Bounds in words.
fn bounds(min: Option<String>, max: Option<String>) -> String {
    match (min, max) {
        (Some(min), Some(max)) => format!("between {min} and {max}"),
        (Some(min), None) => format!("at least {min}"),
        (None, Some(max)) => format!("at most {max}"),
        (None, None) => "bounded".into(),
    }
}

/// A column in SQL.
fn quoted(column: &str) -> String {
    format!("\"{}\"", column.replace('"', "\"\""))
}

/// A text in SQL.
fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_holds_what_it_says() {
        for (i, kind) in KINDS.iter().enumerate() {
            assert!(!kind.doc.is_empty() && !kind.keys.is_empty());
            for name in kind.same.iter().chain([&kind.name]) {
                assert_eq!(called(name).map(|found| found.name), Some(kind.name), "{name}");
                assert!(KINDS[..i].iter().all(|other| other.name != *name && !other.same.contains(name)), "{name}");
            }
        }
    }

    #[test]
    fn names_and_texts_cannot_leave_their_quotes() {
        assert_eq!((quoted("a\"b"), literal("it's")), ("\"a\"\"b\"".to_owned(), "'it''s'".to_owned()));
    }
}

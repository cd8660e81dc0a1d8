//! Data quality checks: named predicates over the rows of a table.
//!
//! Each kind of check is one file plus one entry in [`KINDS`]. It defines which rows to count and how to turn the
//! counts into a verdict. This module does not read data; the caller does the counting.

mod foreign_key;
mod freshness;
mod in_set;
mod length;
pub mod no_look_ahead;
mod not_null;
mod null_fraction;
pub mod outcome;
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
use sheaf_errors::JobError;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, ParameterSpec, define_parameter};
use sheaf_sql_spec::SqlQuery;
use sheaf_table_spec::feature_type::FeatureType;
use sheaf_table_spec::{JobParam, quote_identifier, quote_literal};

pub(crate) use self::sql::is_query;
use crate::features::SqlExpressionPlanner;
use crate::features::schema::{FeatureColumn, FeatureSchema};
use crate::features::step::{ArgumentError, ParsedArguments};

/// All kinds of check.
pub const KINDS: &[CheckDefinition] = &[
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

/// The definition of a kind of check: its syntax in job files and its planning function.
pub struct CheckDefinition {
    /// Name in job files.
    pub name: &'static str,
    /// User-facing description of the condition under which the check passes.
    pub doc: &'static str,
    /// The specification of each parameter. If only the first one is required, its value may be given without the key.
    pub keys: &'static [ParameterSpec],
    /// Names that other tools use for this check. They are accepted with a note.
    pub aliases: &'static [&'static str],
    /// Validates the parsed arguments and converts them to the form stored in the job.
    pub normalize: fn(ParsedArguments) -> Result<Value, ArgumentError>,
    /// Returns the rows to check, given the arguments and the check's `table`.
    pub input: fn(&Value, Option<&str>) -> CheckInput,
    /// Plans the counts and records all errors. This is [`plan_check`] for the check's argument type.
    pub plan: fn(&Value, &mut CheckPlanner<'_>) -> Result<CheckPlan, serde_json::Error>,
}

impl fmt::Debug for CheckDefinition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CheckDefinition").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The rows that a check runs on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CheckInput {
    /// The prepared rows (the result of the job's `prepare` query), or the rows of the table that the check names.
    Rows,
    /// The result of this query, which may read `prepared` and any table.
    Query(String),
    /// The prepared rows, compared with their values as of earlier dates.
    PointInTime(no_look_ahead::LookAheadCheck),
}

/// The `columns` parameter, which is the first parameter of most checks.
pub const COLUMNS: ParameterSpec = define_parameter(
    "columns",
    ParameterRange::Columns,
    ParameterDefault::Required,
    "column names or patterns: `*`, `prefix_*`, and `-name` to exclude a column",
)
.with_aliases(&["column"]);

/// Looks up a kind of check by name or alias.
pub fn find_check(name: &str) -> Option<&'static CheckDefinition> {
    KINDS.iter().find(|kind| kind.name == name || kind.aliases.contains(&name))
}

/// A predicate that selects the rows to count.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RowPredicate {
    /// Matches every row.
    #[serde(rename = "row")]
    AllRows,
    /// The column is null. NaN does not count as null.
    Null(String),
    /// The value is below `min`, above `max` or NaN. Nulls do not match.
    #[serde(rename = "outside")]
    OutOfRange {
        /// The column.
        column: String,
        /// Smallest allowed value.
        min: Option<f64>,
        /// Largest allowed value.
        max: Option<f64>,
    },
    /// This row-wise SQL predicate is true.
    #[serde(rename = "true")]
    Sql(String),
}

/// The counts that a check needs.
#[derive(Debug, Clone, PartialEq)]
pub enum CheckCounts {
    /// Counts the rows that match each predicate, labeled by column. The label is empty if the predicate is not about a
    /// single column.
    Rows(Vec<(String, RowPredicate)>),
    /// Counts the rows that duplicate an earlier row in all of these columns.
    Duplicates(Vec<String>),
}

/// The result of counting for one check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ViolationCounts {
    /// Number of rows checked.
    pub rows: u64,
    /// Number of violating rows for each requested count, in order.
    pub violations: Vec<u64>,
}

/// The outcome of a check. The check passes if there are no violations.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CheckVerdict {
    /// Number of violations.
    pub violations: u64,
    /// User-facing description of the failure.
    pub message: String,
}

/// Turns the counts of a check into its verdict.
type VerdictFn = dyn Fn(&ViolationCounts) -> CheckVerdict + Send + Sync;

/// A check whose columns have been resolved.
#[derive(Clone)]
pub struct CheckPlan {
    /// The counts to compute.
    pub counts: CheckCounts,
    verdict_fn: Arc<VerdictFn>,
}

impl CheckPlan {
    /// Creates a plan from the counts to compute and a function that evaluates them.
    pub fn new(counts: CheckCounts, verdict_fn: impl Fn(&ViolationCounts) -> CheckVerdict + Send + Sync + 'static) -> Self {
        Self { counts, verdict_fn: Arc::new(verdict_fn) }
    }

    /// Creates a plan that applies a predicate to each column. `describe` formats the message for a failing column from
    /// its name, its number of violations and the total number of rows.
    pub fn per_column(
        columns: &[String],
        predicate_for: impl Fn(&String) -> RowPredicate,
        describe: impl Fn(&str, u64, u64) -> String + Send + Sync + 'static,
    ) -> Self {
        let names = columns.to_vec();
        Self::new(
            CheckCounts::Rows(columns.iter().map(|column| (column.clone(), predicate_for(column))).collect()),
            move |counts| {
                let failing = names.iter().zip(&counts.violations).filter(|(_, rows)| **rows > 0);
                let (violations, messages): (Vec<u64>, Vec<String>) =
                    failing.map(|(column, rows)| (*rows, describe(column, *rows, counts.rows))).unzip();
                CheckVerdict { violations: violations.iter().sum(), message: messages.join("; ") }
            },
        )
    }

    /// Evaluates the counts.
    pub fn evaluate(&self, counts: &ViolationCounts) -> CheckVerdict {
        (self.verdict_fn)(counts)
    }
}

/// The context for planning a check: the available columns and the errors found so far.
pub struct CheckPlanner<'a> {
    /// Columns of the table.
    pub schema: &'a FeatureSchema,
    /// Planner for SQL predicates.
    pub sql: &'a dyn SqlExpressionPlanner,
    /// Job parameters, which predicates may use.
    pub params: &'a BTreeMap<String, JobParam>,
    /// Columns with a role, such as the target or the key.
    pub role_columns: Vec<String>,
    /// Key path of the check, such as `checks[2].range`.
    pub path: String,
    /// All errors found so far.
    pub errors: Vec<JobError>,
}

impl CheckPlanner<'_> {
    /// Resolves patterns to column names. Records an error for each explicitly named column of an unsupported type.
    /// `expected` describes the supported types.
    pub fn resolve_columns(
        &mut self,
        patterns: &[String],
        is_supported: impl Fn(FeatureType) -> bool,
        expected: &str,
    ) -> Vec<String> {
        let is_supported = |col: &FeatureColumn| col.ty().is_some_and(&is_supported);
        let mut selection = self.schema.select(&self.path, patterns, is_supported, expected);
        self.errors.append(&mut selection.errors);
        for col in selection.names.iter().filter_map(|name| self.schema.get(name)).filter(|col| !is_supported(col)) {
            let message = format!("column `{}` is {}, but this check requires {expected}", col.name, col.kind.name());
            self.errors.push(JobError::at(&self.path, message).hint("cast it in `prepare`, or remove it from the check"));
        }
        selection.names
    }

    /// Records an error.
    pub fn error(&mut self, message: impl Into<String>, hint: impl Into<String>) {
        self.errors.push(JobError::at(&self.path, message).hint(hint));
    }

    /// Records an error unless `text` is a row-wise SQL predicate over the available columns.
    pub fn validate_predicate(&mut self, text: &str) {
        match self.sql.plan(&self.path, text, &self.schema.inputs(), self.params) {
            Ok(planned) if planned.ty == FeatureType::Bool => {}
            Ok(planned) => {
                let text = SqlQuery::decode(text).as_written();
                let message = format!("`{text}` has type {}, but a boolean condition is required", planned.ty.name());
                self.error(message, "write a comparison, for example amount > 0");
            }
            Err(error) => self.errors.push(error),
        }
    }
}

/// The typed arguments of a check.
trait CheckArguments: DeserializeOwned {
    /// Resolves the check's columns, records all errors and returns the counts to compute.
    fn plan(self, planner: &mut CheckPlanner<'_>) -> CheckPlan;
}

/// Returns [`CheckInput::Rows`], which is the input of most checks.
fn table_rows(_: &Value, _: Option<&str>) -> CheckInput {
    CheckInput::Rows
}

/// Deserializes the arguments as `A` and plans the check.
fn plan_check<A: CheckArguments>(args: &Value, planner: &mut CheckPlanner<'_>) -> Result<CheckPlan, serde_json::Error> {
    Ok(A::deserialize(args)?.plan(planner))
}

/// Arguments of checks whose only parameter is `columns`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ColumnsArgs {
    columns: Vec<String>,
}

/// The `min` parameter. Both `min` and `max` are inclusive.
const MIN: ParameterSpec = define_parameter(
    "min",
    ParameterRange::Number(std::ops::Bound::Unbounded, std::ops::Bound::Unbounded),
    ParameterDefault::Depends("none"),
    "minimum allowed value",
)
.with_aliases(&["min_value", "ge"]);
/// The `max` parameter.
const MAX: ParameterSpec = define_parameter(
    "max",
    ParameterRange::Number(std::ops::Bound::Unbounded, std::ops::Bound::Unbounded),
    ParameterDefault::Depends("none"),
    "maximum allowed value",
)
.with_aliases(&["max_value", "le"]);

/// Rejects arguments that have no bound, or whose `min` exceeds `max`.
fn validate_bounds(args: ParsedArguments) -> Result<Value, ArgumentError> {
    let bound = |key: &str| args.get(key).and_then(Value::as_f64);
    match (bound("min"), bound("max")) {
        (None, None) => Err(("min", "the check requires at least one bound", "set `min`, `max` or both")),
        (Some(min), Some(max)) if min > max => Err(("min", "`min` is greater than `max`", "swap the two values")),
        _ => Ok(Value::Object(args)),
    }
}

/// Formats bounds for a message, such as "between 1 and 5".
fn describe_bounds(min: Option<String>, max: Option<String>) -> String {
    match (min, max) {
        (Some(min), Some(max)) => format!("between {min} and {max}"),
        (Some(min), None) => format!("at least {min}"),
        (None, Some(max)) => format!("at most {max}"),
        (None, None) => "bounded".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checks_are_documented_and_have_unique_names() {
        for (i, kind) in KINDS.iter().enumerate() {
            assert!(!kind.doc.is_empty() && !kind.keys.is_empty());
            for name in kind.aliases.iter().chain([&kind.name]) {
                assert_eq!(find_check(name).map(|found| found.name), Some(kind.name), "{name}");
                assert!(KINDS[..i].iter().all(|other| other.name != *name && !other.aliases.contains(name)), "{name}");
            }
        }
    }

    #[test]
    fn quoting_escapes_embedded_quotes() {
        assert_eq!((quote_identifier("a\"b"), quote_literal("it's")), ("\"a\"\"b\"".to_owned(), "'it''s'".to_owned()));
    }
}

//! The `sql` check: a custom SQL assertion.
//!
//! The SQL is a predicate that must not be false in any row, a query that must return no rows, or a query whose single
//! value must be within bounds.

use serde::Deserialize;
use serde_json::Value;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};
use sheaf_sql_spec::SqlQuery;

use super::{
    CheckArguments, CheckCounts, CheckDefinition, CheckInput, CheckPlan, CheckPlanner, CheckVerdict, MAX, MIN, RowPredicate,
    describe_bounds, plan_check,
};
use crate::features::step::{ArgumentError, ParsedArguments};

pub const KIND: CheckDefinition = CheckDefinition {
    name: "sql",
    doc: "a SQL condition is not false in any row, a query returns no rows, or a query's single value is within the \
         bounds; queries may read `prepared` and any table",
    keys: &[
        define_parameter("text", ParameterRange::Sql, ParameterDefault::Required, "a row-wise condition, or a query")
            .with_aliases(&["condition", "expression", "query"]),
        MIN,
        MAX,
    ],
    aliases: &["expression", "expression_is_true"],
    normalize: reject_bounds_on_predicate,
    input: |args, _| match args["text"].as_str() {
        Some(text) if is_query(text) => CheckInput::Query(text.to_owned()),
        _ => CheckInput::Rows,
    },
    plan: plan_check::<SqlCheckArgs>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SqlCheckArgs {
    /// The predicate or query.
    text: String,
    #[serde(default)]
    min: Option<f64>,
    #[serde(default)]
    max: Option<f64>,
}

/// Returns whether `text` is a query rather than a predicate.
pub(crate) fn is_query(text: &str) -> bool {
    let sql = SqlQuery::decode(text);
    let trimmed = sql.text().trim_start_matches(|c: char| c.is_whitespace() || c == '(');
    let first_word = trimmed.split(|c: char| !c.is_ascii_alphabetic()).next().unwrap_or_default();
    ["select", "with", "values"].iter().any(|keyword| first_word.eq_ignore_ascii_case(keyword))
}

fn reject_bounds_on_predicate(args: ParsedArguments) -> Result<Value, ArgumentError> {
    let has_query = args.get("text").and_then(Value::as_str).is_some_and(is_query);
    let has_bounds = ["min", "max"].iter().any(|key| args.get(*key).is_some_and(Value::is_number));
    match !has_query && has_bounds {
        true => Err((
            "min",
            "`min` and `max` cannot be used with a condition",
            "bounds require a query that returns a single value: `sql: SELECT count(*) …`",
        )),
        false => Ok(Value::Object(args)),
    }
}

impl CheckArguments for SqlCheckArgs {
    fn plan(self, planner: &mut CheckPlanner<'_>) -> CheckPlan {
        let SqlCheckArgs { text, min, max } = self;
        if !is_query(&text) {
            planner.validate_predicate(&text);
            let predicate = SqlQuery::decode(&text);
            let condition = RowPredicate::Sql(predicate.enclose("NOT (", ")").encode());
            let text = predicate.as_written();
            return CheckPlan::new(CheckCounts::Rows(vec![(String::new(), condition)]), move |counts| {
                let violations = counts.violations.iter().sum();
                CheckVerdict { violations, message: format!("`{text}` is false in {violations} of {} rows", counts.rows) }
            });
        }
        // A query without bounds must return no rows.
        if min.is_none() && max.is_none() {
            return CheckPlan::new(CheckCounts::Rows(vec![(String::new(), RowPredicate::AllRows)]), |counts| CheckVerdict {
                violations: counts.rows,
                message: format!("the query returned {} rows", counts.rows),
            });
        }
        // A query with bounds must return one number. A null counts as a violation.
        let value_column =
            planner.schema.cols.first().filter(|col| planner.schema.cols.len() == 1 && col.ty().is_some_and(|ty| ty.is_number()));
        let Some(value_column) = value_column.map(|col| col.name.clone()) else {
            planner.error(
                "the query must return a single numeric column",
                "select one column: SELECT count(*) FROM prepared WHERE …",
            );
            return CheckPlan::new(CheckCounts::Rows(Vec::new()), |_| CheckVerdict::default());
        };
        let allowed = describe_bounds(min.map(|m| m.to_string()), max.map(|m| m.to_string()));
        let predicates =
            [RowPredicate::OutOfRange { column: value_column.clone(), min, max }, RowPredicate::Null(value_column.clone())];
        CheckPlan::new(CheckCounts::Rows(predicates.map(|predicate| (value_column.clone(), predicate)).into()), move |counts| {
            match counts.rows {
                1 => CheckVerdict {
                    violations: counts.violations.iter().sum(),
                    message: format!("`{value_column}` is not {allowed}"),
                },
                rows => {
                    CheckVerdict { violations: 1, message: format!("the query returned {rows} rows instead of a single value") }
                }
            }
        })
    }
}

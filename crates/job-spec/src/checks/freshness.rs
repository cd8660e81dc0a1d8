//! The `freshness` check: the most recent row must not exceed a maximum age.

use serde::Deserialize;
use serde_json::Value;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};
use sheaf_sql_spec::PREPARED;
use sheaf_table_spec::duration::JobDuration;

use super::{
    CheckArguments, CheckCounts, CheckDefinition, CheckInput, CheckPlan, CheckPlanner, CheckVerdict, RowPredicate, plan_check,
    quote_identifier,
};
use crate::features::step::{ArgumentError, ParsedArguments};

pub const KIND: CheckDefinition = CheckDefinition {
    name: "freshness",
    doc: "the latest timestamp in a column is recent enough, relative to the time the job was submitted",
    keys: &[
        define_parameter("column", ParameterRange::Text("a column"), ParameterDefault::Required, "the timestamp or date column")
            .with_aliases(&["loaded_at_field"]),
        define_parameter(
            "within",
            ParameterRange::Text("a duration, such as 2d or 12h"),
            ParameterDefault::Required,
            "maximum age of the latest timestamp",
        )
        .with_aliases(&["max_age"]),
    ],
    aliases: &["recency", "fresh"],
    normalize: validate_duration,
    input: |args, table| match Freshness::deserialize(args) {
        Ok(freshness) => CheckInput::Query(freshness.query(table.unwrap_or(PREPARED))),
        Err(_) => CheckInput::Rows,
    },
    plan: plan_check::<Freshness>,
};

fn validate_duration(args: ParsedArguments) -> Result<Value, ArgumentError> {
    match args.get("within").and_then(Value::as_str).and_then(JobDuration::parse) {
        Some(_) => Ok(Value::Object(args)),
        None => Err(("within", "`within` is not a valid duration", "use a duration such as `2d`, `12h` or `30min`")),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Freshness {
    column: String,
    /// The maximum age of the latest timestamp, such as `2d`.
    within: String,
}

impl Freshness {
    /// Returns a query that produces one row if the latest timestamp is too old or missing, and no rows otherwise.
    fn query(&self, table: &str) -> String {
        let (latest_sql, within) = (format!("max({})", quote_identifier(&self.column)), JobDuration::parse(&self.within));
        let within = within.map(|duration| duration.sql).unwrap_or_default();
        format!(
            "SELECT newest FROM (SELECT {latest_sql} AS newest FROM {}) WHERE newest IS NULL OR newest < now() - INTERVAL '{within}'",
            quote_identifier(table)
        )
    }
}

impl CheckArguments for Freshness {
    fn plan(self, _: &mut CheckPlanner<'_>) -> CheckPlan {
        // The input query returns a row only if the data is stale.
        CheckPlan::new(CheckCounts::Rows(vec![(String::new(), RowPredicate::AllRows)]), move |counts| CheckVerdict {
            violations: counts.rows,
            message: format!("the latest `{}` is more than {} old", self.column, self.within),
        })
    }
}

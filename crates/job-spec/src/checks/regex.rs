//! The `regex` check: strings must match a regular expression.

use ::regex::Regex;
use serde::Deserialize;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};
use sheaf_table_spec::feature_type::FeatureType;

use super::{
    COLUMNS, CheckArguments, CheckDefinition, CheckPlan, CheckPlanner, RowPredicate, plan_check, quote_identifier, quote_literal,
    table_rows,
};
use crate::features::step::store_unchanged;

pub const KIND: CheckDefinition = CheckDefinition {
    name: "regex",
    doc: "every string contains a match of the pattern; nulls are ignored",
    keys: &[
        COLUMNS,
        define_parameter(
            "pattern",
            ParameterRange::Text("a regular expression"),
            ParameterDefault::Required,
            "the pattern, in the syntax of Rust's `regex` crate; anchor it with `^` and `$` to match the entire string",
        )
        .with_aliases(&["regex", "match"]),
    ],
    aliases: &["matches", "expect_column_values_to_match_regex"],
    normalize: store_unchanged,
    input: table_rows,
    plan: plan_check::<RegexArgs>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RegexArgs {
    columns: Vec<String>,
    pattern: String,
}

impl CheckArguments for RegexArgs {
    fn plan(self, planner: &mut CheckPlanner<'_>) -> CheckPlan {
        let columns = planner.resolve_columns(&self.columns, |ty| ty == FeatureType::Text, "string columns");
        if let Err(error) = Regex::new(&self.pattern) {
            // The last line of the error describes the problem. The lines before it show the position.
            let reason = error.to_string();
            let reason = reason.lines().last().unwrap_or_default().trim().trim_start_matches("error: ");
            planner.error(
                format!("`{}` is not a valid regular expression: {reason}", self.pattern),
                "escape special characters with a backslash to match them literally",
            );
        }
        let pattern = quote_literal(&self.pattern);
        let predicate_for =
            |column: &String| RowPredicate::Sql(format!("NOT regexp_like({}, {pattern})", quote_identifier(column)));
        let RegexArgs { pattern: raw_pattern, .. } = self;
        CheckPlan::per_column(&columns, predicate_for, move |column, violations, rows| {
            format!("`{column}` does not match `{raw_pattern}` in {violations} of {rows} rows")
        })
    }
}

//! The `row_count` check: the number of rows must be within bounds.

use serde::Deserialize;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};

use super::{
    CheckArguments, CheckCounts, CheckDefinition, CheckPlan, CheckPlanner, CheckVerdict, describe_bounds, plan_check, table_rows,
    validate_bounds,
};

pub const KIND: CheckDefinition = CheckDefinition {
    name: "row_count",
    doc: "the number of rows is within the bounds",
    keys: &[
        define_parameter(
            "min",
            ParameterRange::Integer(0, u64::MAX),
            ParameterDefault::Depends("none"),
            "minimum number of rows",
        )
        .with_aliases(&["min_value"]),
        define_parameter(
            "max",
            ParameterRange::Integer(0, u64::MAX),
            ParameterDefault::Depends("none"),
            "maximum number of rows",
        )
        .with_aliases(&["max_value"]),
    ],
    aliases: &["rows", "expect_table_row_count_to_be_between"],
    normalize: validate_bounds,
    input: table_rows,
    plan: plan_check::<RowCount>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RowCount {
    min: Option<u64>,
    max: Option<u64>,
}

impl CheckArguments for RowCount {
    fn plan(self, _: &mut CheckPlanner<'_>) -> CheckPlan {
        let RowCount { min, max } = self;
        CheckPlan::new(CheckCounts::Rows(Vec::new()), move |counts| {
            let rows = counts.rows;
            let is_out_of_bounds = min.is_some_and(|min| rows < min) || max.is_some_and(|max| rows > max);
            let allowed = describe_bounds(min.map(|m| m.to_string()), max.map(|m| m.to_string()));
            CheckVerdict { violations: u64::from(is_out_of_bounds), message: format!("{rows} rows, which is not {allowed}") }
        })
    }
}

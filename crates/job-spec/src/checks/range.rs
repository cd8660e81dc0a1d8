//! The `range` check: numeric values must be within bounds.

use serde::Deserialize;
use sheaf_table_spec::feature_type::FeatureType;

use super::{
    COLUMNS, CheckArguments, CheckDefinition, CheckPlan, CheckPlanner, MAX, MIN, RowPredicate, describe_bounds, plan_check,
    table_rows, validate_bounds,
};

pub const KIND: CheckDefinition = CheckDefinition {
    name: "range",
    doc: "every value is within the bounds (inclusive); nulls are ignored, and NaN fails",
    keys: &[COLUMNS, MIN, MAX],
    aliases: &["between", "expect_column_values_to_be_between"],
    normalize: validate_bounds,
    input: table_rows,
    plan: plan_check::<RangeArgs>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RangeArgs {
    columns: Vec<String>,
    min: Option<f64>,
    max: Option<f64>,
}

impl CheckArguments for RangeArgs {
    fn plan(self, planner: &mut CheckPlanner<'_>) -> CheckPlan {
        let RangeArgs { columns, min, max } = self;
        let columns = planner.resolve_columns(&columns, FeatureType::is_number, "numeric columns");
        let allowed = describe_bounds(min.map(|m| m.to_string()), max.map(|m| m.to_string()));
        let describe =
            move |column: &str, violations, rows| format!("`{column}` is not {allowed} in {violations} of {rows} rows");
        CheckPlan::per_column(&columns, |column| RowPredicate::OutOfRange { column: column.clone(), min, max }, describe)
    }
}

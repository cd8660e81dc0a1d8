//! The `length` check: string lengths must be within bounds.

use serde::Deserialize;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};
use sheaf_table_spec::feature_type::FeatureType;

use super::{
    COLUMNS, CheckArguments, CheckDefinition, CheckPlan, CheckPlanner, RowPredicate, describe_bounds, plan_check,
    quote_identifier, table_rows, validate_bounds,
};

pub const KIND: CheckDefinition = CheckDefinition {
    name: "length",
    doc: "the length of every string is within the bounds; nulls are ignored",
    keys: &[
        COLUMNS,
        define_parameter(
            "min",
            ParameterRange::Integer(0, u32::MAX as u64),
            ParameterDefault::Depends("none"),
            "minimum number of characters",
        ),
        define_parameter(
            "max",
            ParameterRange::Integer(0, u32::MAX as u64),
            ParameterDefault::Depends("none"),
            "maximum number of characters",
        ),
    ],
    aliases: &["expect_column_value_lengths_to_be_between"],
    normalize: validate_bounds,
    input: table_rows,
    plan: plan_check::<LengthArgs>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LengthArgs {
    columns: Vec<String>,
    min: Option<u64>,
    max: Option<u64>,
}

impl CheckArguments for LengthArgs {
    fn plan(self, planner: &mut CheckPlanner<'_>) -> CheckPlan {
        let LengthArgs { columns, min, max } = self;
        let columns = planner.resolve_columns(&columns, |ty| ty == FeatureType::Text, "string columns");
        let (min_length, max_length) = (min.unwrap_or(0), max.unwrap_or(i64::MAX as u64));
        let predicate_for = |column: &String| {
            RowPredicate::Sql(format!("character_length({}) NOT BETWEEN {min_length} AND {max_length}", quote_identifier(column)))
        };
        let allowed = describe_bounds(min.map(|m| m.to_string()), max.map(|m| m.to_string()));
        CheckPlan::per_column(&columns, predicate_for, move |column, violations, rows| {
            format!("the length of `{column}` is not {allowed} in {violations} of {rows} rows")
        })
    }
}

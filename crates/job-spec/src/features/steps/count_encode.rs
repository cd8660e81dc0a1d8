//! The `count_encode` step: replaces each category with its number of training rows, like `CountEncoder` in
//! category_encoders.

use serde::Deserialize;
use serde_json::Value;
use sheaf_model_spec::parameter::{NAME, ParameterDefault, ParameterRange, define_parameter};
use sheaf_table_spec::feature_type::FeatureType;

use super::one_hot::MAX_CATEGORIES;
use crate::features::op::{CategoryLookupOp, FeatureOp};
use crate::features::planner::FeaturePlanner;
use crate::features::schema::{FeatureColumn, FeatureColumnKind};
use crate::features::statistics::FeatureStatistic;
use crate::features::step::{
    ArgumentError, COLUMNS, ParsedArguments, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments,
};

pub const STEP: StepDefinition = StepDefinition {
    name: "count_encode",
    doc: "replaces each category with its count in the training rows, or 0 if unseen; missing values count as a category",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter(
                "share",
                ParameterRange::Boolean,
                ParameterDefault::Fixed("false"),
                "divide the counts by the number of training rows",
            )
            .with_aliases(&["normalize"]),
            define_parameter(
                "suffix",
                NAME,
                ParameterDefault::Depends("none: the column is replaced"),
                "write the result to a new column whose name ends in this suffix",
            ),
        ],
        omit_unset_suffix,
    ),
    aliases: &["CountEncoder", "CountFrequencyEncoder"],
    plan: plan_arguments::<CountEncode>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CountEncode {
    columns: Vec<String>,
    /// Whether to divide the counts by the number of training rows. `share` is the job-file key.
    #[serde(default)]
    share: bool,
    #[serde(default)]
    suffix: Option<String>,
}

/// Keeps the stored form of a step without a suffix, on which the hash of its job depends.
fn omit_unset_suffix(mut args: ParsedArguments) -> Result<Value, ArgumentError> {
    args.retain(|key, value| key != "suffix" || !value.is_null());
    Ok(Value::Object(args))
}

impl StepArguments for CountEncode {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let (names, share) = (planner.select_categorical(&self.columns, /* allow_roles */ false), self.share);
        let mut ops = Vec::new();
        for name in &names {
            let output = self.suffix.as_ref().map(|suffix| format!("{name}{suffix}"));
            match &output {
                Some(output) => planner.add(FeatureColumn::plain(output, FeatureType::Float64)),
                None => planner.encode(name, FeatureColumnKind::Plain(FeatureType::Float64)),
            }
            let lookup = CategoryLookupOp { output, unseen: Some(0.0), missing: Some(0.0), ..CategoryLookupOp::unfitted(name) };
            ops.push(FeatureOp::CategoryLookup(lookup));
        }
        let statistic = FeatureStatistic::DistinctValues { limit: MAX_CATEGORIES, hint: None };
        vec![StepAction::fit_constants("count_encode", statistic, names, ops, move |op, statistics| {
            if let FeatureOp::CategoryLookup(lookup) = op {
                let value_counts = statistics.distinct_values(&lookup.column)?;
                let encode_count = |rows: u64| if share { rows as f64 / value_counts.rows as f64 } else { rows as f64 };
                (lookup.names, lookup.encoded_values) =
                    value_counts.values.iter().map(|(value, rows)| (value.clone(), encode_count(*rows))).unzip();
                lookup.missing = Some(encode_count(value_counts.nulls));
            }
            Ok(())
        })]
    }
}

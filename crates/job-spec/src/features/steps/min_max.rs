//! The `min_max` step: scales the training range of each column to a given range, like scikit-learn's `MinMaxScaler`.

use serde::Deserialize;
use serde_json::Value;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};

use crate::features::planner::FeaturePlanner;
use crate::features::scaling;
use crate::features::step::{
    ArgumentError, COLUMNS, ParsedArguments, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments,
};

const OUTPUT_RANGE: ParameterRange =
    ParameterRange::Other("two numbers", r#"{"type": "array", "items": {"type": "number"}, "minItems": 2, "maxItems": 2}"#);

pub const STEP: StepDefinition = StepDefinition {
    name: "min_max",
    doc: "scales to a range, by default as (x − min) / (max − min) with the minimum and maximum of the training rows",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter(
                "range",
                OUTPUT_RANGE,
                ParameterDefault::Fixed("[0, 1]"),
                "the output values for the minimum and the maximum",
            )
            .with_aliases(&["feature_range"]),
        ],
        validate_range,
    ),
    aliases: &["MinMaxScaler"],
    plan: plan_arguments::<MinMax>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MinMax {
    columns: Vec<String>,
    #[serde(default = "default_range")]
    range: [f64; 2],
}

/// Returns the default output range.
fn default_range() -> [f64; 2] {
    [0.0, 1.0]
}

fn validate_range(args: ParsedArguments) -> Result<Value, ArgumentError> {
    let bounds = args.get("range").and_then(|range| serde_json::from_value::<[f64; 2]>(range.clone()).ok());
    match bounds {
        Some([low, high]) if low < high => Ok(Value::Object(args)),
        _ => Err(("range", "`range` must be two numbers in increasing order", "for example `range: [-1, 1]`")),
    }
}

impl StepArguments for MinMax {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let [low, high] = self.range;
        scaling::plan_from_moments(planner, "min_max", &self.columns, move |moments| {
            let scale = (high - low) / (moments.max - moments.min);
            // Return the shift and the scale for which `(x - shift) * scale` maps the minimum to `low` and the maximum
            // to `high`.
            (if low == 0.0 { moments.min } else { moments.min - low / scale }, scale)
        })
    }
}

//! The `robust` step: outlier-robust scaling by the median and a quantile range, like scikit-learn's `RobustScaler`.

use serde::Deserialize;
use serde_json::Value;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};

use crate::features::planner::FeaturePlanner;
use crate::features::scaling;
use crate::features::statistics::FeatureStatistic;
use crate::features::step::{
    ArgumentError, COLUMNS, ParsedArguments, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments,
};

const QUANTILE_PAIR: ParameterRange = ParameterRange::Other(
    "two numbers from 0 to 1",
    r#"{"type": "array", "items": {"type": "number", "minimum": 0, "maximum": 1}, "minItems": 2, "maxItems": 2}"#,
);

pub const STEP: StepDefinition = StepDefinition {
    name: "robust",
    doc: "(x − median) / quantile range of the training rows, which is robust to outliers",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter(
                "quantiles",
                QUANTILE_PAIR,
                ParameterDefault::Fixed("[0.25, 0.75]"),
                "the lower and upper quantile of the range",
            ),
            define_parameter("center", ParameterRange::Boolean, ParameterDefault::Fixed("true"), "subtract the median")
                .with_aliases(&["with_centering", "centre"]),
            define_parameter("scale", ParameterRange::Boolean, ParameterDefault::Fixed("true"), "divide by the quantile range")
                .with_aliases(&["with_scaling"]),
        ],
        validate_quantiles,
    ),
    aliases: &["RobustScaler"],
    plan: plan_arguments::<Robust>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Robust {
    columns: Vec<String>,
    quantiles: [f64; 2],
    center: bool,
    scale: bool,
}

fn validate_quantiles(args: ParsedArguments) -> Result<Value, ArgumentError> {
    let quantiles = args.get("quantiles").and_then(|quantiles| serde_json::from_value::<[f64; 2]>(quantiles.clone()).ok());
    match quantiles {
        Some([low, high]) if 0.0 <= low && low < high && high <= 1.0 => Ok(Value::Object(args)),
        _ => Err((
            "quantiles",
            "`quantiles` must be two numbers from 0 to 1 in increasing order",
            "for example `quantiles: [0.1, 0.9]`",
        )),
    }
}

impl StepArguments for Robust {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let Robust { columns, quantiles: [low, high], center, scale } = self;
        scaling::plan(
            planner,
            "robust",
            &columns,
            FeatureStatistic::Quantiles(vec![low, 0.5, high]),
            move |statistics, column| {
                let quantile_values = statistics.quantiles(column)?;
                let (median, quantile_range) = (quantile_values[1], quantile_values[2] - quantile_values[0]);
                // If the quantile range is 0 because most values are equal, do not scale the column.
                Ok((if center { median } else { 0.0 }, if scale && quantile_range > 0.0 { 1.0 / quantile_range } else { 1.0 }))
            },
        )
    }
}

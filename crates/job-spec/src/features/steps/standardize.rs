//! The `standardize` step: scales to mean 0 and standard deviation 1, like scikit-learn's `StandardScaler`.

use serde::Deserialize;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};

use crate::features::planner::FeaturePlanner;
use crate::features::scaling;
use crate::features::step::{COLUMNS, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged};

pub const STEP: StepDefinition = StepDefinition {
    name: "standardize",
    doc: "(x − mean) / standard deviation of the training rows, ddof 0",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter("center", ParameterRange::Boolean, ParameterDefault::Fixed("true"), "subtract the mean")
                .with_aliases(&["with_mean", "centre"]),
            define_parameter(
                "scale",
                ParameterRange::Boolean,
                ParameterDefault::Fixed("true"),
                "divide by the standard deviation",
            )
            .with_aliases(&["with_std"]),
        ],
        store_unchanged,
    ),
    aliases: &["StandardScaler", "standardise", "zscore"],
    plan: plan_arguments::<Standardize>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Standardize {
    columns: Vec<String>,
    #[serde(default = "default_true")]
    center: bool,
    #[serde(default = "default_true")]
    scale: bool,
}

/// Returns the default of `center` and `scale`.
fn default_true() -> bool {
    true
}

impl StepArguments for Standardize {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let Standardize { columns, center, scale } = self;
        scaling::plan_from_moments(planner, "standardize", &columns, move |moments| {
            // Return the shift and the scale.
            (if center { moments.mean } else { 0.0 }, if scale { 1.0 / moments.variance.sqrt() } else { 1.0 })
        })
    }
}

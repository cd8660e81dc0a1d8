//! The `binarize` step: maps values above a threshold to 1 and others to 0, like `Binarizer` in scikit-learn and Spark.

use serde::Deserialize;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};

use super::bucketize;
use crate::features::planner::FeaturePlanner;
use crate::features::step::{COLUMNS, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged};

const ANY_NUMBER: ParameterRange = ParameterRange::Number(std::ops::Bound::Unbounded, std::ops::Bound::Unbounded);

pub const STEP: StepDefinition = StepDefinition {
    name: "binarize",
    doc: "maps values above a threshold to 1 and all other values to 0",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter("threshold", ANY_NUMBER, ParameterDefault::Fixed("0"), "values at or below this threshold become 0"),
        ],
        store_unchanged,
    ),
    aliases: &["Binarizer"],
    plan: plan_arguments::<Binarize>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Binarize {
    columns: Vec<String>,
    #[serde(default)]
    threshold: f64,
}

impl StepArguments for Binarize {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        // A bin includes its lower edge, but the threshold itself must map to 0, so the edge is the next larger float.
        bucketize::plan(planner, &self.columns, &[self.threshold.next_up()])
    }
}

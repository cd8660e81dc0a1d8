//! The `normalize` step: scales each row to unit norm, like `Normalizer` in scikit-learn and Spark.

use serde::Deserialize;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};
use sheaf_table_spec::feature_type::FeatureType;

use crate::features::op::{FeatureOp, NormalizeOp, VectorNorm};
use crate::features::planner::FeaturePlanner;
use crate::features::schema::FeatureColumnKind;
use crate::features::step::{COLUMNS, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged};

pub const STEP: StepDefinition = StepDefinition {
    name: "normalize",
    doc: "treats the columns of each row as a vector and scales it to unit norm",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter(
                "norm",
                ParameterRange::OneOf(&["l1", "l2", "max"]),
                ParameterDefault::Fixed("l2"),
                "the norm to use",
            ),
        ],
        store_unchanged,
    ),
    aliases: &["Normalizer"],
    plan: plan_arguments::<Normalize>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Normalize {
    columns: Vec<String>,
    norm: VectorNorm,
}

impl StepArguments for Normalize {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let columns = planner.select_numeric(&self.columns);
        for name in &columns {
            planner.replace(name, FeatureColumnKind::Plain(FeatureType::Float64));
        }
        vec![StepAction::Ready(vec![FeatureOp::Normalize(NormalizeOp { columns, norm: self.norm })])]
    }
}

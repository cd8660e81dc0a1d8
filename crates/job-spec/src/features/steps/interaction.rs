//! The `interaction` step: products of distinct columns, like scikit-learn's
//! `PolynomialFeatures(interaction_only=True)`.

use serde::Deserialize;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};

use super::polynomial;
use crate::features::planner::FeaturePlanner;
use crate::features::step::{COLUMNS, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged};

pub const STEP: StepDefinition = StepDefinition {
    name: "interaction",
    doc: "adds interaction features: products of distinct columns, named `<one>_x_<other>`",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter(
                "degree",
                ParameterRange::Integer(2, 5),
                ParameterDefault::Fixed("2"),
                "maximum number of columns in a product",
            ),
        ],
        store_unchanged,
    ),
    aliases: &["cross"],
    plan: plan_arguments::<Interaction>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Interaction {
    columns: Vec<String>,
    degree: u32,
}

impl StepArguments for Interaction {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        // A maximum exponent of 1 restricts the products to distinct columns.
        polynomial::plan(planner, &self.columns, self.degree, 1)
    }
}

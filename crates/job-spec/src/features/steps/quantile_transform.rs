//! The `quantile_transform` step: maps values to a uniform or normal distribution, like scikit-learn's
//! `QuantileTransformer`.

use serde::Deserialize;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};
use sheaf_table_spec::feature_type::FeatureType;

use crate::features::op::{FeatureOp, QuantileTransformOp};
use crate::features::planner::FeaturePlanner;
use crate::features::schema::FeatureColumnKind;
use crate::features::statistics::FeatureStatistic;
use crate::features::step::{COLUMNS, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged};

pub const STEP: StepDefinition = StepDefinition {
    name: "quantile_transform",
    doc: "maps values to a uniform or normal distribution using quantiles of the training rows, which reduces the effect \
         of outliers",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter(
                "quantiles",
                ParameterRange::Integer(2, 10_000),
                ParameterDefault::Fixed("1000"),
                "number of quantiles to compute",
            )
            .with_aliases(&["n_quantiles"]),
            define_parameter(
                "output",
                ParameterRange::OneOf(&["uniform", "normal"]),
                ParameterDefault::Fixed("uniform"),
                "output distribution: uniform from 0 to 1, or normal from −5.2 to 5.2",
            )
            .with_aliases(&["output_distribution"]),
        ],
        store_unchanged,
    ),
    aliases: &["QuantileTransformer"],
    plan: plan_arguments::<QuantileTransform>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct QuantileTransform {
    columns: Vec<String>,
    quantiles: u32,
    /// The output distribution: `uniform` or `normal`.
    output: String,
}

impl StepArguments for QuantileTransform {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let names = planner.select_numeric(&self.columns);
        for name in &names {
            planner.replace(name, FeatureColumnKind::Plain(FeatureType::Float64));
        }
        let normal = self.output == "normal";
        let unfitted_op =
            |column: &String| FeatureOp::Quantiles(QuantileTransformOp { column: column.clone(), edges: Vec::new(), normal });
        let ops = names.iter().map(unfitted_op).collect();
        let last_index = f64::from(self.quantiles - 1);
        let probabilities = (0..self.quantiles).map(|i| f64::from(i) / last_index).collect();
        vec![StepAction::fit_constants(
            "quantile_transform",
            FeatureStatistic::Quantiles(probabilities),
            names,
            ops,
            |op, statistics| {
                if let FeatureOp::Quantiles(quantiles) = op {
                    quantiles.edges = statistics.quantiles(&quantiles.column)?;
                }
                Ok(())
            },
        )]
    }
}

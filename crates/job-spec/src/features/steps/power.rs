//! The `power` step: a Box-Cox or Yeo-Johnson transform that makes skewed data more Gaussian, like scikit-learn's
//! `PowerTransformer`.

use serde::Deserialize;
use sheaf_learn_statistics::power_transform::PowerTransformFamily;
use sheaf_model_spec::parameter::{ParameterDefault, ParameterRange, define_parameter};
use sheaf_table_spec::feature_type::FeatureType;

use crate::features::op::{AffineOp, FeatureOp, PowerTransformOp};
use crate::features::planner::FeaturePlanner;
use crate::features::schema::FeatureColumnKind;
use crate::features::statistics::FeatureStatistic;
use crate::features::step::{COLUMNS, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged};

pub const STEP: StepDefinition = StepDefinition {
    name: "power",
    doc: "applies a power transform that makes the data more Gaussian, then standardizes it by default",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter(
                "method",
                ParameterRange::OneOf(&["yeo-johnson", "box-cox"]),
                ParameterDefault::Fixed("yeo-johnson"),
                "yeo-johnson accepts any value; box-cox requires positive values",
            ),
            define_parameter(
                "standardize",
                ParameterRange::Boolean,
                ParameterDefault::Fixed("true"),
                "standardize the result to mean 0 and variance 1",
            ),
        ],
        store_unchanged,
    ),
    aliases: &["PowerTransformer", "power_transform", "yeo_johnson", "box_cox"],
    plan: plan_arguments::<PowerStep>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PowerStep {
    columns: Vec<String>,
    method: PowerTransformFamily,
    standardize: bool,
}

impl StepArguments for PowerStep {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let PowerStep { columns, method, standardize } = self;
        let names = planner.select_numeric(&columns);
        for name in &names {
            planner.replace(name, FeatureColumnKind::Plain(FeatureType::Float64));
        }
        let ops_for_column = |name: &String| {
            let power = FeatureOp::Power(PowerTransformOp { column: name.clone(), family: method, lambda: 1.0, origin: None });
            let standardize_op =
                standardize.then(|| FeatureOp::Affine(AffineOp { column: name.clone(), shift: 0.0, scale: 1.0 }));
            std::iter::once(power).chain(standardize_op)
        };
        let ops = names.iter().flat_map(ops_for_column).collect();
        vec![StepAction::fit_constants("power", FeatureStatistic::Power(method), names, ops, move |op, statistics| {
            match op {
                FeatureOp::Power(power) => {
                    let power_fit = statistics.power(&power.column)?;
                    // The transform is computed relative to an origin in order to preserve precision. Standardizing
                    // cancels the origin. Without standardizing, the origin affects the output, so it is used only if
                    // needed.
                    let needs_origin = !standardize && power_fit.loses_precision(method);
                    (power.lambda, power.origin) = (power_fit.lambda, power_fit.origin.filter(|_| standardize || needs_origin));
                    if let Some(origin) = power.origin.filter(|_| needs_origin) {
                        let warning = format!(
                            "would be nearly constant after the power transformation with exponent {:.2}, so the result is \
                             shifted and rescaled to be 0 at {origin}; set `standardize: true` to get mean 0 and variance 1",
                            power.lambda
                        );
                        statistics.warn(&power.column, &warning);
                    }
                }
                FeatureOp::Affine(affine) => {
                    let power_fit = statistics.power(&affine.column)?;
                    affine.shift = power_fit.mean;
                    affine.scale = if power_fit.variance > 0.0 { 1.0 / power_fit.variance.sqrt() } else { 0.0 };
                    statistics.ensure_finite(&affine.column, &[affine.shift, affine.scale])?;
                }
                _ => {}
            }
            Ok(())
        })]
    }
}

//! The `woe` step: weight-of-evidence encoding, as used in credit scorecards. Each category becomes ln(its fraction of
//! all positives / its fraction of all negatives).

use serde::Deserialize;
use sheaf_model_spec::parameter::{NAME, NON_NEGATIVE, ParameterDefault, ParameterRange, define_parameter};
use sheaf_numeric::math;
use sheaf_numeric::moments::WeightedMoments;

use super::target_encode;
use crate::features::planner::{FeaturePlanner, TargetType};
use crate::features::step::{COLUMNS, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged};

pub const STEP: StepDefinition = StepDefinition {
    name: "woe",
    doc: "replaces each category with its weight of evidence; training rows are cross-fitted to prevent leakage",
    syntax: StepSyntax::Parameters(
        &[
            COLUMNS,
            define_parameter(
                "regularization",
                NON_NEGATIVE,
                ParameterDefault::Fixed("1"),
                "pseudo-count of positives and of negatives added to each category",
            )
            .with_aliases(&["smoothing"]),
            define_parameter(
                "folds",
                ParameterRange::Integer(2, 20),
                ParameterDefault::Fixed("5"),
                "number of cross-fitting folds, as in `target_encode`",
            )
            .with_aliases(&["cv"]),
            define_parameter(
                "suffix",
                NAME,
                ParameterDefault::Depends("none: the column is replaced"),
                "write the result to a new column whose name ends in this suffix",
            ),
        ],
        store_unchanged,
    ),
    aliases: &["WOEEncoder", "weight_of_evidence"],
    plan: plan_arguments::<Woe>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Woe {
    columns: Vec<String>,
    regularization: f64,
    folds: u32,
    #[serde(default)]
    suffix: Option<String>,
}

impl StepArguments for Woe {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        let supervised = !target_encode::reject_unsupervised(planner);
        if supervised
            && planner.resolve_target("columns", TargetType::Binary).is_some_and(|target_type| target_type != TargetType::Binary)
        {
            planner.error(
                "columns",
                "weight of evidence requires a binary target",
                "use `target_encode` for a continuous target",
            );
        }
        let regularization = self.regularization;
        let columns_and_suffix = (self.columns.as_slice(), self.suffix.as_deref());
        target_encode::plan(planner, "woe", columns_and_suffix, self.folds, move |category, overall| {
            weight_of_evidence(category, overall, regularization)
        })
    }
}

/// Returns the weight of evidence, as `WOEEncoder` in category_encoders computes it. A category without rows gets 0.
fn weight_of_evidence(category: WeightedMoments, overall: WeightedMoments, regularization: f64) -> f64 {
    if category.weight == 0.0 {
        return 0.0;
    }
    let smoothed_fraction = |category: f64, overall: f64| (category + regularization) / (overall + 2.0 * regularization);
    // The target is 0 or 1, so a mean is the fraction of positive rows.
    let positives = smoothed_fraction(category.weight * category.mean, overall.weight * overall.mean);
    let negatives = smoothed_fraction(category.weight * (1.0 - category.mean), overall.weight * (1.0 - overall.mean));
    // Without regularization, a category with only one class would be infinite, so clamp both fractions.
    math::ln(positives.max(f64::MIN_POSITIVE)) - math::ln(negatives.max(f64::MIN_POSITIVE))
}

//! The `max_abs` step: scales by the maximum absolute value in the training rows and preserves zeros, like
//! scikit-learn's `MaxAbsScaler`.

use crate::features::planner::FeaturePlanner;
use crate::features::scaling;
use crate::features::statistics::FeatureStatistic;
use crate::features::step::{
    COLUMNS, ColumnsArgs, StepAction, StepArguments, StepDefinition, StepSyntax, plan_arguments, store_unchanged,
};

pub const STEP: StepDefinition = StepDefinition {
    name: "max_abs",
    doc: "divides by the maximum absolute value in the training rows; zeros are preserved",
    syntax: StepSyntax::Parameters(&[COLUMNS], store_unchanged),
    aliases: &["MaxAbsScaler"],
    plan: plan_arguments::<MaxAbs>,
};

#[derive(serde::Deserialize)]
#[serde(transparent)]
struct MaxAbs(ColumnsArgs);

impl StepArguments for MaxAbs {
    fn plan(self, planner: &mut FeaturePlanner<'_>) -> Vec<StepAction> {
        scaling::plan(planner, "max_abs", &self.0.columns, FeatureStatistic::Moments, |statistics, column| {
            let moments = statistics.moments(column)?;
            let max_abs = moments.min.abs().max(moments.max.abs());
            // Return the shift and the scale. An all-zero column gets scale 0, to avoid dividing by zero.
            Ok((0.0, if max_abs > 0.0 { 1.0 / max_abs } else { 0.0 }))
        })
    }
}

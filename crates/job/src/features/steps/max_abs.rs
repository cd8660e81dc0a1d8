//! The `max_abs` step: scales by the maximum absolute value in the training rows and preserves zeros, like
//! scikit-learn's `MaxAbsScaler`.

use crate::features::facts::Statistic;
use crate::features::plan::Planner;
use crate::features::scaling;
use crate::features::step::{Arguments, COLUMNS, Columns, Planned, Step, Takes, as_written, planned};

pub const STEP: Step = Step {
    name: "max_abs",
    doc: "divides by the maximum absolute value in the training rows; zeros are preserved",
    takes: Takes::Keys(&[COLUMNS], as_written),
    same: &["MaxAbsScaler"],
    plan: planned::<MaxAbs>,
};

#[derive(serde::Deserialize)]
#[serde(transparent)]
struct MaxAbs(Columns);

impl Arguments for MaxAbs {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        scaling::plan(planner, "max_abs", &self.0.columns, Statistic::Moments, |facts, column| {
            let m = facts.moments(column)?;
            let largest = m.min.abs().max(m.max.abs());
            Ok((0.0, if largest > 0.0 { 1.0 / largest } else { 0.0 }))
        })
    }
}

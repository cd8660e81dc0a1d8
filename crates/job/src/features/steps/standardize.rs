//! The `standardize` step: scales to mean 0 and standard deviation 1, like scikit-learn's `StandardScaler`.

use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};

use crate::features::plan::Planner;
use crate::features::scaling;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};

pub const STEP: Step = Step {
    name: "standardize",
    doc: "(x − mean) / standard deviation of the training rows, ddof 0",
    takes: Takes::Keys(
        &[
            COLUMNS,
            row("center", Range::Flag, Unsaid::Is("true"), "subtract the mean").same(&["with_mean", "centre"]),
            row("scale", Range::Flag, Unsaid::Is("true"), "divide by the standard deviation").same(&["with_std"]),
        ],
        as_written,
    ),
    same: &["StandardScaler", "standardise", "zscore"],
    plan: planned::<Standardize>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Standardize {
    columns: Vec<String>,
    #[serde(default = "yes")]
    center: bool,
    #[serde(default = "yes")]
    scale: bool,
}

fn yes() -> bool {
    true
}

impl Arguments for Standardize {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let Standardize { columns, center, scale } = self;
        scaling::by_moments(planner, "standardize", &columns, move |m| {
            (if center { m.mean } else { 0.0 }, if scale { 1.0 / m.variance.sqrt() } else { 1.0 })
        })
    }
}

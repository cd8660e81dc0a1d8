//! The `binarize` step: maps values above a threshold to 1 and others to 0, like `Binarizer` in scikit-learn and Spark.

use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};

use super::bucketize;
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};

const ANY: Range = Range::Number(std::ops::Bound::Unbounded, std::ops::Bound::Unbounded);

pub const STEP: Step = Step {
    name: "binarize",
    doc: "maps values above a threshold to 1 and all other values to 0",
    takes: Takes::Keys(&[COLUMNS, row("threshold", ANY, Unsaid::Is("0"), "values at or below this threshold become 0")], as_written),
    same: &["Binarizer"],
    plan: planned::<Binarize>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Binarize {
    columns: Vec<String>,
    #[serde(default)]
    threshold: f64,
}

impl Arguments for Binarize {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        // A bin includes its lower edge, but the threshold itself must map to 0, so the edge is the next larger float.
        bucketize::plan(planner, &self.columns, &[self.threshold.next_up()])
    }
}

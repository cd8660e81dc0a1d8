//! `binarize`: 1 above a threshold, else 0, as scikit-learn's and Spark's `Binarizer`.

use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};

use super::bucketize;
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};

const ANY: Range = Range::Number(std::ops::Bound::Unbounded, std::ops::Bound::Unbounded);

pub const STEP: Step = Step {
    name: "binarize",
    doc: "1 where a number lies above a threshold, else 0",
    takes: Takes::Keys(&[COLUMNS, row("threshold", ANY, Unsaid::Is("0"), "the largest number that becomes 0")], as_written),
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
        // A bin holds its lower edge, a threshold lies below it.
        bucketize::plan(planner, &self.columns, &[self.threshold.next_up()])
    }
}

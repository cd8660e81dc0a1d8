//! The `keep` step: removes all features except the given columns.

use super::drop::remove;
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Columns, Planned, Step, Takes, as_written, planned};

pub const STEP: Step = Step {
    name: "keep",
    doc: "keeps these features and removes all others",
    takes: Takes::Keys(&[COLUMNS], as_written),
    same: &["VectorSlicer", "select_columns"],
    plan: planned::<Keep>,
};

#[derive(serde::Deserialize)]
#[serde(transparent)]
struct Keep(Columns);

impl Arguments for Keep {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let kept = planner.select(&self.0.columns, |_| true, |_| true, "feature columns", false);
        let others: Vec<String> = planner.frame.features().filter(|c| !kept.contains(&c.name)).map(|c| c.name.clone()).collect();
        remove(planner, &others)
    }
}

//! The `drop` step: removes columns.

use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Columns, Planned, Step, Takes, as_written, planned};

pub const STEP: Step = Step {
    name: "drop",
    doc: "removes columns",
    takes: Takes::Keys(&[COLUMNS], as_written),
    same: &["remove"],
    plan: planned::<Drop>,
};

#[derive(serde::Deserialize)]
#[serde(transparent)]
struct Drop(Columns);

impl Arguments for Drop {
    /// Accepts features, and columns that an earlier step has consumed.
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let names = planner.select(&self.0.columns, |_| true, |_| true, "feature columns", false);
        remove(planner, &names)
    }
}

/// Marks columns as removed for all later steps. This needs no row operations.
pub fn remove(planner: &mut Planner<'_>, columns: &[String]) -> Vec<Planned> {
    for name in columns {
        let by = planner.place.clone();
        planner.note(name, format!("removed by {by}"));
        if let Some(col) = planner.frame.get_mut(name) {
            col.gone = Some(by);
        }
    }
    Vec::new()
}

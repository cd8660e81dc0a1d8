//! `woe`: each category as its weight of evidence, ln(share of all positives / share of all negatives), as scoring cards have it.

use serde::Deserialize;
use sheaf_learn::math;
use sheaf_learn::parameter::{FROM_0, NAME, Range, Unsaid, row};
use sheaf_learn::statistics::category_targets::Tally;

use super::target_encode;
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};
use crate::features::supervised::TargetType;

pub const STEP: Step = Step {
    name: "woe",
    doc: "each category as its weight of evidence, for training rows learnt from others (cross-fitted)",
    takes: Takes::Keys(
        &[
            COLUMNS,
            row("regularization", FROM_0, Unsaid::Is("1"), "positives and negatives that each category has beside its own")
                .same(&["smoothing"]),
            row("folds", Range::Whole(2, 20), Unsaid::Is("5"), "as in `target_encode`").same(&["cv"]),
            row("suffix", NAME, Unsaid::Depends("none: the column is replaced"), "makes a new column of that name's end"),
        ],
        as_written,
    ),
    same: &["WOEEncoder", "weight_of_evidence"],
    plan: planned::<Woe>,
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

impl Arguments for Woe {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let supervised = !target_encode::refuse_unsupervised(planner);
        if supervised && planner.resolve_target("columns", TargetType::Binary).is_some_and(|found| found != TargetType::Binary) {
            planner.error(
                "columns",
                "evidence is for or against one of two classes",
                "take `target_encode` for a target of numbers",
            );
        }
        let regularization = self.regularization;
        let columns = (self.columns.as_slice(), self.suffix.as_deref());
        target_encode::plan(planner, "woe", columns, self.folds, move |own, all| evidence(own, all, regularization))
    }
}

/// As category_encoders' `WOEEncoder`; a category that is not there says nothing.
fn evidence(own: Tally, all: Tally, regularization: f64) -> f64 {
    if own.weight == 0.0 {
        return 0.0;
    }
    let share = |own: f64, all: f64| (own + regularization) / (all + 2.0 * regularization);
    let positives = share(own.weight * own.mean, all.weight * all.mean);
    let negatives = share(own.weight * (1.0 - own.mean), all.weight * (1.0 - all.mean));
    // Without regularization a category of one class would be infinite.
    math::ln(positives.max(f64::MIN_POSITIVE)) - math::ln(negatives.max(f64::MIN_POSITIVE))
}

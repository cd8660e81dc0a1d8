//! The `woe` step: weight-of-evidence encoding, as used in credit scorecards. Each category becomes ln(its fraction of
//! all positives / its fraction of all negatives).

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
    doc: "replaces each category with its weight of evidence; training rows are cross-fitted to prevent leakage",
    takes: Takes::Keys(
        &[
            COLUMNS,
            row("regularization", FROM_0, Unsaid::Is("1"), "pseudo-count of positives and of negatives added to each category")
                .same(&["smoothing"]),
            row("folds", Range::Whole(2, 20), Unsaid::Is("5"), "number of cross-fitting folds, as in `target_encode`").same(&["cv"]),
            row("suffix", NAME, Unsaid::Depends("none: the column is replaced"), "write the result to a new column whose name ends in this suffix"),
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
                "weight of evidence requires a binary target",
                "use `target_encode` for a continuous target",
            );
        }
        let regularization = self.regularization;
        let columns = (self.columns.as_slice(), self.suffix.as_deref());
        target_encode::plan(planner, "woe", columns, self.folds, move |own, all| evidence(own, all, regularization))
    }
}

/// Returns the weight of evidence, as `WOEEncoder` in category_encoders computes it. A category without rows gets 0.
fn evidence(own: Tally, all: Tally, regularization: f64) -> f64 {
    if own.weight == 0.0 {
        return 0.0;
    }
    let share = |own: f64, all: f64| (own + regularization) / (all + 2.0 * regularization);
    let positives = share(own.weight * own.mean, all.weight * all.mean);
    let negatives = share(own.weight * (1.0 - own.mean), all.weight * (1.0 - all.mean));
    // Without regularization, a category with only one class would be infinite, so clamp both fractions.
    math::ln(positives.max(f64::MIN_POSITIVE)) - math::ln(negatives.max(f64::MIN_POSITIVE))
}

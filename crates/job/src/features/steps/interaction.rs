//! The `interaction` step: products of distinct columns, like scikit-learn's
//! `PolynomialFeatures(interaction_only=True)`.

use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};

use super::polynomial;
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};

pub const STEP: Step = Step {
    name: "interaction",
    doc: "adds interaction features: products of distinct columns, named `<one>_x_<other>`",
    takes: Takes::Keys(&[COLUMNS, row("degree", Range::Whole(2, 5), Unsaid::Is("2"), "maximum number of columns in a product")], as_written),
    same: &["cross"],
    plan: planned::<Interaction>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Interaction {
    columns: Vec<String>,
    degree: u32,
}

impl Arguments for Interaction {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        polynomial::plan(planner, &self.columns, self.degree, 1)
    }
}

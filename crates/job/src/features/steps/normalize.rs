//! The `normalize` step: scales each row to unit norm, like `Normalizer` in scikit-learn and Spark.

use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};

use crate::features::frame::Kind;
use crate::features::op::{Norm, Op, Unit};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};
use crate::features::types::Type;

pub const STEP: Step = Step {
    name: "normalize",
    doc: "treats the columns of each row as a vector and scales it to unit norm",
    takes: Takes::Keys(
        &[COLUMNS, row("norm", Range::Word(&["l1", "l2", "max"]), Unsaid::Is("l2"), "the norm to use")],
        as_written,
    ),
    same: &["Normalizer"],
    plan: planned::<Normalize>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Normalize {
    columns: Vec<String>,
    norm: Norm,
}

impl Arguments for Normalize {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let columns = planner.numbers(&self.columns);
        for name in &columns {
            planner.replace(name, Kind::Plain(Type::Float64));
        }
        vec![Planned::Ready(vec![Op::Unit(Unit { columns, norm: self.norm })])]
    }
}

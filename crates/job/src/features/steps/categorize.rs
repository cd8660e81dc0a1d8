//! `categorize`: numeric columns of few values become categories and the others stay numbers, as Spark's `VectorIndexer`.

use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};

use super::one_hot::MOST_CATEGORIES;
use crate::features::facts::Statistic;
use crate::features::frame::Kind;
use crate::features::op::{Affine, Op, Slots, Unknown};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};

pub const STEP: Step = Step {
    name: "categorize",
    doc: "numeric columns with few values in training get a slot for each; the others stay numbers",
    takes: Takes::Keys(
        &[
            COLUMNS,
            row("max_categories", Range::Whole(2, MOST_CATEGORIES), Unsaid::Is("20"), "most values of a column of categories"),
            row(
                "unknown",
                Range::Word(&["zero", "error"]),
                Unsaid::Is("zero"),
                "what becomes of a category that training has not seen: no slot, or an error",
            ),
        ],
        as_written,
    ),
    same: &["VectorIndexer"],
    plan: planned::<Categorize>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Categorize {
    columns: Vec<String>,
    max_categories: u64,
    unknown: Unknown,
}

impl Arguments for Categorize {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let Categorize { columns, max_categories, unknown } = self;
        let names = planner.numbers(&columns);
        // Only the rows say which stay numbers, so that no later step can count on one.
        for name in &names {
            planner.encode(name, Kind::Slots);
        }
        let blank = |column: &String| Op::Slots(Slots { column: column.clone(), names: Vec::new(), dropped: None, unknown });
        let ops = names.iter().map(blank).collect();
        vec![Planned::learn("categorize", Statistic::FewValues(max_categories), names, ops, |op, facts| {
            let Op::Slots(slots) = op else { return Ok(()) };
            slots.names = facts.few_values(&slots.column)?;
            if slots.names.is_empty() {
                let column = slots.column.clone();
                *op = Op::Affine(Affine { column, shift: 0.0, scale: 1.0 });
            }
            Ok(())
        })]
    }
}

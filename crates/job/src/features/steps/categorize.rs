//! The `categorize` step: treats low-cardinality numeric columns as categorical and leaves the others numeric, like
//! Spark's `VectorIndexer`.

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
    doc: "one-hot encodes numeric columns that have few distinct values in the training rows; the others stay numeric",
    takes: Takes::Keys(
        &[
            COLUMNS,
            row("max_categories", Range::Whole(2, MOST_CATEGORIES), Unsaid::Is("20"), "maximum number of distinct values in a categorical column"),
            row(
                "unknown",
                Range::Word(&["zero", "error"]),
                Unsaid::Is("zero"),
                "how to handle a category not seen in training: encode it as all zeros, or fail",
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
        // Which columns stay numeric depends on the data, so later steps must treat all of them as encoded.
        for name in &names {
            planner.encode(name, Kind::Slots);
        }
        let blank = |column: &String| Op::Slots(Slots { column: column.clone(), names: Vec::new(), dropped: None, unknown });
        let ops = names.iter().map(blank).collect();
        vec![Planned::learn("categorize", Statistic::FewValues(max_categories), names, ops, |op, facts| {
            let Op::Slots(slots) = op else { return Ok(()) };
            slots.names = facts.few_values(&slots.column)?;
            // The column has too many distinct values, so pass it through unchanged.
            if slots.names.is_empty() {
                let column = slots.column.clone();
                *op = Op::Affine(Affine { column, shift: 0.0, scale: 1.0 });
            }
            Ok(())
        })]
    }
}

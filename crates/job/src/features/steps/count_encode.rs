//! The `count_encode` step: replaces each category with its number of training rows, like `CountEncoder` in
//! category_encoders.

use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};

use super::one_hot::MOST_CATEGORIES;
use crate::features::facts::Statistic;
use crate::features::frame::Kind;
use crate::features::op::{Op, Table};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};
use crate::features::types::Type;

pub const STEP: Step = Step {
    name: "count_encode",
    doc: "replaces each category with its count in the training rows, or 0 if unseen; missing values count as a category",
    takes: Takes::Keys(
        &[COLUMNS, row("share", Range::Flag, Unsaid::Is("false"), "divide the counts by the number of training rows").same(&["normalize"])],
        as_written,
    ),
    same: &["CountEncoder", "CountFrequencyEncoder"],
    plan: planned::<CountEncode>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CountEncode {
    columns: Vec<String>,
    #[serde(default)]
    share: bool,
}

impl Arguments for CountEncode {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let (names, share) = (planner.categories_of(&self.columns, false), self.share);
        for name in &names {
            planner.encode(name, Kind::Plain(Type::Float64));
        }
        let blank = |column: &String| Table { unseen: Some(0.0), missing: Some(0.0), ..Table::of(column) };
        let ops = names.iter().map(|column| Op::Table(blank(column))).collect();
        let statistic = Statistic::Values { limit: MOST_CATEGORIES, advice: None };
        vec![Planned::learn("count_encode", statistic, names, ops, move |op, facts| {
            if let Op::Table(table) = op {
                let seen = facts.values(&table.column)?;
                let number = |rows: u64| if share { rows as f64 / seen.rows as f64 } else { rows as f64 };
                (table.names, table.numbers) = seen.values.iter().map(|(value, rows)| (value.clone(), number(*rows))).unzip();
                table.missing = Some(number(seen.nulls));
            }
            Ok(())
        })]
    }
}

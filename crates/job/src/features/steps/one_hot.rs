//! The `one_hot` step: one indicator feature per category in the training rows, like scikit-learn's `OneHotEncoder`.

use serde::Deserialize;
use serde_json::{Value, json};
use sheaf_learn::parameter::{Range, Unsaid, row};

use crate::features::facts::Statistic;
use crate::features::frame::Kind;
use crate::features::op::{Op, Slots, Unknown};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Refusal, Step, Takes, Written, planned};

/// Maximum number of categories per column. Columns with more should use the `hash` step.
pub const MOST_CATEGORIES: u64 = 100_000;

/// Hint for a native categorical feature with too many categories. Tree models do not support hashed columns.
const FEWER_CATEGORIES: &str = "drop it (columns.ignore), or merge rare categories in `prepare`, as in CASE WHEN count(*) OVER (PARTITION BY c) < 100 THEN 'rare' ELSE c END; tree models do not support hashed columns";

pub const STEP: Step = Step {
    name: "one_hot",
    doc: "creates one indicator feature for each category seen in training",
    takes: Takes::Keys(
        &[
            COLUMNS,
            row("drop", Range::Word(&["first"]), Unsaid::Depends("none"), "drop the first category"),
            row(
                "unknown",
                Range::Word(&["zero", "error"]),
                Unsaid::Is("zero"),
                "how to handle a category not seen in training: encode it as all zeros, or fail",
            ),
        ],
        kept,
    ),
    same: &["OneHotEncoder", "onehot", "get_dummies", "dummy"],
    plan: planned::<OneHot>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OneHot {
    columns: Vec<String>,
    #[serde(default)]
    drop_first: bool,
    #[serde(default)]
    unknown: Unknown,
}

fn kept(written: Written) -> Result<Value, Refusal> {
    let drop_first = written.get("drop").is_some_and(|drop| !drop.is_null());
    Ok(json!({"columns": written.get("columns"), "drop_first": drop_first, "unknown": written.get("unknown")}))
}

impl Arguments for OneHot {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let names = planner.categories_of(&self.columns, false);
        for name in &names {
            planner.encode(name, Kind::Slots);
        }
        vec![slots("one_hot", names, None, self.drop_first, self.unknown)]
    }
}

/// Plans the encoding of native categorical features. A category not seen in training is treated as a missing value.
pub fn as_learnt(label: &str, columns: Vec<String>) -> Planned {
    slots(label, columns, Some(FEWER_CATEGORIES), false, Unknown::Zero)
}

fn slots(label: &str, columns: Vec<String>, advice: Option<&'static str>, drop_first: bool, unknown: Unknown) -> Planned {
    let blank = |column: &String| Op::Slots(Slots { column: column.clone(), names: Vec::new(), dropped: None, unknown });
    let ops = columns.iter().map(blank).collect();
    let statistic = Statistic::Values { limit: MOST_CATEGORIES, advice };
    Planned::learn(label, statistic, columns, ops, move |op, facts| {
        if let Op::Slots(slots) = op {
            slots.names = facts.values(&slots.column)?.values.iter().map(|(value, _)| value.clone()).collect();
            slots.names.sort_unstable();
            slots.dropped = drop_first.then(|| slots.names.remove(0));
        }
        Ok(())
    })
}

//! `one_hot`: a slot per category seen in the training rows, as scikit-learn's `OneHotEncoder`.

use serde::Deserialize;
use serde_json::{Value, json};
use sheaf_learn::parameter::{Range, Unsaid, row};

use crate::features::facts::Statistic;
use crate::features::frame::Kind;
use crate::features::op::{Op, Slots, Unknown};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Refusal, Step, Takes, Written, planned};

/// Most categories of a column; more ask for `hash`.
pub const MOST_CATEGORIES: u64 = 100_000;

/// What to do about more categories than trees are given. They read no hashed columns.
const FEWER_CATEGORIES: &str = "drop it (columns.ignore), or make it coarser in `prepare`, as in \
    CASE WHEN count(*) OVER (PARTITION BY c) < 100 THEN 'rare' ELSE c END; trees take no hashed columns";

pub const STEP: Step = Step {
    name: "one_hot",
    doc: "one slot for each category seen in training",
    takes: Takes::Keys(
        &[
            COLUMNS,
            row("drop", Range::Word(&["first"]), Unsaid::Depends("none"), "leaves the first category out"),
            row(
                "unknown",
                Range::Word(&["zero", "error"]),
                Unsaid::Is("zero"),
                "what becomes of a category that training has not seen: no slot, or an error",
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

/// Categories as a learner takes them: one that training has not seen goes where missing values go.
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

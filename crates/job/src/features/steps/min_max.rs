//! The `min_max` step: scales the training range of each column to a given range, like scikit-learn's `MinMaxScaler`.

use serde::Deserialize;
use serde_json::Value;
use sheaf_learn::parameter::{Range, Unsaid, row};

use crate::features::plan::Planner;
use crate::features::scaling;
use crate::features::step::{Arguments, COLUMNS, Planned, Refusal, Step, Takes, Written, planned};

const ENDS: Range =
    Range::Other("two numbers", r#"{"type": "array", "items": {"type": "number"}, "minItems": 2, "maxItems": 2}"#);

pub const STEP: Step = Step {
    name: "min_max",
    doc: "scales to a range, by default as (x − min) / (max − min) with the minimum and maximum of the training rows",
    takes: Takes::Keys(
        &[
            COLUMNS,
            row("range", ENDS, Unsaid::Is("[0, 1]"), "the output values for the minimum and the maximum")
                .same(&["feature_range"]),
        ],
        ascending,
    ),
    same: &["MinMaxScaler"],
    plan: planned::<MinMax>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MinMax {
    columns: Vec<String>,
    #[serde(default = "unit")]
    range: [f64; 2],
}

fn unit() -> [f64; 2] {
    [0.0, 1.0]
}

fn ascending(written: Written) -> Result<Value, Refusal> {
    let ends = written.get("range").and_then(|range| serde_json::from_value::<[f64; 2]>(range.clone()).ok());
    match ends {
        Some([low, high]) if low < high => Ok(Value::Object(written)),
        _ => Err(("range", "`range` must be two numbers in increasing order", "for example `range: [-1, 1]`")),
    }
}

impl Arguments for MinMax {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let [low, high] = self.range;
        scaling::by_moments(planner, "min_max", &self.columns, move |m| {
            let scale = (high - low) / (m.max - m.min);
            (if low == 0.0 { m.min } else { m.min - low / scale }, scale)
        })
    }
}

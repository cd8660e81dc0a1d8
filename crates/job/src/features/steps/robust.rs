//! The `robust` step: outlier-robust scaling by the median and a quantile range, like scikit-learn's `RobustScaler`.

use serde::Deserialize;
use serde_json::Value;
use sheaf_learn::parameter::{Range, Unsaid, row};

use crate::features::facts::Statistic;
use crate::features::plan::Planner;
use crate::features::scaling;
use crate::features::step::{Arguments, COLUMNS, Planned, Refusal, Step, Takes, Written, planned};

const TWO: Range = Range::Other(
    "two numbers from 0 to 1",
    r#"{"type": "array", "items": {"type": "number", "minimum": 0, "maximum": 1}, "minItems": 2, "maxItems": 2}"#,
);

pub const STEP: Step = Step {
    name: "robust",
    doc: "(x − median) / quantile range of the training rows, which is robust to outliers",
    takes: Takes::Keys(
        &[
            COLUMNS,
            row("quantiles", TWO, Unsaid::Is("[0.25, 0.75]"), "the lower and upper quantile of the range"),
            row("center", Range::Flag, Unsaid::Is("true"), "subtract the median").same(&["with_centering", "centre"]),
            row("scale", Range::Flag, Unsaid::Is("true"), "divide by the quantile range").same(&["with_scaling"]),
        ],
        ascending,
    ),
    same: &["RobustScaler"],
    plan: planned::<Robust>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Robust {
    columns: Vec<String>,
    quantiles: [f64; 2],
    center: bool,
    scale: bool,
}

fn ascending(written: Written) -> Result<Value, Refusal> {
    let two = written.get("quantiles").and_then(|two| serde_json::from_value::<[f64; 2]>(two.clone()).ok());
    match two {
        Some([low, high]) if 0.0 <= low && low < high && high <= 1.0 => Ok(Value::Object(written)),
        _ => Err(("quantiles", "`quantiles` must be two numbers from 0 to 1 in increasing order", "for example `quantiles: [0.1, 0.9]`")),
    }
}

impl Arguments for Robust {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let Robust { columns, quantiles: [low, high], center, scale } = self;
        scaling::plan(planner, "robust", &columns, Statistic::Quantiles(vec![low, 0.5, high]), move |facts, column| {
            let found = facts.quantiles(column)?;
            let (median, distance) = (found[1], found[2] - found[0]);
            // If the quantile range is 0 because most values are equal, do not scale the column.
            Ok((if center { median } else { 0.0 }, if scale && distance > 0.0 { 1.0 / distance } else { 1.0 }))
        })
    }
}

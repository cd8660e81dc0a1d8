//! The `quantile_transform` step: maps values to a uniform or normal distribution, like scikit-learn's
//! `QuantileTransformer`.

use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};

use crate::features::facts::Statistic;
use crate::features::frame::Kind;
use crate::features::op::{Op, Quantiles};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};
use crate::features::types::Type;

pub const STEP: Step = Step {
    name: "quantile_transform",
    doc: "maps values to a uniform or normal distribution using quantiles of the training rows, which reduces the effect of outliers",
    takes: Takes::Keys(
        &[
            COLUMNS,
            row("quantiles", Range::Whole(2, 10_000), Unsaid::Is("1000"), "number of quantiles to compute").same(&["n_quantiles"]),
            row("output", Range::Word(&["uniform", "normal"]), Unsaid::Is("uniform"), "output distribution: uniform from 0 to 1, or normal from −5.2 to 5.2")
                .same(&["output_distribution"]),
        ],
        as_written,
    ),
    same: &["QuantileTransformer"],
    plan: planned::<QuantileTransform>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct QuantileTransform {
    columns: Vec<String>,
    quantiles: u32,
    output: String,
}

impl Arguments for QuantileTransform {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let names = planner.numbers(&self.columns);
        for name in &names {
            planner.replace(name, Kind::Plain(Type::Float64));
        }
        let normal = self.output == "normal";
        let blank = |column: &String| Op::Quantiles(Quantiles { column: column.clone(), edges: Vec::new(), normal });
        let ops = names.iter().map(blank).collect();
        let last = f64::from(self.quantiles - 1);
        let probabilities = (0..self.quantiles).map(|i| f64::from(i) / last).collect();
        vec![Planned::learn("quantile_transform", Statistic::Quantiles(probabilities), names, ops, |op, facts| {
            if let Op::Quantiles(quantiles) = op {
                quantiles.edges = facts.quantiles(&quantiles.column)?;
            }
            Ok(())
        })]
    }
}

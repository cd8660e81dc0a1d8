//! The `power` step: a Box-Cox or Yeo-Johnson transform that makes skewed data more Gaussian, like scikit-learn's
//! `PowerTransformer`.

use serde::Deserialize;
use sheaf_learn::parameter::{Range, Unsaid, row};
use sheaf_learn::statistics::power::Family;

use crate::features::facts::Statistic;
use crate::features::frame::Kind;
use crate::features::op::{Affine, Op, Power};
use crate::features::plan::Planner;
use crate::features::step::{Arguments, COLUMNS, Planned, Step, Takes, as_written, planned};
use crate::features::types::Type;

pub const STEP: Step = Step {
    name: "power",
    doc: "applies a power transform that makes the data more Gaussian, then standardizes it by default",
    takes: Takes::Keys(
        &[
            COLUMNS,
            row(
                "method",
                Range::Word(&["yeo-johnson", "box-cox"]),
                Unsaid::Is("yeo-johnson"),
                "yeo-johnson accepts any value; box-cox requires positive values",
            ),
            row("standardize", Range::Flag, Unsaid::Is("true"), "standardize the result to mean 0 and variance 1"),
        ],
        as_written,
    ),
    same: &["PowerTransformer", "power_transform", "yeo_johnson", "box_cox"],
    plan: planned::<PowerStep>,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PowerStep {
    columns: Vec<String>,
    method: Family,
    standardize: bool,
}

impl Arguments for PowerStep {
    fn plan(self, planner: &mut Planner<'_>) -> Vec<Planned> {
        let PowerStep { columns, method, standardize } = self;
        let names = planner.numbers(&columns);
        for name in &names {
            planner.replace(name, Kind::Plain(Type::Float64));
        }
        let ops = |name: &String| {
            let power = Op::Power(Power { column: name.clone(), family: method, lambda: 1.0, origin: None });
            let scaled = standardize.then(|| Op::Affine(Affine { column: name.clone(), shift: 0.0, scale: 1.0 }));
            std::iter::once(power).chain(scaled)
        };
        let ops = names.iter().flat_map(ops).collect();
        vec![Planned::learn("power", Statistic::Power(method), names, ops, move |op, facts| {
            match op {
                Op::Power(power) => {
                    let found = facts.power(&power.column)?;
                    // Standardizing cancels the origin. Otherwise the origin affects the output, so it is used only if
                    // needed.
                    let needs_origin = !standardize && found.loses_precision(method);
                    (power.lambda, power.origin) = (found.lambda, found.origin.filter(|_| standardize || needs_origin));
                    if let Some(origin) = power.origin.filter(|_| needs_origin) {
                        let warning = format!(
                            "would be nearly constant after the power transformation with exponent {:.2}, so the result is \
                             shifted and rescaled to be 0 at {origin}; set `standardize: true` to get mean 0 and variance 1",
                            power.lambda
                        );
                        facts.warn(&power.column, &warning);
                    }
                }
                Op::Affine(affine) => {
                    let found = facts.power(&affine.column)?;
                    affine.shift = found.mean;
                    affine.scale = if found.variance > 0.0 { 1.0 / found.variance.sqrt() } else { 0.0 };
                    facts.finite(&affine.column, &[affine.shift, affine.scale])?;
                }
                _ => {}
            }
            Ok(())
        })]
    }
}

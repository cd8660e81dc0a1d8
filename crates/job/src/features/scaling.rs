//! Feature scaling: shared planning for the steps that compute `(x − shift) · scale` with constants fitted on the
//! training rows.

use super::facts::{Facts, Measured, NotFitted, Statistic};
use super::frame::Kind;
use super::op::{Affine, Op};
use super::plan::Planner;
use super::step::Planned;
use super::types::Type;

/// Plans a step that fits a shift and a scale for each column. `constants` computes them from `statistic`.
pub(super) fn plan(
    planner: &mut Planner<'_>,
    label: &str,
    columns: &[String],
    statistic: Statistic,
    constants: impl Fn(&mut Facts<'_>, &str) -> Result<(f64, f64), NotFitted> + Send + Sync + 'static,
) -> Vec<Planned> {
    let names = planner.numbers(columns);
    for name in &names {
        planner.replace(name, Kind::Plain(Type::Float64));
    }
    let blank = |name: &String| Op::Affine(Affine { column: name.clone(), shift: 0.0, scale: 1.0 });
    let ops = names.iter().map(blank).collect();
    vec![Planned::learn(label, statistic, names, ops, move |op, facts| {
        if let Op::Affine(affine) = op {
            (affine.shift, affine.scale) = constants(facts, &affine.column)?;
            facts.finite(&affine.column, &[affine.shift, affine.scale])?;
        }
        Ok(())
    })]
}

/// Plans a scaling step whose constants are computed from moments.
///
/// A column that is constant in the training rows gets scale 0, so its output is always 0. This raises a warning unless
/// the column is a missing-value indicator.
pub(super) fn by_moments(
    planner: &mut Planner<'_>,
    label: &str,
    columns: &[String],
    constants: impl Fn(&Measured) -> (f64, f64) + Send + Sync + 'static,
) -> Vec<Planned> {
    let quiet: Vec<String> = planner.frame.cols.iter().filter(|c| c.indicator).map(|c| c.name.clone()).collect();
    plan(planner, label, columns, Statistic::Moments, move |facts, column| {
        let m = facts.moments(column)?;
        if m.min < m.max {
            return Ok(constants(&m));
        }
        if !quiet.iter().any(|name| name == column) {
            facts.warn(column, "is constant in the training rows and is scaled to 0");
        }
        Ok((m.min, 0.0))
    })
}

//! Feature scaling: shared planning for the steps that compute `(x − shift) · scale` with constants fitted on the
//! training rows.

use sheaf_table_spec::feature_type::FeatureType;

use super::op::{AffineOp, FeatureOp};
use super::planner::FeaturePlanner;
use super::schema::FeatureColumnKind;
use super::statistics::{FeatureFitError, FeatureStatistic, FiniteMoments, StepStatistics};
use super::step::StepAction;

/// Plans a step that fits a shift and a scale for each column. `constants` computes the pair `(shift, scale)` from
/// `statistic`.
pub(super) fn plan(
    planner: &mut FeaturePlanner<'_>,
    label: &str,
    columns: &[String],
    statistic: FeatureStatistic,
    constants: impl Fn(&mut StepStatistics<'_>, &str) -> Result<(f64, f64), FeatureFitError> + Send + Sync + 'static,
) -> Vec<StepAction> {
    let names = planner.select_numeric(columns);
    for name in &names {
        planner.replace(name, FeatureColumnKind::Plain(FeatureType::Float64));
    }
    let unfitted = |name: &String| FeatureOp::Affine(AffineOp { column: name.clone(), shift: 0.0, scale: 1.0 });
    let ops = names.iter().map(unfitted).collect();
    vec![StepAction::fit_constants(label, statistic, names, ops, move |op, statistics| {
        if let FeatureOp::Affine(affine) = op {
            (affine.shift, affine.scale) = constants(statistics, &affine.column)?;
            statistics.ensure_finite(&affine.column, &[affine.shift, affine.scale])?;
        }
        Ok(())
    })]
}

/// Plans a scaling step whose constants are computed from moments.
///
/// A column that is constant in the training rows gets scale 0, so its output is always 0. This raises a warning unless
/// the column is a missing-value indicator.
pub(super) fn plan_from_moments(
    planner: &mut FeaturePlanner<'_>,
    label: &str,
    columns: &[String],
    constants: impl Fn(&FiniteMoments) -> (f64, f64) + Send + Sync + 'static,
) -> Vec<StepAction> {
    let indicators: Vec<String> = planner.schema.cols.iter().filter(|c| c.indicator).map(|c| c.name.clone()).collect();
    plan(planner, label, columns, FeatureStatistic::Moments, move |statistics, column| {
        let moments = statistics.moments(column)?;
        if moments.min < moments.max {
            return Ok(constants(&moments));
        }
        if !indicators.iter().any(|name| name == column) {
            statistics.warn(column, "is constant in the training rows and is scaled to 0");
        }
        // Subtracting the constant and scaling by 0 maps every value to 0.
        Ok((moments.min, 0.0))
    })
}

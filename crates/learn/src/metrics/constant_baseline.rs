//! Compares a model's loss with that of the best constant prediction, like scikit-learn's `DummyClassifier` and
//! `DummyRegressor`. The loss is the log loss of a classifier, and the mean squared error of a regressor.

use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::math::ln;

use super::multiclass::ConfusionTotals;
use super::sums::MetricSums;

/// The fewest rows on which a difference counts.
const MIN_ROWS: u64 = 100;
/// The fraction by which a model must be worse.
const MARGIN: f64 = 0.05;

/// Returns the losses of the model and of the constant, if the model is clearly worse.
pub(super) fn find_worse_loss(task: PredictionTask, sums: &MetricSums, totals: Option<&ConfusionTotals>) -> Option<[f64; 2]> {
    let (weight, rows) = (sums.weight.value(), sums.rows as f64);
    let compare_classes = |weights: &[f64]| {
        let entropy: f64 = weights.iter().filter(|part| **part > 0.0).map(|part| -part / weight * ln(part / weight)).sum();
        Some((sums.mean_loss().ok()?, entropy, weights.len() as f64 / rows))
    };
    // The constant is fitted to these very rows, and `advantage` is more than it usually gains from that.
    let (loss, constant_loss, advantage) = match task {
        PredictionTask::Binary => {
            let positive = sums.binary_confusion().positive;
            compare_classes(&[positive, weight - positive])?
        }
        PredictionTask::Multiclass => compare_classes(&totals?.actual)?,
        PredictionTask::Regression => {
            let loss = sums.mean_squared_error().ok()?;
            let variance = loss / (1.0 - sums.r2().ok()?);
            (loss, variance, 4.0 * variance / rows)
        }
        _ => return None,
    };
    let is_worse = constant_loss > 0.0 && loss.is_finite() && loss > (1.0 + MARGIN) * constant_loss + advantage;
    (is_worse && sums.rows >= MIN_ROWS).then_some([loss, constant_loss])
}

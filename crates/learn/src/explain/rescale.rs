//! The rescale rule: converts contributions to margins into contributions to predictions.
//!
//! With one output, each contribution is multiplied by the slope of the link's secant between the base value and the
//! row's margin. With several, each prediction depends on all margins. They then move along the straight line from the
//! base values in small steps, one margin at a time, and each is credited with the changes that it causes. This
//! approximates integrated gradients, and the changes always add up to the prediction.

use sheaf_learn_core::kernels::feature_rows::add_scaled;

/// The number of steps for several outputs.
const STEPS: u32 = 16;
/// The shortest secant, relative to the contributions. It applies if they cancel, where the slope would be 0 / 0.
const MIN_RELATIVE_DISTANCE: f64 = 1e-8;

/// Converts one row in place. For each output, it has the contributions of `features` features and then the base value.
pub(super) fn rescale_to_predictions(row: &mut [f64], features: usize, link: &dyn Fn(&mut [f64])) {
    let original = row.to_vec();
    let by_output: Vec<&[f64]> = original.chunks_exact(features + 1).collect();
    let mut base: Vec<f64> = by_output.iter().map(|values| values[features]).collect();
    let distances: Vec<f64> = by_output.iter().map(|values| measure_distance(&values[..features])).collect();
    let changes = attribute_changes(&base, &distances, link);
    link(&mut base);
    for (output, converted) in row.chunks_exact_mut(features + 1).enumerate() {
        converted.fill(0.0);
        converted[features] = base[output];
        for ((values, distance), change) in by_output.iter().zip(&distances).zip(&changes) {
            if *distance != 0.0 {
                add_scaled(converted, change[output] / distance, &values[..features]);
            }
        }
    }
}

/// Returns the signed distance from the base value to the margin.
fn measure_distance(contributions: &[f64]) -> f64 {
    let sum: f64 = contributions.iter().sum();
    let shortest = MIN_RELATIVE_DISTANCE * contributions.iter().map(|value| value.abs()).sum::<f64>();
    if sum.abs() < shortest { shortest } else { sum }
}

/// Returns, for each margin, the change that it causes in each prediction.
fn attribute_changes(base: &[f64], distances: &[f64], link: &dyn Fn(&mut [f64])) -> Vec<Vec<f64>> {
    let outputs = base.len();
    let steps: u32 = if outputs == 1 { 1 } else { STEPS };
    let mut changes = vec![vec![0.0; outputs]; outputs];
    let mut margins = base.to_vec();
    let mut before = base.to_vec();
    let mut after = base.to_vec();
    link(&mut before);
    for step in 1..=steps {
        for position in 0..outputs {
            // Alternating the order cancels most of its effect.
            let moved = if step.is_multiple_of(2) { position } else { outputs - 1 - position };
            margins[moved] = base[moved] + distances[moved] * f64::from(step) / f64::from(steps);
            after.copy_from_slice(&margins);
            link(&mut after);
            for ((change, new), old) in changes[moved].iter_mut().zip(&after).zip(&before) {
                *change += new - old;
            }
            std::mem::swap(&mut before, &mut after);
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use sheaf_learn_trees::loss::objective::LinkFunction;

    use super::*;

    #[test]
    fn contributions_that_cancel_get_the_slope_of_the_tangent() {
        let mut row = [2.0, -2.0, 0.0, 0.0];
        rescale_to_predictions(&mut row, 3, &|scores: &mut [f64]| LinkFunction::Logistic.predict(scores, 1));
        assert!(row.iter().zip([0.5, -0.5, 0.0, 0.5]).all(|(found, expected)| f64::abs(found - expected) < 1e-7), "{row:?}");
    }
}

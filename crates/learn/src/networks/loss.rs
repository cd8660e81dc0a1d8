//! The loss functions of a network, and their gradients with respect to its outputs.

use sheaf_model_spec::task::PredictionTask;
use sheaf_numeric::math;

/// The training target of one row.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct TrainingTarget {
    /// The standardized regression target, or the class index.
    pub target: f32,
    /// The row weight.
    pub weight: f32,
    /// The offset that is added to the output in binary classification.
    pub offset: f32,
}

/// Returns Σ weight · loss and Σ weight, and stores the weighted gradients with respect to `outputs` in `gradients`.
///
/// The loss is (f − y)² / 2 for regression, ln(1 + e^f) − y f for binary classification, and ln Σ e^f_k − f_y for
/// multiclass classification.
pub fn loss_and_gradients(
    task: PredictionTask,
    outputs: &[f32],
    targets: &[TrainingTarget],
    gradients: &mut Vec<f32>,
) -> (f64, f64) {
    gradients.clear();
    let (mut loss_sum, mut weight_sum) = (0.0, 0.0);
    for (outputs, row) in outputs.chunks_exact((outputs.len() / targets.len().max(1)).max(1)).zip(targets) {
        let (weight, target) = (f64::from(row.weight), f64::from(row.target));
        weight_sum += weight;
        loss_sum += weight
            * match task {
                PredictionTask::Multiclass => {
                    // Subtract the largest output before exponentiating, to avoid overflow.
                    let max_output =
                        outputs.iter().fold(outputs[0], |max_output, f| if *f > max_output { *f } else { max_output });
                    let row_start = gradients.len();
                    let mut exp_sum = 0.0;
                    gradients.extend(outputs.iter().map(|f| {
                        let exponential = math::exp(f64::from(*f) - f64::from(max_output));
                        exp_sum += exponential;
                        exponential as f32
                    }));
                    let (factor, class) = ((weight / exp_sum) as f32, row.target as usize);
                    gradients[row_start..].iter_mut().for_each(|exponential| *exponential *= factor);
                    gradients[row_start + class] -= row.weight;
                    math::ln(exp_sum) + f64::from(max_output) - f64::from(outputs[class])
                }
                PredictionTask::Binary => {
                    let f = f64::from(outputs[0]) + f64::from(row.offset);
                    gradients.push((weight * (math::sigmoid(f) - target)) as f32);
                    math::log1pexp(f) - target * f
                }
                _ => {
                    let residual = f64::from(outputs[0]) - target;
                    gradients.push((weight * residual) as f32);
                    0.5 * residual * residual
                }
            };
    }
    (loss_sum, weight_sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_gradients_match_finite_differences() {
        let targets =
            [TrainingTarget { target: 1.0, weight: 2.0, offset: 0.5 }, TrainingTarget { target: 0.0, weight: 0.5, offset: 0.0 }];
        for (task, outputs) in [(PredictionTask::Regression, 1), (PredictionTask::Binary, 1), (PredictionTask::Multiclass, 3)] {
            let mut logits: Vec<f32> = (0..2 * outputs).map(|i| (i * 7 % 5) as f32 / 4.0 - 0.5).collect();
            let mut gradients = Vec::new();
            assert_eq!(loss_and_gradients(task, &logits, &targets, &mut gradients).1, 2.5);
            for i in 0..logits.len() {
                let original = logits[i];
                let mut loss_with = |value: f32| {
                    logits[i] = value;
                    loss_and_gradients(task, &logits, &targets, &mut Vec::new()).0
                };
                let finite_difference = (loss_with(original + 0.01) - loss_with(original - 0.01)) / 0.02;
                logits[i] = original;
                assert!(
                    (finite_difference - f64::from(gradients[i])).abs() < 1e-3,
                    "{task:?} {i}: {finite_difference} {}",
                    gradients[i]
                );
            }
        }
    }
}

//! Multiclass log loss (softmax cross-entropy): ln Σ e^f_k − f_y, where f_k is the raw score of class k.

use serde::{Deserialize, Serialize};
use sheaf_numeric::math;
use sheaf_numeric::simd::LANES;

use super::MulticlassObjective;

/// The softmax objective ln Σ e^f_k − f_y for the true class y. As in LightGBM, the Hessian p (1 − p) is multiplied by
/// K / (K − 1).
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct SoftmaxObjective {
    /// Number of classes K.
    pub classes: u32,
}

impl MulticlassObjective for SoftmaxObjective {
    #[inline(always)]
    fn evaluate_block(self, scores: &mut [[f64; LANES]], target: &[f64; LANES]) -> [f64; LANES] {
        // Subtracting each row's maximum score keeps the exponentials from overflowing.
        let (mut max_score, mut target_score) = ([f64::NEG_INFINITY; LANES], [0.0; LANES]);
        for (class, scores) in scores.iter().enumerate() {
            for l in 0..LANES {
                max_score[l] = if scores[l] > max_score[l] { scores[l] } else { max_score[l] };
                target_score[l] = if target[l] == class as f64 { scores[l] } else { target_score[l] };
            }
        }
        let mut sum = [0.0; LANES];
        for scores in scores.iter_mut() {
            for l in 0..LANES {
                scores[l] = math::exp(scores[l] - max_score[l]);
                sum[l] += scores[l];
            }
        }
        for scores in scores.iter_mut() {
            for l in 0..LANES {
                scores[l] /= sum[l];
            }
        }
        let mut loss = [0.0; LANES];
        for l in 0..LANES {
            loss[l] = math::ln(sum[l]) + (max_score[l] - target_score[l]);
        }
        loss
    }

    #[inline(always)]
    fn gradient(self, prediction: f64, label: f64) -> [f64; 2] {
        let classes = f64::from(self.classes);
        [prediction - label, classes / (classes - 1.0) * (prediction * (1.0 - prediction))]
    }
}

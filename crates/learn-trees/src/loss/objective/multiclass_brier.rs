//! Multiclass Brier score: the squared error of class probabilities, Σ (f_k − [y = k])² / 2.
//!
//! Each class is fitted one-vs-rest, which is equivalent to minimizing the Gini impurity of that class.

use serde::{Deserialize, Serialize};
use sheaf_numeric::simd::LANES;

use super::MulticlassObjective;

/// The Brier objective Σ (f_k − [y = k])² / 2, where f_k is the raw score of class k and y is the true class.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct MulticlassBrierObjective {
    /// Number of classes.
    pub classes: u32,
}

impl MulticlassObjective for MulticlassBrierObjective {
    #[inline(always)]
    fn evaluate_block(self, scores: &mut [[f64; LANES]], target: &[f64; LANES]) -> [f64; LANES] {
        let mut loss = [0.0; LANES];
        for (class, scores) in scores.iter().enumerate() {
            for l in 0..LANES {
                let residual = scores[l] - if target[l] == class as f64 { 1.0 } else { 0.0 };
                loss[l] += 0.5 * (residual * residual);
            }
        }
        loss
    }

    #[inline(always)]
    fn gradient(self, prediction: f64, label: f64) -> [f64; 2] {
        [prediction - label, 1.0]
    }
}

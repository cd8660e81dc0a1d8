//! Tweedie deviance with a log link and a power between 1 (Poisson) and 2 (gamma). It suits targets that are mostly
//! zero, such as insurance claims.

use serde::{Deserialize, Serialize};
use sheaf_numeric::math;

use super::PointwiseObjective;

/// The Tweedie objective −y e^((1 − ρ) f) / (1 − ρ) + e^((2 − ρ) f) / (2 − ρ), for a raw score f and a target y.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct TweedieObjective {
    /// The variance power ρ, strictly between 1 and 2.
    pub power: f64,
}

impl PointwiseObjective for TweedieObjective {
    #[inline(always)]
    fn evaluate(self, score: f64, target: f64) -> [f64; 3] {
        let (a, b) = (1.0 - self.power, 2.0 - self.power);
        let (target_term, mean_term) = (target * math::exp(a * score), math::exp(b * score));
        [mean_term - target_term, b * mean_term - a * target_term, mean_term / b - target_term / a]
    }
}

//! The pinball loss, whose optimum is a quantile (R. Koenker and G. Bassett, 1978).

use serde::{Deserialize, Serialize};

use super::PointwiseObjective;

/// The quantile regression objective. The loss is (1 − p) (f − y) if the raw score f is above the target y, and p (y −
/// f) otherwise.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct QuantileObjective {
    /// The quantile level p.
    pub probability: f64,
}

impl PointwiseObjective for QuantileObjective {
    #[inline(always)]
    fn evaluate(self, score: f64, target: f64) -> [f64; 3] {
        let residual = score - target;
        let gradient = if residual >= 0.0 { 1.0 - self.probability } else { -self.probability };
        [gradient, 1.0, gradient * residual]
    }
}

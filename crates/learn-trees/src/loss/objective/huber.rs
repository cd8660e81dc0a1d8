//! Huber loss: squared for residuals up to `delta`, and absolute beyond that (P. J. Huber, 1964).

use serde::{Deserialize, Serialize};

use super::PointwiseObjective;

/// The Huber objective. For a raw score f and a target y, the loss is (f − y)² / 2 if |f − y| <= delta, and delta · (|f
/// − y| − delta / 2) otherwise. As in LightGBM, the Hessian is taken to be 1 everywhere.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct HuberObjective {
    /// The residual beyond which the loss is linear.
    pub delta: f64,
}

impl PointwiseObjective for HuberObjective {
    #[inline(always)]
    fn evaluate(self, score: f64, target: f64) -> [f64; 3] {
        let residual = score - target;
        let clipped_below = if residual < -self.delta { -self.delta } else { residual };
        let clipped = if clipped_below > self.delta { self.delta } else { clipped_below };
        [clipped, 1.0, clipped * (residual - 0.5 * clipped)]
    }
}

//! Absolute error for a raw score f and a target y: |f − y|, whose optimum is the median.

use serde::{Deserialize, Serialize};

use super::PointwiseObjective;

/// The L1 objective |f − y|. As in LightGBM, the Hessian is taken to be 1.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct AbsoluteObjective;

impl PointwiseObjective for AbsoluteObjective {
    #[inline(always)]
    fn evaluate(self, score: f64, target: f64) -> [f64; 3] {
        let residual = score - target;
        let positive_sign = if residual > 0.0 { 1.0 } else { 0.0 };
        let gradient = if residual < 0.0 { -1.0 } else { positive_sign };
        [gradient, 1.0, gradient * residual]
    }
}

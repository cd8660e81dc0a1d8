//! Binary log loss for a raw score f and a target y: ln(1 + e^f) − y f.

use serde::{Deserialize, Serialize};
use sheaf_numeric::math;

use super::PointwiseObjective;

/// The logistic objective ln(1 + e^f) − y f, for y in {0, 1}.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct BinaryObjective;

impl PointwiseObjective for BinaryObjective {
    #[inline(always)]
    fn evaluate(self, score: f64, target: f64) -> [f64; 3] {
        // With s as the score of the wrong class, loss = ln(1 + e^s) and |gradient| = sigmoid(s). Flipping the sign bit
        // avoids a branch.
        let sign = if target > 0.5 { math::SIGN_BIT } else { 0 };
        let logistic = math::logistic(f64::from_bits(score.to_bits() ^ sign));
        [f64::from_bits(logistic.sigmoid.to_bits() ^ sign), logistic.derivative, logistic.softplus]
    }
}

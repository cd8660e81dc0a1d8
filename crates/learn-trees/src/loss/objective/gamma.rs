//! Gamma deviance with a log link, for a raw score f and a positive target y: f + y e^−f.

use serde::{Deserialize, Serialize};
use sheaf_numeric::math;

use super::PointwiseObjective;

/// The gamma regression objective f + y e^−f.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct GammaObjective;

impl PointwiseObjective for GammaObjective {
    #[inline(always)]
    fn evaluate(self, score: f64, target: f64) -> [f64; 3] {
        let ratio = target * math::exp(-score);
        [1.0 - ratio, ratio, score + ratio]
    }
}

//! Poisson deviance with a log link, for a raw score f and a count y: e^f − y f.

use serde::{Deserialize, Serialize};
use sheaf_numeric::math;

use super::PointwiseObjective;

/// The Poisson regression objective e^f − y f. As in LightGBM, the Hessian is multiplied by e^`max_delta_step`, which
/// keeps early steps small.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct PoissonObjective {
    /// LightGBM's `poisson_max_delta_step`. The serialized name is kept for compatibility.
    #[serde(rename = "caution")]
    pub max_delta_step: f64,
}

impl PointwiseObjective for PoissonObjective {
    #[inline(always)]
    fn evaluate(self, score: f64, target: f64) -> [f64; 3] {
        let mean = math::exp(score);
        [mean - target, mean * math::exp(self.max_delta_step), mean - target * score]
    }
}

//! Poisson deviance with a log link, for counts: e^f − y f.

use serde::{Deserialize, Serialize};

use super::Row;
use crate::math;

/// e^f − y f. As in LightGBM, the Hessian is multiplied by e^caution, which keeps early steps small.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Poisson {
    /// LightGBM's `poisson_max_delta_step`.
    pub caution: f64,
}

impl Row for Poisson {
    #[inline(always)]
    fn row(self, score: f64, target: f64) -> [f64; 3] {
        let mean = math::exp(score);
        [mean - target, mean * math::exp(self.caution), mean - target * score]
    }
}

//! Huber loss: squared for residuals up to `delta`, and absolute beyond that (P. J. Huber, 1964).

use serde::{Deserialize, Serialize};

use super::Row;

/// (f − y)² / 2 if |f − y| <= delta, and delta · (|f − y| − delta / 2) otherwise. As in LightGBM, the Hessian is taken
/// to be 1 everywhere.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Huber {
    /// The residual beyond which the loss is linear.
    pub delta: f64,
}

impl Row for Huber {
    #[inline(always)]
    fn row(self, score: f64, target: f64) -> [f64; 3] {
        let d = score - target;
        let low = if d < -self.delta { -self.delta } else { d };
        let cut = if low > self.delta { self.delta } else { low };
        [cut, 1.0, cut * (d - 0.5 * cut)]
    }
}

//! Squared error for a raw score f and a target y: (f − y)² / 2.

use serde::{Deserialize, Serialize};

use super::PointwiseObjective;

/// The L2 objective (f − y)² / 2.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct SquaredError;

impl PointwiseObjective for SquaredError {
    #[inline(always)]
    fn evaluate(self, score: f64, target: f64) -> [f64; 3] {
        let residual = score - target;
        [residual, 1.0, 0.5 * (residual * residual)]
    }
}

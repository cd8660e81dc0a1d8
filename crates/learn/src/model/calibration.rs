//! The fitted probability calibration that a binary classifier applies to its predictions.

use serde::{Deserialize, Serialize};
use sheaf_numeric::math::{ln, sigmoid};

/// A fitted mapping from raw to calibrated probabilities.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ProbabilityCalibration {
    /// Linear interpolation between ascending (raw, calibrated) knots. The function is constant outside their range.
    Isotonic(Vec<(f64, f64)>),
    /// The calibrated log odds are `intercept + slope * log_odds`.
    Platt {
        /// The coefficient of the raw log odds.
        slope: f64,
        /// The constant term.
        intercept: f64,
    },
}

/// Returns the log odds of a probability, after clipping it to [2⁻⁵², 1 − 2⁻⁵²].
pub(crate) fn log_odds(probability: f64) -> f64 {
    let p = probability.clamp(f64::EPSILON, 1.0 - f64::EPSILON);
    ln(p / (1.0 - p))
}

impl ProbabilityCalibration {
    /// Returns the calibrated probability. NaN is returned unchanged.
    pub fn apply(&self, probability: f64) -> f64 {
        match self {
            _ if probability.is_nan() => probability,
            Self::Platt { slope, intercept } => sigmoid(intercept + slope * log_odds(probability)),
            Self::Isotonic(knots) => {
                let next = knots.partition_point(|(raw_probability, _)| *raw_probability <= probability);
                let ((x0, y0), (x1, y1)) = (knots[next.saturating_sub(1)], knots[next.min(knots.len() - 1)]);
                if x1 > x0 { (y0 + (y1 - y0) * ((probability - x0) / (x1 - x0))).min(y1) } else { y0 }
            }
        }
    }

    /// Returns false for an isotonic calibration whose knots are empty or not sorted.
    pub(super) fn is_valid(&self) -> bool {
        !matches!(self, Self::Isotonic(knots) if knots.is_empty() || !knots.is_sorted())
    }
}

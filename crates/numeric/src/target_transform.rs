//! Target transforms for regression, as in scikit-learn's `TransformedTargetRegressor`.
//!
//! The learner is fitted to the transformed target. A `sheaf_learn::model::TransformedModel` applies the inverse to every
//! prediction, so predictions and metrics are in the unit of the original target.

use serde::{Deserialize, Serialize};

use crate::math;

/// A function that is applied to the target before training.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TargetTransform {
    /// The natural logarithm.
    Log,
    /// The natural logarithm of one plus the target.
    Log1p,
    /// The square root.
    Sqrt,
}

impl TargetTransform {
    /// All transforms.
    pub const ALL: [Self; 3] = [Self::Log, Self::Log1p, Self::Sqrt];

    /// Returns the name that job files use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::Log1p => "log1p",
            Self::Sqrt => "sqrt",
        }
    }

    /// Transforms a target value. The result is not finite if the value is outside the [domain](Self::domain).
    #[inline]
    pub fn apply(self, target: f64) -> f64 {
        match self {
            Self::Log => math::ln(target),
            Self::Log1p => math::log1p(target),
            Self::Sqrt => target.sqrt(),
        }
    }

    /// Converts a prediction back to the unit of the target. NaN stays NaN.
    #[inline]
    pub fn invert(self, prediction: f64) -> f64 {
        match self {
            _ if prediction.is_nan() => prediction,
            Self::Log => math::exp(prediction),
            Self::Log1p => math::expm1(prediction),
            // Squaring a negative prediction would rank it above smaller positive ones.
            Self::Sqrt if prediction < 0.0 => 0.0,
            Self::Sqrt => prediction * prediction,
        }
    }

    /// Describes the target values that can be transformed, for error messages.
    pub fn domain(self) -> &'static str {
        match self {
            Self::Log => "greater than 0",
            Self::Log1p => "greater than -1",
            Self::Sqrt => "at least 0",
        }
    }
}

//! Probability calibration: isotonic regression and Platt scaling.
//!
//! A calibrated probability matches the observed frequency of the positive class.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_numeric::linalg::SymmetricMatrix;
use sheaf_numeric::math::{ln, log1pexp, sigmoid};

use super::scores::{ProbabilityBin, ScoreDistribution};
pub use crate::model::calibration::ProbabilityCalibration;
use crate::model::calibration::log_odds;
use crate::optimizer::{NewtonOptimizer, OptimizerStatus, StoppingCriteria};

/// The method used to fit a calibration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CalibrationMethod {
    /// Isotonic regression, which fits any non-decreasing function (Zadrozny and Elkan 2002).
    Isotonic,
    /// Platt scaling, which fits a logistic function of the log odds (Platt 1999).
    Platt,
}

impl ProbabilityCalibration {
    /// Fits a calibration on the scores of the validation rows.
    ///
    /// # Errors
    /// Returns an error if the rows do not contain both classes.
    pub fn fit(method: CalibrationMethod, scores: &ScoreDistribution) -> Result<Self, LearnError> {
        let classes = scores.class_weights()?;
        Ok(match method {
            CalibrationMethod::Isotonic => fit_isotonic(scores),
            CalibrationMethod::Platt => fit_platt(scores, classes),
        })
    }
}

/// Fits an isotonic regression with the pool-adjacent-violators algorithm (Ayer et al. 1955).
fn fit_isotonic(scores: &ScoreDistribution) -> ProbabilityCalibration {
    let positive_rate = |bin: &ProbabilityBin| bin.positive_weight / (bin.positive_weight + bin.negative_weight);
    let mut pools: Vec<ProbabilityBin> = Vec::new();
    for bin in scores.bins().filter(|bin| bin.positive_weight + bin.negative_weight > 0.0) {
        let mut pool = bin.clone();
        while let Some(previous) = pools.pop_if(|previous| positive_rate(previous) >= positive_rate(&pool)) {
            pool += previous;
        }
        pools.push(pool);
    }
    let mut knots: Vec<(f64, f64)> =
        pools.iter().flat_map(|pool| [(pool.min_score, positive_rate(pool)), (pool.max_score, positive_rate(pool))]).collect();
    knots.dedup();
    ProbabilityCalibration::Isotonic(knots)
}

/// Fits Platt scaling by logistic regression. The targets are smoothed away from 0 and 1, so that an optimum exists
/// even if the classes are separable.
fn fit_platt(scores: &ScoreDistribution, (positive, negative): (f64, f64)) -> ProbabilityCalibration {
    let (positive_target, negative_target, total_weight) =
        ((positive + 1.0) / (positive + 2.0), 1.0 / (negative + 2.0), positive + negative);
    // The optimizer's point is `[intercept, slope]`. Start from the prior log odds, with a slope of 0.
    let start = vec![ln((positive + 1.0) / (negative + 1.0)), 0.0];
    // The problem has no L1 or L2 penalty, and its loss is not quadratic.
    let mut newton = NewtonOptimizer::new(
        start,
        vec![0.0; 2],
        vec![0.0; 2],
        /* is_quadratic */ false,
        StoppingCriteria { max_iterations: 100, tolerance: 1e-12 },
    );
    loop {
        // Evaluate the log loss at the point that the optimizer asks for. The Hessian is a packed upper triangle.
        let (mut loss, mut gradient, mut hessian) = (0.0, [0.0; 2], [0.0; 3]);
        for bin in scores.bins() {
            let x = log_odds(bin.min_score.midpoint(bin.max_score));
            let (weight, target_weight) = (
                (bin.positive_weight + bin.negative_weight) / total_weight,
                (bin.positive_weight * positive_target + bin.negative_weight * negative_target) / total_weight,
            );
            let margin = newton.ask()[0] + newton.ask()[1] * x;
            let p = sigmoid(margin);
            let (residual, second_derivative) = (weight * p - target_weight, weight * p * (1.0 - p));
            loss += weight * log1pexp(margin) - target_weight * margin;
            gradient = [gradient[0] + residual, gradient[1] + residual * x];
            hessian =
                [hessian[0] + second_derivative, hessian[1] + second_derivative * x, hessian[2] + second_derivative * x * x];
        }
        if newton.tell(loss, &gradient, Some(SymmetricMatrix::new(2, hessian.to_vec()))) != OptimizerStatus::Continue {
            return ProbabilityCalibration::Platt { intercept: newton.point()[0], slope: newton.point()[1] };
        }
    }
}

//! Convex optimizers with an ask-and-tell interface: `ask` returns the point to evaluate, and `tell` receives the
//! result.
//!
//! An optimizer owns neither the loop nor the data, and its serialized state serves as the checkpoint.

pub mod lbfgs;
mod lbfgs_history;
pub mod line_search;
pub mod newton;
pub(crate) mod penalized;
pub mod quadratic;
pub(crate) mod ranges;

use serde::{Deserialize, Serialize};

pub use lbfgs::LbfgsOptimizer;
pub use newton::NewtonOptimizer;

/// The status of an optimizer after an evaluation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OptimizerStatus {
    /// The optimizer needs another evaluation.
    Continue,
    /// The gradient is below the tolerance.
    Converged,
    /// No step improves the objective by more than rounding error.
    Stalled,
    /// The iteration limit was reached.
    #[serde(rename = "exhausted")]
    IterationLimit,
}

/// The stopping criteria.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct StoppingCriteria {
    /// The maximum number of accepted steps.
    pub max_iterations: u32,
    /// The tolerance for the (sub)gradient norm, relative to the norm of the loss gradient at the start.
    pub tolerance: f64,
}

pub(crate) fn dot(a: &[f64], b: &[f64]) -> f64 {
    let mut sum = 0.0;
    for (a, b) in a.iter().zip(b) {
        sum += a * b;
    }
    sum
}

pub(crate) fn norm(a: &[f64]) -> f64 {
    dot(a, a).sqrt()
}

/// Returns the L1 penalty, Σ l1_j · |x_j|.
pub(crate) fn l1_norm(x: &[f64], l1: &[f64]) -> f64 {
    let mut sum = 0.0;
    for (x, l) in x.iter().zip(l1) {
        sum += l * x.abs();
    }
    sum
}

/// Returns the minimum-norm subgradient of loss + Σ l1_j · |x_j|, which is 0 exactly at an optimum.
pub(crate) fn pseudo_gradient(x: &[f64], gradient: &[f64], l1: &[f64]) -> Vec<f64> {
    // At x = 0 the subgradients form the interval [g − l, g + l]; choose the value closest to 0.
    let component = |((&x, &g), &l): ((&f64, &f64), &f64)| {
        if x > 0.0 {
            g + l
        } else if x < 0.0 {
            g - l
        } else if g + l < 0.0 {
            g + l
        } else if g - l > 0.0 {
            g - l
        } else {
            0.0
        }
    };
    x.iter().zip(gradient).zip(l1).map(component).collect()
}

//! Newton's method with an ask-and-tell interface, and proximal Newton for L1 penalties (Lee, Sun and Saunders 2014).
//!
//! Each step minimizes the quadratic model exactly, and is halved until the objective decreases. For a quadratic
//! objective the first step is the solution. If it is ill-conditioned, iterative refinement on the data follows.

use serde::{Deserialize, Serialize};
use sheaf_numeric::linalg::SymmetricMatrix;

use super::quadratic::{QuadraticModel, detect_dependent_columns};
use super::{OptimizerStatus, StoppingCriteria, dot, l1_norm, norm, pseudo_gradient};

/// The constant of the sufficient decrease condition.
const ARMIJO: f64 = 1e-4;
/// Relative changes of the objective below this are treated as rounding error.
const ROUNDING_TOLERANCE: f64 = 1e-13;
const MAX_HALVINGS: u32 = 40;
/// A quadratic whose smallest relative pivot is above this needs no refinement.
const WELL_CONDITIONED: f64 = 1e-5;
/// The maximum number of refinement steps for a quadratic objective.
const MAX_REFINEMENTS: u32 = 6;

/// Minimizes f(x) + Σ l1_j · |x_j| for a smooth, convex function f.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NewtonOptimizer {
    #[serde(rename = "stop")]
    stopping: StoppingCriteria,
    l1: Vec<f64>,
    l2: Vec<f64>,
    /// Whether f is quadratic, in which case its Hessian is requested only once.
    #[serde(rename = "quadratic")]
    is_quadratic: bool,
    point: Vec<f64>,
    objective: f64,
    gradient: Vec<f64>,
    hessian: Option<SymmetricMatrix>,
    #[serde(rename = "reference")]
    initial_gradient_norm: f64,
    trial: Vec<f64>,
    /// The change of the objective that the model predicts for a full step.
    #[serde(rename = "expected")]
    expected_change: f64,
    /// The fraction of the full step that is being tried.
    #[serde(rename = "share")]
    step_fraction: f64,
    halvings: u32,
    iterations: u32,
    /// Whether each coordinate is linearly dependent on earlier ones.
    dependent: Vec<bool>,
    /// The smallest relative Cholesky pivot of the first Hessian, which indicates how well it is conditioned.
    smallest_pivot: f64,
}

impl NewtonOptimizer {
    /// Starts at `start`. `l1` and `l2` have a value per coordinate; f contains the l2 penalties already.
    pub fn new(start: Vec<f64>, l1: Vec<f64>, l2: Vec<f64>, is_quadratic: bool, stopping: StoppingCriteria) -> Self {
        Self {
            stopping,
            is_quadratic,
            dependent: vec![false; start.len()],
            l1,
            l2,
            point: start.clone(),
            objective: f64::INFINITY,
            gradient: Vec::new(),
            hessian: None,
            initial_gradient_norm: 0.0,
            trial: start,
            expected_change: 0.0,
            step_fraction: 1.0,
            halvings: 0,
            iterations: 0,
            smallest_pivot: 1.0,
        }
    }

    /// Returns the point to evaluate next.
    pub fn ask(&self) -> &[f64] {
        &self.trial
    }

    /// Returns whether the next `tell` needs a Hessian.
    pub fn needs_hessian(&self) -> bool {
        !self.is_quadratic || self.hessian.is_none()
    }

    /// Returns the best point so far.
    pub fn point(&self) -> &[f64] {
        &self.point
    }

    /// Returns the objective at the best point, including the L1 penalty.
    pub fn objective(&self) -> f64 {
        self.objective
    }

    /// Returns whether the objective, gradient and Hessian at the best point are finite. Trial points need not be, but
    /// an accepted point must.
    pub fn is_finite(&self) -> bool {
        let hessian_is_finite = self.hessian.as_ref().is_none_or(SymmetricMatrix::is_finite);
        hessian_is_finite && self.objective.is_finite() && norm(&self.gradient).is_finite()
    }

    /// Returns the decrease of the objective that the linear model predicts for a full step: the squared Newton decrement.
    pub(crate) fn expected_decrease(&self) -> f64 {
        -self.expected_change
    }

    /// Returns the Hessian at the best point.
    pub(super) fn hessian(&self) -> Option<&SymmetricMatrix> {
        self.hessian.as_ref()
    }

    /// Returns the number of accepted steps.
    pub fn iterations(&self) -> u32 {
        self.iterations
    }

    /// Returns which coordinates are linearly dependent on earlier ones. They keep their initial values.
    pub fn dependent(&self) -> &[bool] {
        &self.dependent
    }

    /// Continues from another optimizer, taking over its iteration count and the initial gradient norm that the
    /// tolerance refers to.
    #[must_use]
    pub fn resume_from(mut self, iterations: u32, initial_gradient_norm: f64) -> Self {
        (self.iterations, self.initial_gradient_norm) = (iterations, initial_gradient_norm);
        self
    }

    /// Returns the gradient norm that the tolerance refers to.
    pub fn initial_gradient_norm(&self) -> f64 {
        self.initial_gradient_norm
    }

    /// Returns the (sub)gradient norm at the best point, relative to the start.
    pub fn relative_gradient(&self) -> f64 {
        let norm = self.subgradient_norm(&self.point, &self.gradient);
        if norm == 0.0 { 0.0 } else { norm / self.initial_gradient_norm }
    }

    /// Receives the value, the gradient and, if requested, the Hessian of f at the point that `ask` returned.
    pub fn tell(&mut self, value: f64, gradient: &[f64], hessian: Option<SymmetricMatrix>) -> OptimizerStatus {
        let objective = value + l1_norm(&self.trial, &self.l1);
        let is_first_evaluation = self.gradient.is_empty() && self.objective.is_infinite();
        if is_first_evaluation {
            if self.initial_gradient_norm == 0.0 {
                self.initial_gradient_norm = norm(gradient);
            }
            if let Some(hessian) = &hessian {
                let (dependent, smallest_pivot) = detect_dependent_columns(hessian, &self.l2);
                self.smallest_pivot = smallest_pivot;
                // With l1 penalties a dependent column may still be the one to choose.
                if self.l1.iter().all(|&l| l == 0.0) {
                    self.dependent = dependent;
                }
            }
        } else if !self.improves(objective, gradient) {
            return self.halve_step();
        } else {
            self.iterations += 1;
        }
        self.point.clone_from(&self.trial);
        self.objective = objective;
        self.gradient = gradient.to_vec();
        self.hessian = hessian.or(self.hessian.take());
        self.choose_step()
    }

    /// Returns the norm of the minimum-norm subgradient, ignoring linearly dependent coordinates.
    fn subgradient_norm(&self, point: &[f64], gradient: &[f64]) -> f64 {
        let mut subgradient = pseudo_gradient(point, gradient, &self.l1);
        for (g, &dependent) in subgradient.iter_mut().zip(&self.dependent) {
            *g = if dependent { 0.0 } else { *g };
        }
        norm(&subgradient)
    }

    /// Returns whether the trial point decreases the objective sufficiently. If the change is within rounding error,
    /// compares the gradient norms instead.
    fn improves(&self, objective: f64, gradient: &[f64]) -> bool {
        if !objective.is_finite() {
            return false;
        }
        let is_flat = (objective - self.objective).abs() <= ROUNDING_TOLERANCE * self.objective.abs();
        let has_smaller_gradient =
            self.subgradient_norm(&self.trial, gradient) < self.subgradient_norm(&self.point, &self.gradient);
        if is_flat {
            has_smaller_gradient
        } else {
            objective <= self.objective + ARMIJO * self.step_fraction * self.expected_change
        }
    }

    /// Moves the trial point halfway back to the best point, or stops.
    fn halve_step(&mut self) -> OptimizerStatus {
        self.halvings += 1;
        // The model of a quadratic objective is exact, so a shorter step would not help.
        if self.halvings > MAX_HALVINGS || self.is_quadratic {
            self.trial = self.point.clone();
            return OptimizerStatus::Stalled;
        }
        self.step_fraction *= 0.5;
        for (t, p) in self.trial.iter_mut().zip(&self.point) {
            *t = p + 0.5 * (*t - p);
        }
        if self.trial == self.point { OptimizerStatus::Stalled } else { OptimizerStatus::Continue }
    }

    /// Computes the next step by minimizing the quadratic model at the best point, or stops.
    fn choose_step(&mut self) -> OptimizerStatus {
        let gradient_norm = self.subgradient_norm(&self.point, &self.gradient);
        if gradient_norm <= self.stopping.tolerance * self.initial_gradient_norm {
            self.trial = self.point.clone();
            return OptimizerStatus::Converged;
        }
        let limit = if self.is_quadratic { MAX_REFINEMENTS } else { self.stopping.max_iterations };
        if self.iterations >= limit {
            return if self.is_quadratic { OptimizerStatus::Stalled } else { OptimizerStatus::IterationLimit };
        }
        let Some(hessian) = self.hessian.as_ref().filter(|_| gradient_norm.is_finite()) else { return OptimizerStatus::Stalled };
        let model = QuadraticModel {
            hessian,
            gradient: &self.gradient,
            x: &self.point,
            l1: &self.l1,
            l2: &self.l2,
            fixed: &self.dependent,
        };
        let next_point = model.minimize();
        let displacement: Vec<f64> = next_point.iter().zip(&self.point).map(|(a, b)| a - b).collect();
        let (linear_term, quadratic_term) =
            (dot(&self.gradient, &displacement), dot(&displacement, &hessian.multiply_vector(&displacement)));
        self.expected_change = linear_term + (l1_norm(&next_point, &self.l1) - l1_norm(&self.point, &self.l1));
        // Stop if the model predicts no decrease.
        if displacement.iter().all(|&m| m == 0.0) || self.expected_change.is_nan() || self.expected_change >= 0.0 {
            self.trial = self.point.clone();
            return OptimizerStatus::Stalled;
        }
        (self.step_fraction, self.halvings, self.trial) = (1.0, 0, next_point);
        // A well-conditioned quadratic is solved by this step, so no further evaluation is needed.
        if self.is_quadratic && self.smallest_pivot > WELL_CONDITIONED {
            self.point.clone_from(&self.trial);
            self.objective += self.expected_change + 0.5 * quadratic_term;
            self.gradient = self.gradient.iter().zip(hessian.multiply_vector(&displacement)).map(|(g, h)| g + h).collect();
            self.iterations += 1;
            return OptimizerStatus::Converged;
        }
        OptimizerStatus::Continue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STOPPING: StoppingCriteria = StoppingCriteria { max_iterations: 100, tolerance: 1e-10 };

    /// A sum of convex quartic functions, ½ k (x − c)² + (x − c)⁴.
    fn quartic(x: &[f64]) -> (f64, Vec<f64>, SymmetricMatrix) {
        let (c, k) = ([3.0, -2.0], [1.0, 10.0]);
        let d = [x[0] - c[0], x[1] - c[1]];
        let value = (0..2).map(|i| 0.5 * k[i] * d[i] * d[i] + d[i] * d[i] * d[i] * d[i]).sum();
        let gradient = (0..2).map(|i| k[i] * d[i] + 4.0 * d[i] * d[i] * d[i]).collect();
        let second_derivative = |i: usize| k[i] + 12.0 * d[i] * d[i];
        (value, gradient, SymmetricMatrix::new(2, vec![second_derivative(0), 0.0, second_derivative(1)]))
    }

    fn minimize(
        mut state: NewtonOptimizer,
        f: impl Fn(&[f64]) -> (f64, Vec<f64>, SymmetricMatrix),
    ) -> (NewtonOptimizer, OptimizerStatus) {
        loop {
            let (value, gradient, hessian) = f(state.ask());
            let hessian = state.needs_hessian().then_some(hessian);
            let status = state.tell(value, &gradient, hessian);
            state = sheaf_learn_core::program::decode("state", &sheaf_learn_core::program::encode(&state)).expect("round trip");
            if status != OptimizerStatus::Continue {
                return (state, status);
            }
        }
    }

    #[test]
    fn smooth_and_penalized_problems_converge() {
        let (state, status) =
            minimize(NewtonOptimizer::new(vec![0.0; 2], vec![0.0; 2], vec![0.0; 2], /* is_quadratic */ false, STOPPING), quartic);
        assert_eq!(status, OptimizerStatus::Converged);
        assert!((state.point()[0] - 3.0).abs() < 1e-9 && (state.point()[1] + 2.0).abs() < 1e-9, "{:?}", state.point());
        let (state, status) = minimize(
            NewtonOptimizer::new(vec![0.0; 2], vec![5.0, 200.0], vec![0.0; 2], /* is_quadratic */ false, STOPPING),
            quartic,
        );
        assert_eq!((status, state.point()[1]), (OptimizerStatus::Converged, 0.0));
        // 1 d + 4 d³ = −5 has the root d = −1.
        assert!((state.point()[0] - 2.0).abs() < 1e-9, "{:?}", state.point());
    }

    #[test]
    fn a_quadratic_takes_one_step() {
        let f = |x: &[f64]| {
            let h = SymmetricMatrix::new(2, vec![2.0, 1.0, 3.0]);
            let hx = h.multiply_vector(x);
            (0.5 * dot(x, &hx) - x[0] - 2.0 * x[1], vec![hx[0] - 1.0, hx[1] - 2.0], h)
        };
        let (state, status) =
            minimize(NewtonOptimizer::new(vec![0.0; 2], vec![0.0; 2], vec![0.0; 2], /* is_quadratic */ true, STOPPING), f);
        assert_eq!((status, state.iterations()), (OptimizerStatus::Converged, 1));
        assert!((state.point()[0] - 0.2).abs() < 1e-15 && (state.point()[1] - 0.6).abs() < 1e-15);
        assert!((state.objective() - f(state.point()).0).abs() < 1e-15);
    }

    #[test]
    fn backtracks_from_non_finite_trial_points() {
        // 100 (x + 1/x) has its minimum at 1. The first step goes below 0, where the function returns NaN.
        let objective = |x: &[f64]| match x[0] {
            x if x > 0.0 => {
                let hessian = SymmetricMatrix::new(1, vec![200.0 / (x * x * x)]);
                (100.0 * (x + 1.0 / x), vec![100.0 - 100.0 / (x * x)], hessian)
            }
            _ => (f64::NAN, vec![f64::INFINITY], SymmetricMatrix::new(1, vec![f64::NAN])),
        };
        for l1 in [0.0, 1e-9] {
            let (state, status) =
                minimize(NewtonOptimizer::new(vec![5.0], vec![l1], vec![0.0], /* is_quadratic */ false, STOPPING), objective);
            assert_eq!(status, OptimizerStatus::Converged);
            assert!((state.point()[0] - 1.0).abs() < 1e-6 && state.is_finite(), "{:?}", state.point());
        }
    }
}

//! L-BFGS (Nocedal 1980) and, for L1 penalties, OWL-QN (Andrew and Gao 2007), with an ask-and-tell interface.

use std::mem::{swap, take};

use serde::{Deserialize, Serialize};
use sheaf_learn_core::plain_vector;
use sheaf_numeric::linalg::SymmetricMatrix;

use super::lbfgs_history::LbfgsHistory;
use super::line_search::{LineSearch, LineSearchOutcome};
use super::ranges::{add_up, dot, map_ranges, norm, update_ranges};
use super::{OptimizerStatus, StoppingCriteria, l1_norm, pseudo_gradient};

/// The sufficient decrease constant of OWL-QN's backtracking line search.
const ARMIJO: f64 = 1e-4;
/// The number of step halvings after which OWL-QN abandons a direction.
const MAX_HALVINGS: u32 = 50;
/// Relative changes of the objective below this are treated as rounding error.
const ROUNDING_TOLERANCE: f64 = 1e-14;

/// Minimizes f(x) + Σ l1_j · |x_j| for a smooth function f.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LbfgsOptimizer {
    #[serde(rename = "stop")]
    stopping: StoppingCriteria,
    /// The L1 penalty of each coordinate. If empty, plain L-BFGS is used.
    #[serde(with = "plain_vector")]
    l1: Vec<f64>,
    /// Best point so far, its objective (l1 included) and the gradient of f there.
    #[serde(with = "plain_vector")]
    point: Vec<f64>,
    objective: f64,
    #[serde(with = "plain_vector")]
    gradient: Vec<f64>,
    /// With L1 penalties, the minimum-norm subgradient there.
    #[serde(with = "plain_vector")]
    pseudo_gradient: Vec<f64>,
    /// The norms of that gradient and of the subgradient.
    gradient_norm: f64,
    subgradient_norm: f64,
    /// Norm of the gradient of f at the start.
    #[serde(rename = "reference")]
    initial_gradient_norm: f64,
    /// The point to evaluate next, which lies along `direction`.
    #[serde(with = "plain_vector")]
    trial: Vec<f64>,
    #[serde(with = "plain_vector")]
    direction: Vec<f64>,
    search: Option<ActiveLineSearch>,
    #[serde(rename = "pairs")]
    history: LbfgsHistory,
    /// An optional positive definite Hessian, used as the initial approximation that the history updates.
    #[serde(rename = "curvature")]
    initial_hessian: Option<SymmetricMatrix>,
    iterations: u32,
}

/// The line search that is in progress along the current direction.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum ActiveLineSearch {
    /// A line search for the Wolfe conditions.
    Smooth(LineSearch),
    /// A backtracking line search, projected onto the orthant of the best point.
    Orthant { step: f64, halvings: u32 },
}

impl LbfgsOptimizer {
    /// Starts at `start`; `l1` has a value per coordinate or is empty.
    pub fn new(start: Vec<f64>, l1: Vec<f64>, stopping: StoppingCriteria) -> Self {
        let l1 = if l1.iter().all(|&l| l == 0.0) { Vec::new() } else { l1 };
        Self {
            stopping,
            l1,
            point: start.clone(),
            objective: f64::INFINITY,
            gradient: Vec::new(),
            pseudo_gradient: Vec::new(),
            gradient_norm: 0.0,
            subgradient_norm: 0.0,
            initial_gradient_norm: 0.0,
            trial: start,
            direction: Vec::new(),
            search: None,
            history: LbfgsHistory::default(),
            initial_hessian: None,
            iterations: 0,
        }
    }

    /// Restarts from the best point on a similar objective. The tolerance stays relative to the original gradient. The
    /// history is kept, unless `hessian` replaces it.
    pub fn warm_restart(&mut self, stopping: StoppingCriteria, hessian: Option<SymmetricMatrix>) {
        if hessian.is_some() {
            self.history.clear();
        }
        self.initial_hessian = hessian;
        (self.trial, self.search) = (self.point.clone(), None);
        (self.objective, self.iterations, self.stopping) = (f64::INFINITY, 0, stopping);
    }

    /// Returns the point to evaluate next.
    pub fn ask(&self) -> &[f64] {
        &self.trial
    }

    /// Returns the best point so far.
    pub fn point(&self) -> &[f64] {
        &self.point
    }

    /// Returns the objective at the best point, including the L1 penalty.
    pub fn objective(&self) -> f64 {
        self.objective
    }

    /// Returns whether the objective and gradient at the best point are finite. Trial points need not be, but an
    /// accepted point must.
    pub fn is_finite(&self) -> bool {
        self.objective.is_finite() && self.gradient_norm.is_finite()
    }

    /// Returns the number of accepted steps.
    pub fn iterations(&self) -> u32 {
        self.iterations
    }

    /// Returns the gradient norm at the start.
    pub fn initial_gradient_norm(&self) -> f64 {
        self.initial_gradient_norm
    }

    /// Returns the (sub)gradient norm at the best point, relative to the start.
    pub fn relative_gradient(&self) -> f64 {
        if self.subgradient_norm == 0.0 { 0.0 } else { self.subgradient_norm / self.initial_gradient_norm }
    }

    /// Receives the value and gradient of f at the point that `ask` returned.
    pub fn tell(&mut self, value: f64, gradient: &[f64]) -> OptimizerStatus {
        let [penalty] = add_up(map_ranges(self.l1.len(), |range| [l1_norm(&self.trial[range.clone()], &self.l1[range])]));
        let status = self.advance(value + penalty, gradient);
        if status != OptimizerStatus::Continue {
            self.trial.clone_from(&self.point);
        }
        status
    }

    /// Accepts or rejects the trial point, and sets the next one unless the optimizer stops.
    fn advance(&mut self, objective: f64, gradient: &[f64]) -> OptimizerStatus {
        // Without an active line search, this is the evaluation of the starting point.
        let Some(mut search) = self.search.take() else {
            if self.initial_gradient_norm == 0.0 {
                self.initial_gradient_norm = norm(gradient);
            }
            self.accept(objective, gradient);
            return self.choose_direction();
        };
        let outcome = match &mut search {
            ActiveLineSearch::Smooth(line_search) => {
                let outcome = line_search.tell(objective, dot(gradient, &self.direction));
                if outcome == LineSearchOutcome::Retry {
                    self.set_trial(line_search.step);
                }
                outcome
            }
            ActiveLineSearch::Orthant { step, halvings } => {
                let outcome = self.check_orthant_trial(objective, gradient, *halvings);
                if outcome == LineSearchOutcome::Retry {
                    *step *= 0.5;
                    *halvings += 1;
                    self.set_trial(*step);
                }
                outcome
            }
        };
        match outcome {
            LineSearchOutcome::Accept => {
                self.update_history(gradient);
                self.accept(objective, gradient);
                self.iterations += 1;
                if self.iterations >= self.stopping.max_iterations && self.relative_gradient() > self.stopping.tolerance {
                    return OptimizerStatus::IterationLimit;
                }
                self.choose_direction()
            }
            LineSearchOutcome::Retry => {
                self.search = Some(search);
                OptimizerStatus::Continue
            }
            LineSearchOutcome::Fail => self.retry_with_steepest_descent(),
        }
    }

    /// Discards the Hessian approximation, which may be stale. Stops if there is none.
    fn retry_with_steepest_descent(&mut self) -> OptimizerStatus {
        if self.history.is_empty() && self.initial_hessian.is_none() {
            return OptimizerStatus::Stalled;
        }
        self.history.clear();
        self.initial_hessian = None;
        self.choose_direction()
    }

    /// Returns the minimum-norm subgradient at the trial point, in the allocation of `out`.
    fn find_pseudo_gradient(&self, gradient: &[f64], mut out: Vec<f64>) -> Vec<f64> {
        out.resize(self.l1.len(), 0.0);
        update_ranges(&mut out, |range, out| {
            out.copy_from_slice(&pseudo_gradient(&self.trial[range.clone()], &gradient[range.clone()], &self.l1[range]));
        });
        out
    }

    /// Decides whether OWL-QN's backtracking search accepts the trial point.
    fn check_orthant_trial(&self, objective: f64, gradient: &[f64], halvings: u32) -> LineSearchOutcome {
        if self.trial.iter().zip(&self.point).all(|(new, old)| new - old == 0.0) {
            return LineSearchOutcome::Fail;
        }
        let [expected_change] = add_up(map_ranges(gradient.len(), |range| {
            let displacement = self.trial[range.clone()].iter().zip(&self.point[range.clone()]).map(|(new, old)| new - old);
            [displacement.zip(&self.pseudo_gradient[range]).map(|(d, g)| d * g).sum()]
        }));
        let has_decreased = objective <= self.objective + ARMIJO * expected_change;
        let is_flat = (objective - self.objective).abs() <= ROUNDING_TOLERANCE * self.objective.abs();
        let has_smaller_gradient = || norm(&self.find_pseudo_gradient(gradient, Vec::new())) < self.subgradient_norm;
        // Accept a sufficient decrease. If the change is within rounding error, compare the gradient norms instead.
        if objective.is_finite() && expected_change < 0.0 && (has_decreased && !is_flat || is_flat && has_smaller_gradient()) {
            LineSearchOutcome::Accept
        } else if halvings >= MAX_HALVINGS {
            LineSearchOutcome::Fail
        } else {
            LineSearchOutcome::Retry
        }
    }

    /// Makes the trial point the best point. The caller must set a new trial point.
    fn accept(&mut self, objective: f64, gradient: &[f64]) {
        let allocation = take(&mut self.pseudo_gradient);
        self.pseudo_gradient = self.find_pseudo_gradient(gradient, allocation);
        swap(&mut self.point, &mut self.trial);
        self.objective = objective;
        self.gradient.resize(gradient.len(), 0.0);
        update_ranges(&mut self.gradient, |range, copy| copy.copy_from_slice(&gradient[range]));
        self.gradient_norm = norm(gradient);
        self.subgradient_norm = if self.l1.is_empty() { self.gradient_norm } else { norm(&self.pseudo_gradient) };
    }

    /// Adds the last step and its gradient change to the history. This overwrites the old point and its gradient.
    fn update_history(&mut self, gradient: &[f64]) {
        for (old, new) in [(&mut self.point, self.trial.as_slice()), (&mut self.gradient, gradient)] {
            update_ranges(old, |range, old| old.iter_mut().zip(&new[range]).for_each(|(old, new)| *old = new - *old));
        }
        (self.point, self.gradient) = self.history.push(take(&mut self.point), take(&mut self.gradient));
    }

    /// Chooses the next search direction from the best point, or stops.
    fn choose_direction(&mut self) -> OptimizerStatus {
        if self.subgradient_norm <= self.stopping.tolerance * self.initial_gradient_norm {
            return OptimizerStatus::Converged;
        }
        let subgradient = if self.l1.is_empty() { &self.gradient } else { &self.pseudo_gradient };
        if !self.objective.is_finite() || !(self.subgradient_norm.is_finite() || subgradient.iter().all(|g| g.is_finite())) {
            return OptimizerStatus::Stalled;
        }
        self.history.find_direction(subgradient, self.initial_hessian.as_ref(), &mut self.direction);
        // OWL-QN drops the components of penalized coordinates that do not point downhill.
        if !self.l1.is_empty() {
            update_ranges(&mut self.direction, |range, direction| {
                for ((d, g), &l) in direction.iter_mut().zip(&subgradient[range.clone()]).zip(&self.l1[range]) {
                    *d = if *d * g < 0.0 || l == 0.0 { *d } else { 0.0 };
                }
            });
        }
        let directional_derivative = dot(&self.direction, subgradient);
        if directional_derivative.is_nan() || directional_derivative >= 0.0 {
            return self.retry_with_steepest_descent();
        }
        self.set_trial(1.0);
        self.search = Some(match self.l1.is_empty() {
            true => ActiveLineSearch::Smooth(LineSearch::new(self.objective, directional_derivative, 1.0)),
            false => ActiveLineSearch::Orthant { step: 1.0, halvings: 0 },
        });
        OptimizerStatus::Continue
    }

    /// Sets the trial point to `point + step * direction`. Penalized coordinates that leave their orthant become 0.
    fn set_trial(&mut self, step: f64) {
        self.trial.resize(self.point.len(), 0.0);
        update_ranges(&mut self.trial, |range, trial| {
            let point = &self.point[range.clone()];
            for ((trial, x), d) in trial.iter_mut().zip(point).zip(&self.direction[range.clone()]) {
                *trial = x + step * d;
            }
            if self.l1.is_empty() {
                return;
            }
            for (((trial, &x), &g), &l) in
                trial.iter_mut().zip(point).zip(&self.pseudo_gradient[range.clone()]).zip(&self.l1[range])
            {
                // The orthant has the sign of the coordinate or, if that is 0, the sign of its descent direction.
                let side = if x != 0.0 { x } else { -g };
                let sign = if side != 0.0 { side.signum() } else { 0.0 };
                *trial = if l != 0.0 && *trial * sign <= 0.0 { 0.0 } else { *trial };
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STOPPING: StoppingCriteria = StoppingCriteria { max_iterations: 2000, tolerance: 1e-10 };

    fn minimize(mut state: LbfgsOptimizer, f: impl Fn(&[f64]) -> (f64, Vec<f64>)) -> (LbfgsOptimizer, OptimizerStatus, u32) {
        for calls in 1.. {
            let (value, gradient) = f(state.ask());
            let status = state.tell(value, &gradient);
            // Check that every state survives a serialization round trip.
            let bytes = sheaf_learn_core::program::encode(&state);
            state = sheaf_learn_core::program::decode("state", &bytes).expect("round trip");
            if status != OptimizerStatus::Continue {
                return (state, status, calls);
            }
        }
        unreachable!("the optimizer stops")
    }

    fn rosenbrock(x: &[f64]) -> (f64, Vec<f64>) {
        let (a, b) = (1.0 - x[0], x[1] - x[0] * x[0]);
        (a * a + 100.0 * b * b, vec![-2.0 * a - 400.0 * x[0] * b, 200.0 * b])
    }

    /// ½ Σ k (x_k − c_k)² with curvatures from 1 to 1000.
    fn quadratic_bowl(x: &[f64]) -> (f64, Vec<f64>) {
        let c = [3.0, -2.0, 0.5, 0.0001, -7.0];
        let k = [1.0, 10.0, 100.0, 1000.0, 3.0];
        let value = (0..5).map(|i| 0.5 * k[i] * (x[i] - c[i]) * (x[i] - c[i])).sum();
        (value, (0..5).map(|i| k[i] * (x[i] - c[i])).collect())
    }

    #[test]
    fn smooth_problems_converge() {
        let (state, status, calls) = minimize(LbfgsOptimizer::new(vec![-1.2, 1.0], vec![], STOPPING), rosenbrock);
        assert_eq!(status, OptimizerStatus::Converged);
        assert!((state.point()[0] - 1.0).abs() < 1e-8 && calls < 80, "{:?} {calls}", state.point());
        let (state, status, calls) = minimize(LbfgsOptimizer::new(vec![0.0; 5], vec![], STOPPING), quadratic_bowl);
        assert_eq!(status, OptimizerStatus::Converged);
        assert!((state.point()[4] + 7.0).abs() < 1e-8 && calls < 40, "{:?} {calls}", state.point());
    }

    #[test]
    fn warm_restart_needs_fewer_evaluations() {
        let (similar_solution, ..) = minimize(LbfgsOptimizer::new(vec![0.0; 5], vec![], STOPPING), |x| {
            let (value, gradient) = quadratic_bowl(x);
            (1.1 * value + x[0] / 10.0, gradient.iter().enumerate().map(|(i, g)| 1.1 * g + f64::from(i == 0) / 10.0).collect())
        });
        let (_, _, calls) = minimize(LbfgsOptimizer::new(vec![0.0; 5], vec![], STOPPING), quadratic_bowl);
        let mut hessian = SymmetricMatrix::new(5, vec![0.0; 15]);
        [1.1, 11.0, 90.0, 1e3, 3.0].into_iter().enumerate().for_each(|(i, k)| hessian.add_diagonal(i, k));
        for hessian in [None, Some(hessian)] {
            let mut restarted = similar_solution.clone();
            restarted.warm_restart(STOPPING, hessian);
            let (state, status, warm_calls) = minimize(restarted, quadratic_bowl);
            assert_eq!(status, OptimizerStatus::Converged);
            assert!(
                (state.point()[4] + 7.0).abs() < 1e-8 && 4 * warm_calls < 3 * calls,
                "{:?} {warm_calls} of {calls}",
                state.point()
            );
        }
    }

    #[test]
    fn l1_gives_the_soft_thresholded_solution() {
        let l1 = vec![1.0, 10.0, 10.0, 5.0, 0.0];
        let (state, status, calls) = minimize(LbfgsOptimizer::new(vec![0.0; 5], l1, STOPPING), quadratic_bowl);
        assert!(matches!(status, OptimizerStatus::Converged | OptimizerStatus::Stalled), "{status:?}");
        let expected = [2.0, -1.0, 0.4, 0.0, -7.0];
        assert!(state.point().iter().zip(expected).all(|(a, b)| (a - b).abs() < 1e-8), "{:?} {calls}", state.point());
        assert_eq!(state.point()[3], 0.0);
        assert!(calls < 100, "{calls}");
    }

    #[test]
    fn zero_tolerance_terminates_and_iteration_limit_is_enforced() {
        let noisy = |x: &[f64]| {
            let (v, g) = quadratic_bowl(x);
            (v + 1e6, g)
        };
        let stopping = StoppingCriteria { tolerance: 0.0, ..STOPPING };
        let (state, status, calls) = minimize(LbfgsOptimizer::new(vec![0.0; 5], vec![], stopping), noisy);
        assert!(status != OptimizerStatus::IterationLimit && calls < 300, "{status:?} {calls}");
        assert!((state.point()[0] - 3.0).abs() < 1e-6);
        let stopping = StoppingCriteria { max_iterations: 3, ..STOPPING };
        let (state, status, _) = minimize(LbfgsOptimizer::new(vec![-1.2, 1.0], vec![], stopping), rosenbrock);
        assert_eq!((status, state.iterations()), (OptimizerStatus::IterationLimit, 3));
    }

    #[test]
    fn converges_immediately_at_an_optimum() {
        let flat = |x: &[f64]| (0.0, vec![0.0; x.len()]);
        let (_, status, calls) = minimize(LbfgsOptimizer::new(vec![1.0], vec![], STOPPING), flat);
        assert_eq!((status, calls), (OptimizerStatus::Converged, 1));
    }

    #[test]
    fn backtracks_from_non_finite_trial_points() {
        // 100 (x + 1/x) has its minimum at 1. The first step goes below 0, where the function returns NaN.
        let objective = |x: &[f64]| match x[0] {
            x if x > 0.0 => (100.0 * (x + 1.0 / x), vec![100.0 - 100.0 / (x * x)]),
            _ => (f64::NAN, vec![f64::INFINITY]),
        };
        for l1 in [0.0, 1e-9] {
            let (state, status, _) = minimize(LbfgsOptimizer::new(vec![5.0], vec![l1], STOPPING), objective);
            assert_eq!(status, OptimizerStatus::Converged);
            assert!((state.point()[0] - 1.0).abs() < 1e-6 && state.is_finite(), "{:?}", state.point());
        }
    }
}

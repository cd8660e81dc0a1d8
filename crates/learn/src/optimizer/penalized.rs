//! Elastic net regularization around Newton's method or L-BFGS, for learners that supply only their mean loss.

use serde::{Deserialize, Serialize};
use sheaf_errors::LearnError;
use sheaf_numeric::linalg::{CholeskyFactorization, SymmetricMatrix};

use crate::optimizer::ranges::{add_up, update_ranges};
use crate::optimizer::{LbfgsOptimizer, NewtonOptimizer, OptimizerStatus, StoppingCriteria, dot};

#[derive(Serialize, Deserialize)]
enum Solver {
    Newton(NewtonOptimizer),
    Lbfgs(LbfgsOptimizer),
}

/// Minimizes loss(x) + Σ l1_j · |x_j| + Σ l2_j · x_j² / 2.
#[derive(Serialize, Deserialize)]
pub(crate) struct PenalizedOptimizer {
    solver: Solver,
    l1: Vec<f64>,
    l2: Vec<f64>,
    /// The number of accepted steps before the last restart.
    earlier_iterations: u32,
    /// For Newton's method, the largest change of a coordinate in the step to the best point.
    last_step: f64,
    /// The loss at the best point, without the penalties.
    pub loss: f64,
    pub status: OptimizerStatus,
}

impl PenalizedOptimizer {
    pub fn new(start: Vec<f64>, (l1, l2): (Vec<f64>, Vec<f64>), is_newton: bool, stopping: StoppingCriteria) -> Self {
        let solver = match is_newton {
            true => Solver::Newton(NewtonOptimizer::new(start, l1.clone(), l2.clone(), false, stopping)),
            false => Solver::Lbfgs(LbfgsOptimizer::new(start, l1.clone(), stopping)),
        };
        Self { solver, l1, l2, earlier_iterations: 0, last_step: 0.0, loss: f64::INFINITY, status: OptimizerStatus::Continue }
    }

    /// Continues with a changed loss. Newton's method moves to `start`, and L-BFGS stays at its best point.
    pub fn restart(&mut self, start: Vec<f64>, stopping: StoppingCriteria) {
        (self.earlier_iterations, self.status) = (self.iterations(), OptimizerStatus::Continue);
        match &mut self.solver {
            Solver::Newton(newton) => *newton = NewtonOptimizer::new(start, self.l1.clone(), self.l2.clone(), false, stopping),
            Solver::Lbfgs(lbfgs) => lbfgs.warm_restart(stopping, None),
        }
    }

    /// Returns the solver if it is Newton's method.
    pub fn newton(&self) -> Option<&NewtonOptimizer> {
        if let Solver::Newton(newton) = &self.solver { Some(newton) } else { None }
    }

    /// Returns the point to evaluate next.
    pub fn ask(&self) -> &[f64] {
        match &self.solver {
            Solver::Newton(newton) => newton.ask(),
            Solver::Lbfgs(lbfgs) => lbfgs.ask(),
        }
    }

    /// Returns the best point so far.
    pub fn point(&self) -> &[f64] {
        match &self.solver {
            Solver::Newton(newton) => newton.point(),
            Solver::Lbfgs(lbfgs) => lbfgs.point(),
        }
    }

    pub fn iterations(&self) -> u32 {
        self.earlier_iterations
            + match &self.solver {
                Solver::Newton(newton) => newton.iterations(),
                Solver::Lbfgs(lbfgs) => lbfgs.iterations(),
            }
    }

    /// Returns whether the tolerance was reached, or only rounding error prevents further progress.
    pub fn has_converged(&self) -> bool {
        let is_close = match &self.solver {
            Solver::Newton(newton) => newton.expected_decrease() <= 1e-10,
            Solver::Lbfgs(lbfgs) => lbfgs.relative_gradient() <= 1e-5,
        };
        self.status == OptimizerStatus::Converged || (self.status == OptimizerStatus::Stalled && is_close)
    }

    /// Returns whether Newton's method seems to approach an optimum at infinity. Near a finite one, its steps shrink
    /// quadratically.
    pub fn is_diverging(&self) -> bool {
        self.newton().is_some() && self.last_step > 0.01 && self.iterations() >= 12
    }

    /// Receives the loss and its derivatives at the point that `ask` returned. Fails if they overflow at the first point.
    pub fn tell(&mut self, loss: f64, mut gradient: Vec<f64>, mut hessian: Option<SymmetricMatrix>) -> Result<(), LearnError> {
        let point = self.ask().to_vec();
        let [mut value, squared_norm] = add_up(update_ranges(&mut gradient, |range, gradient| {
            let mut value = if range.start == 0 { loss } else { 0.0 };
            let mut squared_norm = 0.0;
            for ((g, x), l2) in gradient.iter_mut().zip(&point[range.clone()]).zip(&self.l2[range]) {
                value += 0.5 * l2 * x * x;
                *g += l2 * x;
                squared_norm += *g * *g;
            }
            [value, squared_norm]
        }));
        if let Some(hessian) = &mut hessian {
            self.l2.iter().enumerate().for_each(|(j, l2)| hessian.add_diagonal(j, *l2));
        }
        if !((value + squared_norm).is_finite() && hessian.as_ref().is_none_or(SymmetricMatrix::is_finite)) {
            if point == self.point() {
                return Err(LearnError::Data("the loss overflows: scale the features, the target or the weights".into()));
            }
            value = f64::INFINITY;
            gradient.fill(0.0);
        }
        let best_point = self.newton().map(NewtonOptimizer::point).unwrap_or_default();
        let step = point.iter().zip(best_point).map(|(a, b)| (a - b).abs()).fold(0.0, f64::max);
        self.status = match &mut self.solver {
            Solver::Newton(newton) => newton.tell(value, &gradient, hessian),
            Solver::Lbfgs(lbfgs) => lbfgs.tell(value, &gradient),
        };
        if point == self.point() {
            (self.loss, self.last_step) = (loss, step);
        }
        Ok(())
    }

    /// Returns the variance of each linear combination of the coordinates, from the inverse of the Hessian of
    /// `weight` times the mean loss. The result is empty unless Newton's method has converged without penalties.
    pub fn compute_variances(&self, weight: f64, combinations: impl Iterator<Item = Vec<f64>>) -> Vec<f64> {
        let is_valid = self.has_converged() && self.l1.iter().chain(&self.l2).all(|penalty| *penalty == 0.0);
        let Some((newton, hessian)) = self.newton().filter(|_| is_valid).and_then(|newton| Some((newton, newton.hessian()?)))
        else {
            return Vec::new();
        };
        let factor = CholeskyFactorization::new(hessian.clone(), |j| if newton.dependent()[j] { 2.0 } else { 0.0 });
        combinations.map(|vector| dot(&vector, &factor.substitute(&vector)) / weight).collect()
    }
}

//! Exact minimization of a convex quadratic with L1 penalties (the lasso subproblem of proximal Newton).
//!
//! Coordinate descent finds the support, and a Cholesky solve on the support gives the values. Collinear columns slow
//! down only the coordinate descent.

use sheaf_numeric::linalg::{CholeskyFactorization, SymmetricMatrix};

use super::{dot, l1_norm, norm, pseudo_gradient};

/// The relative pivot below which a column counts as linearly dependent.
const RANK_TOLERANCE: f64 = 1e-11;
/// Replaces [`RANK_TOLERANCE`] for columns with an L2 penalty.
const PENALIZED_RANK_TOLERANCE: f64 = 1e-15;
/// The number of coordinate descent passes between two exact solves.
const SWEEPS: usize = 8;
/// The maximum number of exact solves.
const MAX_ROUNDS: usize = 400;
/// The subgradient norm, relative to the initial gradient, that counts as zero.
const ZERO_TOLERANCE: f64 = 1e-14;

/// The quadratic model of an objective around `x`, with its L1 penalty:
///
/// q(z) = gradient·(z − x) + ½ (z − x)' H (z − x) + Σ l1_j |z_j|.
#[derive(Debug, Clone, Copy)]
pub struct QuadraticModel<'a> {
    /// The Hessian H, including the L2 penalties.
    pub hessian: &'a SymmetricMatrix,
    /// Gradient of the smooth part at `x`.
    pub gradient: &'a [f64],
    /// The point around which the model is expanded.
    pub x: &'a [f64],
    /// The L1 penalty of each coordinate.
    pub l1: &'a [f64],
    /// The L2 penalty of each coordinate. It only selects the tolerance for rank detection.
    pub l2: &'a [f64],
    /// Coordinates that keep their value.
    pub fixed: &'a [bool],
}

/// Returns which columns are linearly dependent on earlier ones, and the smallest relative pivot of the others.
pub fn detect_dependent_columns(hessian: &SymmetricMatrix, l2: &[f64]) -> (Vec<bool>, f64) {
    let factor = CholeskyFactorization::new(hessian.clone(), |j| rank_tolerance(l2[j]));
    (factor.dependent, factor.smallest_pivot)
}

fn rank_tolerance(l2: f64) -> f64 {
    if l2 > 0.0 { PENALIZED_RANK_TOLERANCE } else { RANK_TOLERANCE }
}

impl QuadraticModel<'_> {
    /// Returns the minimizer.
    pub fn minimize(&self) -> Vec<f64> {
        if self.l1.iter().all(|&l| l == 0.0) {
            let free_coordinates: Vec<usize> = (0..self.x.len()).filter(|&j| !self.fixed[j]).collect();
            let mut z = self.x.to_vec();
            self.solve_active_set(&free_coordinates, self.gradient, &mut z, 1.0);
            return z;
        }
        self.minimize_l1()
    }

    /// Adds `fraction` of the Newton step `−H⁻¹ gradient` to the `active` coordinates of `z`. Returns the full step of
    /// those coordinates.
    fn solve_active_set(&self, active: &[usize], gradient: &[f64], z: &mut [f64], fraction: f64) -> Vec<f64> {
        let factor = CholeskyFactorization::new(self.hessian.select(active), |a| rank_tolerance(self.l2[active[a]]));
        let right_hand_side: Vec<f64> = active.iter().map(|&j| -gradient[j]).collect();
        let step = factor.solve(&right_hand_side);
        for (&j, s) in active.iter().zip(&step) {
            z[j] += fraction * s;
        }
        step
    }

    /// Returns the gradient of the smooth part at z.
    fn gradient_at(&self, z: &[f64]) -> Vec<f64> {
        let displacement: Vec<f64> = z.iter().zip(self.x).map(|(a, b)| a - b).collect();
        self.gradient.iter().zip(self.hessian.multiply_vector(&displacement)).map(|(g, h)| g + h).collect()
    }

    /// Returns q(z), given the gradient of the smooth part at z.
    fn value(&self, z: &[f64], gradient: &[f64]) -> f64 {
        let displacement: Vec<f64> = z.iter().zip(self.x).map(|(a, b)| a - b).collect();
        0.5 * (dot(self.gradient, &displacement) + dot(gradient, &displacement)) + l1_norm(z, self.l1)
    }

    /// Alternates coordinate descent with exact solves on the support, until the subgradient vanishes.
    fn minimize_l1(&self) -> Vec<f64> {
        let mut z = self.x.to_vec();
        let mut gradient = self.gradient.to_vec();
        let gradient_tolerance = ZERO_TOLERANCE * (norm(self.gradient) + norm(self.l1));
        for _ in 0..MAX_ROUNDS {
            for _ in 0..SWEEPS {
                self.sweep(&mut z, &mut gradient);
            }
            gradient = self.gradient_at(&z);
            let current_value = self.value(&z, &gradient);
            let polished = self.polish(&z, &gradient);
            let polished_gradient = self.gradient_at(&polished);
            if self.value(&polished, &polished_gradient) <= current_value + ZERO_TOLERANCE * current_value.abs() {
                (z, gradient) = (polished, polished_gradient);
            }
            let subgradient = pseudo_gradient(&z, &gradient, self.l1);
            let free_subgradient = subgradient.iter().zip(self.fixed).map(|(&g, &f)| if f { 0.0 } else { g });
            if norm(&free_subgradient.collect::<Vec<_>>()) <= gradient_tolerance {
                break;
            }
        }
        z
    }

    /// Runs one pass of coordinate descent, keeping `gradient` up to date.
    fn sweep(&self, z: &mut [f64], gradient: &mut [f64]) {
        for j in 0..z.len() {
            let diagonal = self.hessian.get(j, j);
            if self.fixed[j] || diagonal <= 0.0 {
                continue;
            }
            // Minimize over coordinate j by soft thresholding.
            let unpenalized = diagonal * z[j] - gradient[j];
            let magnitude = (unpenalized.abs() - self.l1[j]).max(0.0);
            let next = if unpenalized < 0.0 { -magnitude } else { magnitude } / diagonal;
            let delta = next - z[j];
            if delta != 0.0 {
                z[j] = next;
                for (i, s) in gradient.iter_mut().enumerate() {
                    *s += delta * self.hessian.get(i, j);
                }
            }
        }
    }

    /// Solves exactly on the support with the signs fixed, and stops at the first sign change.
    fn polish(&self, z: &[f64], gradient: &[f64]) -> Vec<f64> {
        let active: Vec<usize> = (0..z.len()).filter(|&j| !self.fixed[j] && (self.l1[j] == 0.0 || z[j] != 0.0)).collect();
        let penalized_gradient: Vec<f64> =
            (0..z.len()).map(|j| gradient[j] + if z[j] == 0.0 { 0.0 } else { self.l1[j] * z[j].signum() }).collect();
        let mut out = z.to_vec();
        let step = self.solve_active_set(&active, &penalized_gradient, &mut out, 1.0);
        // Find the largest fraction of the step for which no penalized coordinate changes its sign.
        let mut fraction = 1.0_f64;
        for (&j, s) in active.iter().zip(&step) {
            if self.l1[j] > 0.0 && out[j] * z[j] <= 0.0 {
                fraction = fraction.min(-z[j] / s);
            }
        }
        if fraction < 1.0 {
            out = z.to_vec();
            for (&j, s) in active.iter().zip(&step) {
                let new_value = z[j] + fraction * s;
                let crosses_zero = self.l1[j] > 0.0 && (new_value * z[j] <= 0.0 || -z[j] / s == fraction);
                out[j] = if crosses_zero { 0.0 } else { new_value };
            }
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collinear_columns_with_l1_meet_the_optimality_conditions() {
        // Columns that nearly repeat each other: correlation 1 − 1e-8.
        let n = 12;
        let packed =
            (0..n).flat_map(|i| (i..n).map(move |j| if i == j { 1.0 } else { if i / 3 == j / 3 { 1.0 - 1e-8 } else { 0.9 } }));
        let hessian = SymmetricMatrix::new(n, packed.collect());
        let gradient: Vec<f64> = (0..n).map(|j| -1.0 + 0.03 * j as f64 + 0.001 * (j % 3) as f64).collect();
        let (x, l1) = (vec![0.0; n], vec![0.05; n]);
        let (l2, fixed) = (vec![0.0; n], vec![false; n]);
        let q = QuadraticModel { hessian: &hessian, gradient: &gradient, x: &x, l1: &l1, l2: &l2, fixed: &fixed };
        let z = q.minimize();
        let subgradient = pseudo_gradient(&z, &q.gradient_at(&z), &l1);
        assert!(norm(&subgradient) < 1e-12, "{z:?} {subgradient:?}");
        assert!(z.iter().filter(|&&z| z == 0.0).count() > n / 2, "{z:?}");
    }

    #[test]
    fn a_large_penalty_gives_zero_and_fixed_coordinates_stay() {
        let hessian = SymmetricMatrix::new(3, vec![2.0, 0.5, 0.1, 3.0, 0.2, 1.0]);
        let (gradient, x) = ([1.0, -2.0, 0.5], [0.0; 3]);
        let q =
            QuadraticModel { hessian: &hessian, gradient: &gradient, x: &x, l1: &[2.1; 3], l2: &[0.0; 3], fixed: &[false; 3] };
        assert_eq!(q.minimize(), [0.0; 3]);
        let q = QuadraticModel { l1: &[0.0; 3], fixed: &[false, true, false], ..q };
        let z = q.minimize();
        assert!(z[1] == 0.0 && (2.0 * z[0] + 0.1 * z[2] + 1.0).abs() < 1e-14, "{z:?}");
    }
}

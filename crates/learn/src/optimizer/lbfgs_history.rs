//! The history of L-BFGS: its recent correction pairs, and the search direction that they give.
//!
//! The two-loop recursion makes four dependent passes for every pair. For wide vectors, it runs on the matrix of their
//! dot products instead ("vector-free L-BFGS", Chen, Wang and Zhou 2014). That takes one pass over the history for the
//! new dot products and one for the direction, both in parallel over ranges of the coordinates.

use serde::{Deserialize, Serialize};
use sheaf_learn_core::plain_vector;
use sheaf_numeric::linalg::{CholeskyFactorization, SymmetricMatrix};

use super::ranges::{dot, dot_products, is_wide, map_ranges, update_ranges};

/// The number of stored pairs.
const HISTORY_SIZE: usize = 10;

/// The correction pairs, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct LbfgsHistory(Vec<CorrectionPair>);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct CorrectionPair {
    /// A step, the change of the gradient, and 1 / s·y.
    #[serde(with = "plain_vector")]
    s: Vec<f64>,
    #[serde(with = "plain_vector")]
    y: Vec<f64>,
    rho: f64,
    /// For wide vectors, s_i·y and y_i·y for each pair i up to this one. They are computed with the next direction.
    products: Vec<[f64; 2]>,
}

impl LbfgsHistory {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Adds a step and its gradient change, if they show positive curvature. Returns two vectors whose allocations can
    /// be reused.
    pub fn push(&mut self, s: Vec<f64>, y: Vec<f64>) -> (Vec<f64>, Vec<f64>) {
        let curvature = dot(&s, &y);
        let is_positive = curvature > f64::EPSILON * dot(&y, &y);
        if !is_positive {
            return (s, y);
        }
        self.0.push(CorrectionPair { s, y, rho: 1.0 / curvature, products: Vec::new() });
        if self.0.len() <= HISTORY_SIZE {
            return (Vec::new(), Vec::new());
        }
        let oldest = self.0.remove(0);
        for pair in self.0.iter_mut().filter(|pair| !pair.products.is_empty()) {
            pair.products.remove(0);
        }
        (oldest.s, oldest.y)
    }

    /// Sets `direction` to −H · gradient, where H approximates the inverse Hessian. This must be called between any two
    /// calls of [`LbfgsHistory::push`]. Only narrow vectors may have an initial Hessian.
    pub fn find_direction(&mut self, gradient: &[f64], initial_hessian: Option<&SymmetricMatrix>, direction: &mut Vec<f64>) {
        if !is_wide(gradient.len()) || self.is_empty() {
            return self.run_two_loop_recursion(gradient, initial_hessian, direction);
        }
        assert!(initial_hessian.is_none(), "a wide Hessian does not fit in memory");
        let gradient_products = self.update_products(gradient);
        let (scale, coefficients) = self.find_coefficients(&gradient_products);
        direction.resize(gradient.len(), 0.0);
        update_ranges(direction, |range, direction| {
            direction.iter_mut().zip(&gradient[range.clone()]).for_each(|(d, g)| *d = -scale * g);
            for (pair, [s_coefficient, y_coefficient]) in self.0.iter().zip(coefficients.iter().copied()) {
                for ((d, s), y) in direction.iter_mut().zip(&pair.s[range.clone()]).zip(&pair.y[range.clone()]) {
                    *d += s_coefficient * s + y_coefficient * y;
                }
            }
        });
    }

    fn run_two_loop_recursion(&self, gradient: &[f64], initial_hessian: Option<&SymmetricMatrix>, q: &mut Vec<f64>) {
        q.clear();
        q.extend(gradient.iter().map(|g| -g));
        let mut alphas = Vec::with_capacity(self.0.len());
        for CorrectionPair { s, y, rho, .. } in self.0.iter().rev() {
            let alpha = rho * dot(s, q);
            for (q, y) in q.iter_mut().zip(y) {
                *q -= alpha * y;
            }
            alphas.push(alpha);
        }
        // Apply the initial inverse Hessian: the given one, or else the identity scaled by s·y / y·y of the newest
        // pair.
        if let Some(hessian) = initial_hessian {
            *q = CholeskyFactorization::new(hessian.clone(), |_| 0.0).solve(q);
        } else if let Some(CorrectionPair { y, rho, .. }) = self.0.last() {
            let scale = 1.0 / (rho * dot(y, y));
            q.iter_mut().for_each(|q| *q *= scale);
        }
        for (CorrectionPair { s, y, rho, .. }, alpha) in self.0.iter().zip(alphas.into_iter().rev()) {
            let beta = rho * dot(y, q);
            for (q, s) in q.iter_mut().zip(s) {
                *q += (alpha - beta) * s;
            }
        }
    }

    /// Computes the products of the newest pair. Returns s_i·g and y_i·g for each pair i and the gradient g.
    fn update_products(&mut self, gradient: &[f64]) -> Vec<[f64; 2]> {
        let newest = self.0.len() - 1;
        let range_products = map_ranges(gradient.len(), |range| {
            let vectors = [&self.0[newest].y[range.clone()], &gradient[range.clone()]];
            self.0.iter().map(|pair| dot_products(vectors, [&pair.s[range.clone()], &pair.y[range.clone()]])).collect::<Vec<_>>()
        });
        let mut totals = vec![[[0.0; 2]; 2]; self.0.len()];
        for products in range_products {
            let totals = totals.as_flattened_mut().as_flattened_mut();
            totals.iter_mut().zip(products.as_flattened().as_flattened()).for_each(|(total, product)| *total += product);
        }
        self.0[newest].products = totals.iter().map(|[with_newest, _]| *with_newest).collect();
        totals.into_iter().map(|[_, with_gradient]| with_gradient).collect()
    }

    /// Runs the two-loop recursion on dot products. Returns the direction's coefficient of −g, and those of the s and y
    /// of each pair.
    fn find_coefficients(&self, gradient_products: &[[f64; 2]]) -> (f64, Vec<[f64; 2]>) {
        let pairs = &self.0;
        let count = pairs.len();
        let s_dot_y = |older: usize, newer: usize| pairs[newer].products[older][0];
        let y_dot_y = |i: usize, j: usize| pairs[i.max(j)].products[i.min(j)][1];
        // The first loop gives q = −g − Σ α_j·y_j.
        let mut alphas = vec![0.0; count];
        for i in (0..count).rev() {
            let s_dot_q = -gradient_products[i][0] - (i + 1..count).map(|j| alphas[j] * s_dot_y(i, j)).sum::<f64>();
            alphas[i] = pairs[i].rho * s_dot_q;
        }
        // The second loop adds a multiple of each s to the scaled q.
        let scale = 1.0 / (pairs[count - 1].rho * y_dot_y(count - 1, count - 1));
        let mut coefficients: Vec<[f64; 2]> = Vec::with_capacity(count);
        for (i, pair) in pairs.iter().enumerate() {
            let y_dot_q = -gradient_products[i][1] - (0..count).map(|j| alphas[j] * y_dot_y(i, j)).sum::<f64>();
            let beta = pair.rho * (scale * y_dot_q + (0..i).map(|j| coefficients[j][0] * s_dot_y(j, i)).sum::<f64>());
            coefficients.push([alphas[i] - beta, -scale * alphas[i]]);
        }
        (scale, coefficients)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dot_products_give_the_direction_of_the_two_loop_recursion() {
        // The last range is shorter than the others, and ends with an incomplete block.
        let generate = |seed: usize| (0..5_003).map(move |j| ((j * j + seed) * (2 * seed + 3) % 1_009) as f64 / 504.0 - 1.0);
        let mut history = LbfgsHistory::default();
        for round in 0..HISTORY_SIZE + 4 {
            // One pair has negative curvature, and is rejected.
            let sign = if round == 5 { -1.0 } else { 1.0 };
            let y = generate(round).enumerate().map(|(j, s)| sign * s * (1 + j % 97) as f64).collect();
            history.push(generate(round).collect(), y);
            let gradient: Vec<f64> = generate(50 + round).collect();
            let gradient_products = history.update_products(&gradient);
            let (scale, coefficients) = history.find_coefficients(&gradient_products);
            let mut expected = Vec::new();
            history.run_two_loop_recursion(&gradient, None, &mut expected);
            for (j, expected) in expected.into_iter().enumerate() {
                let terms = history.0.iter().zip(&coefficients).map(|(pair, [a, b])| a * pair.s[j] + b * pair.y[j]);
                let direction = terms.sum::<f64>() - scale * gradient[j];
                assert!((direction - expected).abs() < 1e-13, "round {round}, coordinate {j}: {direction}, not {expected}");
            }
        }
        assert_eq!(history.0.len(), HISTORY_SIZE);
    }
}

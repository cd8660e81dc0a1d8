//! Batched Cholesky and non-negative least squares (NNLS) solvers for many small symmetric systems.
//!
//! Each system occupies one SIMD lane, so its solution does not depend on the others or on the instruction set.

/// The number of systems that are solved together.
pub(super) const BATCH: usize = 8;
/// The relative pivot below which a variable is linearly dependent on earlier ones, and is set to zero.
const RANK_TOLERANCE: f64 = 1e-13;
/// The gradient, relative to the right-hand side, from which a variable at its bound is released.
const GRADIENT_TOLERANCE: f64 = 1e-12;
/// The number of times that all infeasible variables are exchanged without progress, before only one is.
const FULL_EXCHANGES: u32 = 3;

/// One value of each system.
type LaneValues = [f64; BATCH];

#[inline(always)]
fn subtract_product(sum: &mut LaneValues, a: &LaneValues, b: &LaneValues) {
    for lane in 0..BATCH {
        sum[lane] -= a[lane] * b[lane];
    }
}

/// Returns `sum` minus the dot product of `a` and `b`.
#[inline(always)]
fn subtract_dot(mut sum: LaneValues, a: &[LaneValues], b: &[LaneValues]) -> LaneValues {
    for (a, b) in a.iter().zip(b) {
        subtract_product(&mut sum, a, b);
    }
    sum
}

#[inline(always)]
fn multiply(mut a: LaneValues, b: &LaneValues) -> LaneValues {
    for lane in 0..BATCH {
        a[lane] *= b[lane];
    }
    a
}

/// Returns the position of a row in a packed lower triangle.
#[inline(always)]
pub(super) fn row_start(row: usize) -> usize {
    row * (row + 1) / 2
}

/// A batch of systems A x = b.
pub(super) struct SystemBatch {
    /// The packed lower triangle of A.
    pub matrix: Vec<LaneValues>,
    pub right_side: Vec<LaneValues>,
    pub solution: Vec<LaneValues>,
    /// The Cholesky factor, with the reciprocals of its diagonal.
    lower: Vec<LaneValues>,
    /// 1 for a variable that is solved for, and 0 for one that is fixed at zero.
    free: Vec<LaneValues>,
}

impl SystemBatch {
    pub fn new(size: usize) -> Self {
        let (triangle, vector) = (vec![[0.0; BATCH]; row_start(size)], vec![[0.0; BATCH]; size]);
        Self {
            matrix: triangle.clone(),
            right_side: vector.clone(),
            solution: vector,
            lower: triangle,
            free: vec![[1.0; BATCH]; size],
        }
    }

    /// Solves for the free variables.
    #[inline(always)]
    pub fn solve(&mut self) {
        let size = self.solution.len();
        // Factorize column by column, because the elements of a column are independent of each other.
        for j in 0..size {
            let (upper_rows, mut lower_rows) = self.lower.split_at_mut(row_start(j + 1));
            let (row, diagonal) = (&mut upper_rows[row_start(j)..], self.matrix[row_start(j) + j]);
            let mut inverse = subtract_dot(diagonal, &row[..j], row);
            for lane in 0..BATCH {
                let (pivot, reciprocal) = (inverse[lane], self.free[j][lane] / inverse[lane].sqrt());
                inverse[lane] = if pivot > RANK_TOLERANCE * diagonal[lane] { reciprocal } else { 0.0 };
            }
            row[j] = inverse;
            self.solution[j] = multiply(subtract_dot(self.right_side[j], &row[..j], &self.solution), &inverse);
            for i in j + 1..size {
                let other;
                (other, lower_rows) = lower_rows.split_at_mut(i + 1);
                other[j] = multiply(subtract_dot(self.matrix[row_start(i) + j], &row[..j], other), &inverse);
            }
        }
        for j in (0..size).rev() {
            let row = &self.lower[row_start(j)..];
            let value = multiply(self.solution[j], &row[j]);
            self.solution[j] = value;
            for (earlier, factor) in self.solution[..j].iter_mut().zip(row) {
                subtract_product(earlier, factor, &value);
            }
        }
    }

    /// Minimizes ½ xᵀA x − bᵀx subject to x ≥ 0, by block principal pivoting.
    ///
    /// Source: Kim and Park (2011), "Fast nonnegative matrix factorization: an active-set-like method and comparisons".
    #[inline(always)]
    pub fn solve_nonnegative(&mut self) {
        let size = self.solution.len();
        self.free.fill([1.0; BATCH]);
        let (mut fewest, mut stalls, mut residuals, mut infeasible) = ([usize::MAX; BATCH], [0; BATCH], Vec::new(), Vec::new());
        // The method ends after a few rounds. The limit guards against cycles that rounding or a singular matrix causes.
        for _ in 0..50 * size {
            self.solve();
            residuals.clone_from(&self.right_side);
            for (i, residual) in residuals.iter_mut().enumerate() {
                for (j, value) in self.solution.iter().enumerate() {
                    subtract_product(residual, &self.matrix[row_start(i.max(j)) + i.min(j)], value);
                }
            }
            let mut is_optimal = true;
            for lane in 0..BATCH {
                let is_infeasible = |&i: &usize| match self.free[i][lane] > 0.0 {
                    true => self.solution[i][lane] < 0.0,
                    false => residuals[i][lane] > GRADIENT_TOLERANCE * self.right_side[i][lane].abs(),
                };
                infeasible.clear();
                infeasible.extend((0..size).rev().filter(is_infeasible));
                is_optimal &= infeasible.is_empty();
                stalls[lane] = if infeasible.len() < fewest[lane] { 0 } else { stalls[lane] + 1 };
                fewest[lane] = fewest[lane].min(infeasible.len());
                for &i in infeasible.iter().take(if stalls[lane] > FULL_EXCHANGES { 1 } else { size }) {
                    self.free[i][lane] = 1.0 - self.free[i][lane];
                }
            }
            if is_optimal {
                break;
            }
        }
        self.solution.as_flattened_mut().iter_mut().filter(|value| **value <= 0.0).for_each(|value| *value = 0.0);
    }
}

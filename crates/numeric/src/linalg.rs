//! Dense linear algebra for the small symmetric systems that the coordinator solves.
//!
//! Provides Cholesky factorization with rank detection, in a fixed order of operations, and iterative refinement with
//! residuals in double-double arithmetic.

use serde::{Deserialize, Serialize};

use crate::math::{two_product, two_sum};

/// A symmetric matrix, stored as its upper triangle in row-major order.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SymmetricMatrix {
    size: usize,
    packed: Vec<f64>,
}

impl SymmetricMatrix {
    /// Creates a matrix from its packed upper triangle.
    ///
    /// # Panics
    /// Panics unless `packed` has `size * (size + 1) / 2` values.
    pub fn new(size: usize, packed: Vec<f64>) -> Self {
        assert_eq!(packed.len(), size * (size + 1) / 2, "wrong number of values for a packed triangular matrix");
        Self { size, packed }
    }

    /// Returns the number of rows, which equals the number of columns.
    #[inline]
    pub fn size(&self) -> usize {
        self.size
    }

    /// Returns the position of element (i, j) in `packed`.
    fn index(&self, i: usize, j: usize) -> usize {
        let (i, j) = (i.min(j), i.max(j));
        // The rows before row i hold size + (size − 1) + … + (size − i + 1) elements.
        i * (2 * self.size - i + 1) / 2 + (j - i)
    }

    /// Returns element (i, j).
    #[inline]
    pub fn get(&self, i: usize, j: usize) -> f64 {
        self.packed[self.index(i, j)]
    }

    /// Sets element (i, j).
    #[inline]
    pub fn set(&mut self, i: usize, j: usize, value: f64) {
        let position = self.index(i, j);
        self.packed[position] = value;
    }

    /// Returns true if every element is finite.
    pub fn is_finite(&self) -> bool {
        self.packed.iter().all(|a| a.is_finite())
    }

    /// Adds `value` to diagonal element `i`.
    pub fn add_diagonal(&mut self, i: usize, value: f64) {
        let position = self.index(i, i);
        self.packed[position] += value;
    }

    /// Adds the rank-one update factor · x xᵀ.
    pub fn add_outer_product(&mut self, x: &[f64], factor: f64) {
        let products = x.iter().enumerate().flat_map(|(i, a)| x[i..].iter().map(move |b| factor * a * b));
        self.packed.iter_mut().zip(products).for_each(|(element, product)| *element += product);
    }

    /// Multiplies every element by `factor`.
    pub fn scale(&mut self, factor: f64) {
        self.packed.iter_mut().for_each(|a| *a *= factor);
    }

    /// Returns the matrix without its first row and column.
    pub fn without_first(&self) -> SymmetricMatrix {
        SymmetricMatrix { size: self.size - 1, packed: self.packed[self.size..].to_vec() }
    }

    /// Returns the submatrix of the rows and columns in `indices`, in that order.
    pub fn select(&self, indices: &[usize]) -> SymmetricMatrix {
        let rows = indices.iter().enumerate();
        let packed = rows.flat_map(|(a, &i)| indices[a..].iter().map(move |&j| self.get(i, j))).collect();
        SymmetricMatrix { size: indices.len(), packed }
    }

    /// Returns the matrix-vector product A · x.
    pub fn multiply_vector(&self, x: &[f64]) -> Vec<f64> {
        (0..self.size).map(|i| (0..self.size).fold(0.0, |sum, j| sum + self.get(i, j) * x[j])).collect()
    }

    /// Returns b − A · x, accumulated in double-double arithmetic and rounded once.
    fn residual(&self, x: &[f64], b: &[f64]) -> Vec<f64> {
        let row = |i: usize| {
            let (mut high, mut low) = (b[i], 0.0);
            for (j, x) in x.iter().enumerate() {
                let (p, p_low) = two_product(-self.get(i, j), *x);
                let (s, s_low) = two_sum(high, p);
                high = s;
                low += s_low + p_low;
            }
            high + low
        };
        (0..self.size).map(row).collect()
    }
}

/// The Cholesky factorization A = L L' over the columns that are linearly independent of earlier columns.
#[derive(Debug, Clone)]
pub struct CholeskyFactorization {
    matrix: SymmetricMatrix,
    /// Lower triangle, row-major, full storage; rows of dependent columns are 0.
    lower: Vec<f64>,
    /// For each column, true if it is linearly dependent on earlier columns within its tolerance.
    pub dependent: Vec<bool>,
    /// The smallest ratio of a pivot to its diagonal element among the independent columns. It is 1 if the columns are
    /// uncorrelated.
    pub smallest_pivot: f64,
}

impl CholeskyFactorization {
    /// Factorizes the matrix in column order. Column j counts as dependent if its pivot is at most `tolerance(j)` times
    /// its diagonal element.
    pub fn new(matrix: SymmetricMatrix, tolerance: impl Fn(usize) -> f64) -> Self {
        let n = matrix.size();
        let mut lower = vec![0.0; n * n];
        let mut dependent = vec![false; n];
        let mut smallest_pivot = 1.0_f64;
        for i in 0..n {
            for j in 0..i {
                if !dependent[j] {
                    let (row_i, row_j) = (&lower[i * n..i * n + j], &lower[j * n..j * n + j]);
                    let sum = row_i.iter().zip(row_j).fold(matrix.get(i, j), |sum, (a, b)| sum - a * b);
                    lower[i * n + j] = sum / lower[j * n + j];
                }
            }
            let diagonal = matrix.get(i, i);
            let pivot = lower[i * n..i * n + i].iter().fold(diagonal, |sum, a| sum - a * a);
            if diagonal > 0.0 && pivot > tolerance(i) * diagonal {
                lower[i * n + i] = pivot.sqrt();
                smallest_pivot = smallest_pivot.min(pivot / diagonal);
            } else {
                dependent[i] = true;
                lower[i * n..i * n + i].fill(0.0);
            }
        }
        Self { matrix, lower, dependent, smallest_pivot }
    }

    /// Solves A x = b with two rounds of iterative refinement. Dependent columns get the value 0.
    pub fn solve(&self, b: &[f64]) -> Vec<f64> {
        let mut x = self.substitute(b);
        for _ in 0..2 {
            let correction = self.substitute(&self.matrix.residual(&x, b));
            for (x, c) in x.iter_mut().zip(correction) {
                *x += c;
            }
        }
        x
    }

    /// Returns the rows of the inverse of L up to the diagonal, or `None` if a column is dependent.
    pub fn invert_lower(&self) -> Option<Vec<Vec<f64>>> {
        let (n, mut rows) = (self.matrix.size(), Vec::<Vec<f64>>::new());
        for i in (0..n).take_while(|i| !self.dependent[*i]) {
            let mut row = vec![0.0; i + 1];
            row[i] = 1.0;
            for (earlier, factor) in rows.iter().zip(&self.lower[i * n..]) {
                row.iter_mut().zip(earlier).for_each(|(x, y)| *x -= factor * y);
            }
            rows.push(row.into_iter().map(|x| x / self.lower[i * n + i]).collect());
        }
        (rows.len() == n).then_some(rows)
    }

    /// Solves L L' x = b by forward and back substitution.
    pub fn substitute(&self, b: &[f64]) -> Vec<f64> {
        let n = self.matrix.size();
        let mut x = vec![0.0; n];
        for i in (0..n).filter(|&i| !self.dependent[i]) {
            let sum = (0..i).fold(b[i], |sum, j| sum - self.lower[i * n + j] * x[j]);
            x[i] = sum / self.lower[i * n + i];
        }
        for i in (0..n).rev().filter(|&i| !self.dependent[i]) {
            let sum = (i + 1..n).fold(x[i], |sum, j| sum - self.lower[j * n + i] * x[j]);
            x[i] = sum / self.lower[i * n + i];
        }
        x
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the Gram matrix of the columns.
    fn gram(columns: &[Vec<f64>]) -> SymmetricMatrix {
        let n = columns.len();
        let dot = |a: &[f64], b: &[f64]| a.iter().zip(b).map(|(a, b)| a * b).sum::<f64>();
        SymmetricMatrix::new(
            n,
            (0..n).flat_map(|i| (i..n).map(move |j| (i, j))).map(|(i, j)| dot(&columns[i], &columns[j])).collect(),
        )
    }

    #[test]
    fn solves_an_ill_conditioned_system() {
        // The Hilbert matrix of size 7 (condition number 5e8), scaled to integers so that it is exact.
        let n = 7;
        let packed = (0..n).flat_map(|i| (i..n).map(move |j| 360_360.0 / (i + j + 1) as f64)).collect();
        let a = SymmetricMatrix::new(n, packed);
        let expected: Vec<f64> = (0..n).map(|i| i as f64 - 2.5).collect();
        let x = CholeskyFactorization::new(a.clone(), |_| 1e-15).solve(&a.multiply_vector(&expected));
        assert!(x.iter().zip(&expected).all(|(a, b)| (a - b).abs() < 1e-6), "{x:?}");
    }

    #[test]
    fn dependent_columns_get_zero() {
        let a: Vec<f64> = (0..20).map(|i| (i % 7) as f64 - 3.0).collect();
        let b: Vec<f64> = (0..20).map(|i| (i % 5) as f64 * 0.3).collect();
        let sum = a.iter().zip(&b).map(|(a, b)| 2.0 * a - b / 3.0).collect();
        let zero = vec![0.0; 20];
        let matrix = gram(&[a, b, sum, zero]);
        let right_hand_side = matrix.multiply_vector(&[1.5, -2.0, 0.0, 0.0]);
        let factor = CholeskyFactorization::new(matrix, |_| 1e-11);
        assert_eq!(factor.dependent, [false, false, true, true]);
        let x = factor.solve(&right_hand_side);
        assert!((x[0] - 1.5).abs() < 1e-12 && (x[1] + 2.0).abs() < 1e-12 && x[2..] == [0.0, 0.0], "{x:?}");
    }

    #[test]
    fn selection_keeps_elements() {
        let a = SymmetricMatrix::new(3, vec![1.0, 2.0, 3.0, 4.0, 5.0, 6.0]);
        assert_eq!(a.get(2, 1), 5.0);
        assert_eq!(a.select(&[0, 2]), SymmetricMatrix::new(2, vec![1.0, 3.0, 6.0]));
        assert_eq!(a.without_first(), SymmetricMatrix::new(2, vec![4.0, 5.0, 6.0]));
    }
}

//! Eigendecomposition of covariance matrices, with a fixed order of operations for reproducibility.
//!
//! The one-sided Jacobi method (Hestenes 1958) rotates pairs of rows until all rows are orthogonal. For a symmetric
//! positive semidefinite matrix, the resulting rows are the eigenvectors and their norms are the eigenvalues.

use crate::linalg::SymmetricMatrix;

/// The maximum number of sweeps over all pairs of rows. About ten are usually enough.
const MAX_SWEEPS: u32 = 60;
/// Two rows count as orthogonal if the magnitude of their cosine is at most this value.
const ORTHOGONALITY_TOLERANCE: f64 = 1e-15;
/// The number of independent accumulators in a dot product.
const LANES: usize = 8;

/// Returns the eigenvalues and eigenvectors in descending order of eigenvalue.
///
/// Each eigenvector has unit length, and its entry of largest magnitude is positive. An eigenvalue that is zero within
/// rounding error gets a zero vector.
pub fn eigendecompose(matrix: &SymmetricMatrix) -> Vec<(f64, Vec<f64>)> {
    let size = matrix.size();
    let mut rows: Vec<Vec<f64>> = (0..size).map(|i| (0..size).map(|j| matrix.get(i, j)).collect()).collect();
    for _ in 0..MAX_SWEEPS {
        let mut rotated = false;
        for q in 1..size {
            let (earlier_rows, remaining_rows) = rows.split_at_mut(q);
            for p in earlier_rows {
                rotated |= rotate_rows(p, &mut remaining_rows[0]);
            }
        }
        if !rotated {
            break;
        }
    }
    let mut eigenpairs: Vec<(f64, Vec<f64>)> = rows.into_iter().map(|row| (dot(&row, &row).sqrt(), row)).collect();
    // The sort is stable, so equal eigenvalues keep their order.
    eigenpairs.sort_by(|a, b| b.0.total_cmp(&a.0));
    let zero_tolerance = eigenpairs.first().map_or(0.0, |first| first.0) * size as f64 * f64::EPSILON;
    for (value, vector) in &mut eigenpairs {
        let mut largest = 0.0_f64;
        for x in vector.iter() {
            if x.abs() > largest.abs() {
                largest = *x;
            }
        }
        let factor = if *value > zero_tolerance { largest.signum() / *value } else { 0.0 };
        vector.iter_mut().for_each(|x| *x *= factor);
    }
    eigenpairs
}

/// Applies a Jacobi rotation that makes two rows orthogonal. Returns false if they already were.
fn rotate_rows(p: &mut [f64], q: &mut [f64]) -> bool {
    let (a, b, c) = (dot(p, p), dot(q, q), dot(p, q));
    if c == 0.0 || c.abs() <= ORTHOGONALITY_TOLERANCE * (a * b).sqrt() {
        return false;
    }
    let zeta = (b - a) / (2.0 * c);
    let sign = if zeta < 0.0 { -1.0 } else { 1.0 };
    let tangent = sign / (zeta.abs() + (1.0 + zeta * zeta).sqrt());
    let cosine = 1.0 / (1.0 + tangent * tangent).sqrt();
    let sine = cosine * tangent;
    for (x, y) in p.iter_mut().zip(q) {
        (*x, *y) = (cosine * *x - sine * *y, sine * *x + cosine * *y);
    }
    true
}

/// Returns the dot product, summed in a fixed order with `LANES` independent accumulators.
fn dot(a: &[f64], b: &[f64]) -> f64 {
    let mut lanes = [0.0; LANES];
    let ((a, a_rest), (b, b_rest)) = (a.as_chunks::<LANES>(), b.as_chunks::<LANES>());
    for (a, b) in a.iter().zip(b) {
        for l in 0..LANES {
            lanes[l] += a[l] * b[l];
        }
    }
    let mut sum = 0.0;
    for lane in lanes {
        sum += lane;
    }
    for (a, b) in a_rest.iter().zip(b_rest) {
        sum += a * b;
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::*;

    fn assert_close(a: f64, b: f64) {
        assert!((a - b).abs() < 1e-12, "{a} is not {b}");
    }

    #[test]
    fn eigenpairs_satisfy_the_eigenvalue_equation() {
        // A'A of 40 rows and 12 columns, the last of which is the sum of the first two.
        let value = |i: usize, j: usize| (((i * 7 + j * 13 + i * j * 3) % 23) as f64 - 11.0) / 7.0;
        let column = |i: usize, j: usize| if j == 11 { value(i, 0) + value(i, 1) } else { value(i, j) };
        let product = |a: usize, b: usize| (0..40).map(|i| column(i, a) * column(i, b)).sum::<f64>();
        let packed = (0..12).flat_map(|a| (a..12).map(move |b| (a, b))).map(|(a, b)| product(a, b)).collect();
        let matrix = SymmetricMatrix::new(12, packed);
        let eigenpairs = eigendecompose(&matrix);
        assert!(eigenpairs.windows(2).all(|pair| pair[0].0 >= pair[1].0));
        for (value, vector) in &eigenpairs[..11] {
            assert_close(dot(vector, vector), 1.0);
            for (transformed, x) in matrix.multiply_vector(vector).iter().zip(vector) {
                assert!((transformed - value * x).abs() < 1e-11 * eigenpairs[0].0, "{transformed} is not {value} · {x}");
            }
        }
        let trace: f64 = (0..12).map(|i| matrix.get(i, i)).sum();
        assert!((eigenpairs.iter().map(|(value, _)| value).sum::<f64>() - trace).abs() < 1e-10 * trace);
        assert!(eigenpairs[11].0 < 1e-10 * eigenpairs[0].0, "{}", eigenpairs[11].0);
    }

    #[test]
    fn two_by_two_matrix_has_the_known_eigenpairs() {
        // Eigenvalues 3 and 1 with (1, 1) and (1, −1).
        let eigenpairs = eigendecompose(&SymmetricMatrix::new(2, vec![2.0, 1.0, 2.0]));
        let inverse_sqrt_2 = 0.5_f64.sqrt();
        assert_close(eigenpairs[0].0, 3.0);
        assert_close(eigenpairs[1].0, 1.0);
        assert_close(eigenpairs[0].1[0], inverse_sqrt_2);
        assert_close(eigenpairs[0].1[1], inverse_sqrt_2);
        assert_close(eigenpairs[1].1[0] * eigenpairs[1].1[1], -0.5);
        assert_eq!(eigendecompose(&SymmetricMatrix::new(1, vec![0.0])), [(0.0, vec![0.0])]);
    }
}

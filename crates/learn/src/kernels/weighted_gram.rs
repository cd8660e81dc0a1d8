//! Weighted Gram matrices of designs with categorical columns.
//!
//! [`second_order`] expands a categorical column into one dense column per category, so its cost grows with the square
//! of the categories. Here only the other columns take that path. The blocks that involve categories are sums by group,
//! whose cost depends on the number of columns alone.

use super::{AffineTransform, CHUNK, DesignColumn, DesignMatrix, GlmLoss, LinearPredictor, RowTargets, SimdLevel, second_order};
use crate::linalg::SymmetricMatrix;

/// A categorical column: the position of its first category in the matrix, its codes and its number of categories.
type CategoricalColumn<'a> = (usize, &'a [u32], usize);

/// Returns the packed upper triangle of Σ w·t tᵀ over the rows, where t is 1 followed by the transformed features.
pub(crate) fn weighted_gram(
    simd: SimdLevel,
    design: &DesignMatrix<'_>,
    affine: AffineTransform<'_>,
    weights: &[f64],
) -> Vec<f64> {
    let (mut numeric, mut categorical) = (Vec::new(), Vec::new());
    for &(first, column) in &design.columns {
        match column {
            DesignColumn::Code { codes, width } => categorical.push((first + 1, codes, width)),
            DesignColumn::F32(_) | DesignColumn::F64(_) => numeric.push((first, column)),
            DesignColumn::Sparse { .. } | DesignColumn::Packed { .. } => return dense_gram(simd, design, affine, weights),
        }
    }
    let (shift, scale): (Vec<f64>, Vec<f64>) = numeric.iter().map(|(j, _)| (affine.shift[*j], affine.scale[*j])).unzip();
    let columns = numeric.iter().map(|(_, column)| *column).enumerate().collect();
    let numbers = DesignMatrix { columns, rows: design.rows, width: numeric.len() };
    let number_affine = AffineTransform { shift: &shift, scale: &scale };
    let positions: Vec<usize> = [0].into_iter().chain(numeric.iter().map(|(j, _)| j + 1)).collect();

    // First compute the matrix with plain indicators in place of the transformed categories.
    let size = design.width + 1;
    let mut sums = SymmetricMatrix::new(size, vec![0.0; size * (size + 1) / 2]);
    let pairs = positions.iter().enumerate().flat_map(|(index, i)| positions[index..].iter().map(move |j| (*i, *j)));
    pairs.zip(dense_gram(simd, &numbers, number_affine, weights)).for_each(|((i, j), sum)| sums.set(i, j, sum));
    let (mut shifts, mut scales) = (vec![0.0; size], vec![1.0; size]);
    for (index, group_sums) in sum_by_category(&categorical, &numbers, number_affine, weights).into_iter().enumerate() {
        for (i, row) in (categorical[index].0..).zip(group_sums.chunks_exact(positions.len())) {
            positions.iter().zip(row).for_each(|(j, sum)| sums.set(i, *j, *sum));
            sums.set(i, i, row[0]);
            (shifts[i], scales[i]) = (affine.shift[i - 1], affine.scale[i - 1]);
        }
        categorical[..index].iter().for_each(|other| cross_tabulate(categorical[index], *other, weights, &mut sums));
    }
    let transform = |(i, j): (usize, usize)| {
        let center = |row: usize| sums.get(row, j) - shifts[j] * sums.get(row, 0);
        scales[i] * scales[j] * (center(i) - shifts[i] * center(0))
    };
    (0..size).flat_map(|i| (i..size).map(move |j| (i, j))).map(transform).collect()
}

fn dense_gram(simd: SimdLevel, design: &DesignMatrix<'_>, affine: AffineTransform<'_>, weights: &[f64]) -> Vec<f64> {
    // The Hessian of the squared loss depends on neither the coefficients nor the target.
    let zeros = vec![0.0; design.width];
    let linear = LinearPredictor { intercept: 0.0, shift: &zeros, weight: &zeros };
    let rows = RowTargets { target: weights, weight: Some(weights), offset: None, class_weight: None };
    second_order(simd, GlmLoss::Squared, design, linear, affine, rows).hessian
}

/// Returns, for each column and each of its categories, Σ w followed by Σ w·t of each numeric feature.
fn sum_by_category(
    columns: &[CategoricalColumn<'_>],
    numbers: &DesignMatrix<'_>,
    affine: AffineTransform<'_>,
    weights: &[f64],
) -> Vec<Vec<f64>> {
    let stride = numbers.width + 1;
    let mut sums: Vec<Vec<f64>> = columns.iter().map(|(_, _, width)| vec![0.0; width * stride]).collect();
    let mut rows = vec![0.0; CHUNK * stride];
    for (first_row, weights) in (0..).step_by(CHUNK).zip(weights.chunks(CHUNK)).take_while(|_| !columns.is_empty()) {
        // Transpose the chunk, so that a row is added to its category as one vector.
        let rows = &mut rows[..weights.len() * stride];
        rows.iter_mut().step_by(stride).zip(weights).for_each(|(out, weight)| *out = *weight);
        for &(j, column) in &numbers.columns {
            let (shift, scale, rows) = (affine.shift[j], affine.scale[j], rows.chunks_exact_mut(stride));
            let fill = |(row, x): (&mut [f64], f64)| row[j + 1] = row[0] * ((x - shift) * scale);
            match column {
                DesignColumn::F32(values) => rows.zip(values[first_row..].iter().copied().map(f64::from)).for_each(fill),
                DesignColumn::F64(values) => rows.zip(values[first_row..].iter().copied()).for_each(fill),
                _ => unreachable!("the matrix has only numeric columns"),
            }
        }
        for ((_, codes, _), sums) in columns.iter().zip(&mut sums) {
            for (row, code) in rows.chunks_exact(stride).zip(&codes[first_row..]) {
                if let Some(sums) = sums.get_mut(*code as usize * stride..(*code as usize + 1) * stride) {
                    sums.iter_mut().zip(row).for_each(|(sum, term)| *sum += term);
                }
            }
        }
    }
    sums
}

/// Sets the block of two categorical columns to their weighted contingency table.
fn cross_tabulate(a: CategoricalColumn<'_>, b: CategoricalColumn<'_>, weights: &[f64], sums: &mut SymmetricMatrix) {
    let ((a_first, a_codes, a_width), (b_first, b_codes, b_width)) = (a, b);
    // The last row and column collect the rows without a category.
    let mut table = vec![0.0; (a_width + 1) * (b_width + 1)];
    for ((i, j), weight) in a_codes.iter().zip(b_codes).zip(weights) {
        table[(*i as usize).min(a_width) * (b_width + 1) + (*j as usize).min(b_width)] += weight;
    }
    for (i, row) in table.chunks_exact(b_width + 1).take(a_width).enumerate() {
        row[..b_width].iter().enumerate().for_each(|(j, sum)| sums.set(a_first + i, b_first + j, *sum));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_by_group_equal_the_dense_product() {
        let rows = 2 * CHUNK + 7;
        let numbers: Vec<f64> = (0..rows).map(|row| (row * 37 % 101) as f64 / 10.0).collect();
        let (a, b): (Vec<u32>, Vec<u32>) = (0..rows).map(|row| ([0, 1, 2, u32::MAX][row % 4], row as u32 % 3)).unzip();
        let (a, b) = (DesignColumn::Code { codes: &a, width: 3 }, DesignColumn::Code { codes: &b, width: 2 });
        let design = DesignMatrix { columns: vec![(0, a), (3, DesignColumn::F64(&numbers)), (4, b)], rows, width: 6 };
        let affine = AffineTransform { shift: &[0.2, 0.3, 0.1, 5.0, 0.4, 0.0], scale: &[2.0, 0.0, 3.0, 0.5, 1.0, 1.5] };
        let weights: Vec<f64> = (0..rows).map(|row| (row % 7) as f64).collect();
        let [actual, expected] = [weighted_gram, dense_gram].map(|gram| gram(SimdLevel::detect(), &design, affine, &weights));
        assert!(actual.len() == 28 && actual.iter().zip(&expected).all(|(a, b)| (a - b).abs() < 1e-8), "{actual:?} {expected:?}");
    }
}

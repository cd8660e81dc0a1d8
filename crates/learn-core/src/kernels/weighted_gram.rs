//! Weighted Gram matrices of designs with categorical columns.
//!
//! [`second_order`] expands a categorical column into one dense column per category, so its cost grows with the square
//! of the categories. Here only the other columns take that path. The blocks that involve categories are sums by group,
//! whose cost depends on the number of columns alone.

use sheaf_numeric::linalg::SymmetricMatrix;
use sheaf_numeric::simd::SimdLevel;

use super::dense_rows::{DenseRows, add_scaled_quads};
use super::{AffineTransform, DesignColumn, DesignMatrix, GlmLoss, LinearPredictor, RowTargets, second_order};

/// A categorical column: the position of its first category in the matrix, its codes and its number of categories.
type CategoricalColumn<'a> = (usize, &'a [u32], usize);

/// Returns the packed upper triangle of Σ w·t tᵀ over the rows, where t is 1 followed by the transformed features.
pub fn weighted_gram(simd: SimdLevel, design: &DesignMatrix<'_>, affine: AffineTransform<'_>, weights: &[f64]) -> Vec<f64> {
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
    for (index, group_sums) in sum_by_category(simd, &categorical, &numbers, number_affine, weights).into_iter().enumerate() {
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
    simd: SimdLevel,
    columns: &[CategoricalColumn<'_>],
    numbers: &DesignMatrix<'_>,
    affine: AffineTransform<'_>,
    weights: &[f64],
) -> Vec<Vec<f64>> {
    if columns.is_empty() {
        return Vec::new();
    }
    let dense = DenseRows::new(numbers);
    // The first quad of a category has its weight. An additional category collects the rows that have none.
    let stride = dense.count_quads() + 1;
    let mut sums: Vec<_> = columns.iter().map(|(_, _, width)| vec![[0.0; 4]; (width + 1) * stride]).collect();
    dense.for_each(
        simd,
        affine,
        #[inline(always)]
        |row, values| {
            let weight = weights[row];
            for ((_, codes, width), sums) in columns.iter().zip(&mut sums) {
                let sums = &mut sums[(codes[row] as usize).min(*width) * stride..][..stride];
                sums[0][3] += weight;
                add_scaled_quads(&mut sums[1..], weight, values);
            }
        },
    );
    let remove_padding = |sums: Vec<[f64; 4]>| {
        let categories = sums[..sums.len() - stride].chunks_exact(stride);
        categories.flat_map(|sums| &sums.as_flattened()[3..4 + numbers.width]).copied().collect()
    };
    sums.into_iter().map(remove_padding).collect()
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
        let rows = 2 * crate::kernels::CHUNK + 7;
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

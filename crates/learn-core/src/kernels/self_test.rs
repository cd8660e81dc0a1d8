//! Numeric self-test: a hash of the kernels' outputs on fixed inputs.
//!
//! Workers send the hash when they join. A different hash means that the machine's results cannot be combined with
//! those of the others.

use sheaf_numeric::simd::SimdLevel;
use xxhash_rust::xxh3::xxh3_128;

use super::gemm::{MatrixView, PackedMatrix, gemm};
use super::{
    AffineTransform, DesignMatrix, GlmLoss, LinearPredictor, RowTargets, compute_statistics, gradient, margins, second_order,
};
use crate::shard::{EncodedColumn, EncodedFeature, EncodedSchema, EncodedShard, FeatureKind};

/// The number of test rows: two full chunks, plus a remainder that is not a multiple of the lane count.
const ROWS: usize = 1_111;

/// Returns the self-test hash as 32 hex digits. It must be the same on every machine of a cluster.
pub fn self_test() -> String {
    self_test_at(SimdLevel::detect())
}

/// Runs [`self_test`] with the given instruction set.
pub fn self_test_at(level: SimdLevel) -> String {
    let (schema, shard) = fixed_input();
    let design = DesignMatrix::new(&schema, &shard, 0..ROWS).expect("the fixed input matches its schema");
    let weight: Vec<f64> = (0..design.width).map(|j| 0.3 - 0.07 * j as f64).collect();
    let shift: Vec<f64> = (0..design.width).map(|j| if j < 7 { 0.11 * j as f64 } else { 0.0 }).collect();
    let linear = LinearPredictor { intercept: -0.2, shift: &shift, weight: &weight };
    let target: Vec<f64> = (0..ROWS).map(|i| if pseudorandom(i, 90) > 0.3 { 1.0 } else { 0.0 }).collect();
    let weights: Vec<f64> = (0..ROWS).map(|i| 1.0 + pseudorandom(i, 91)).collect();
    let offset: Vec<f64> = (0..ROWS).map(|i| pseudorandom(i, 92)).collect();
    let rows = RowTargets { target: &target, weight: Some(&weights), offset: Some(&offset), class_weight: Some([0.7, 1.9]) };
    let affine = AffineTransform { shift: &shift, scale: &weight };

    let mut out = vec![0.0; ROWS];
    margins(level, &design, linear, Some(&offset), &mut out);
    for loss in [GlmLoss::Squared, GlmLoss::Logistic] {
        let g = gradient(level, loss, &design, linear, rows);
        out.extend([g.loss, g.intercept_gradient]);
        out.extend(g.sums);
        let s = second_order(level, loss, &design, linear, affine, rows);
        out.push(s.loss);
        out.extend(s.gradient);
        out.extend(s.hessian);
    }
    let stats = compute_statistics(level, 2, true, &design, rows);
    for class in stats.classes {
        out.push(class.weight);
        out.extend(class.mean);
        out.extend(class.squared_deviations);
    }
    for sums in stats.sparse {
        out.extend(sums.linear);
        out.extend(sums.squares);
    }
    let [left, right] = [(13 * 300, 93), (300 * 33, 94)]
        .map(|(count, column)| -> Vec<f32> { (0..count).map(|i| pseudorandom(i, column) as f32).collect() });
    let mut product = vec![0.0; 13 * 33];
    gemm(
        MatrixView::row_major(&left, 300),
        &PackedMatrix::new(level, MatrixView::row_major(&right, 33), 300, 33),
        13,
        &mut product,
    );
    out.extend(product.into_iter().map(f64::from));
    let bytes: Vec<u8> = out.iter().flat_map(|x| x.to_bits().to_le_bytes()).collect();
    format!("{:032x}", xxh3_128(&bytes))
}

/// Returns a deterministic pseudorandom number in [−1, 1), generated with integer arithmetic.
fn pseudorandom(i: usize, column: usize) -> f64 {
    let mut x = (i as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ (column as u64).wrapping_mul(0xd1b5_4a32_d192_ed03);
    x ^= x >> 31;
    x = x.wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^= x >> 29;
    (x >> 11) as f64 / 4_503_599_627_370_496.0 - 1.0
}

/// Builds five `f32` columns, two `f64` columns, a categorical column with unknown categories, and a sparse column.
fn fixed_input() -> (EncodedSchema, EncodedShard) {
    let mut features = Vec::new();
    let mut columns = Vec::new();
    for j in 0..7 {
        features.push(EncodedFeature { name: format!("x{j}"), kind: FeatureKind::Numeric { shift: 0.0, scale: 1.0 } });
        columns.push(if j < 5 {
            EncodedColumn::F32((0..ROWS).map(|i| pseudorandom(i, j) as f32 * 3.0).collect())
        } else {
            EncodedColumn::F64((0..ROWS).map(|i| pseudorandom(i, j)).collect())
        });
    }
    let names = vec!["a".into(), "b".into(), "c".into()];
    features.push(EncodedFeature { name: "c".into(), kind: FeatureKind::Categorical { names } });
    columns.push(EncodedColumn::Code((0..ROWS).map(|i| (pseudorandom(i, 7).abs() * 4.0) as u32).collect()));
    features.push(EncodedFeature { name: "h".into(), kind: FeatureKind::Sparse { width: 4 } });
    let (mut offsets, mut entries) = (vec![0], Vec::new());
    for i in 0..ROWS {
        if i % 5 != 0 {
            entries.push(((i % 4) as u32, pseudorandom(i, 8) as f32));
        }
        offsets.push(entries.len() as u32);
    }
    columns.push(EncodedColumn::Sparse { offsets: offsets.into(), entries: entries.into() });
    let shard = EncodedShard { rows: ROWS, bounds: [0, ROWS, ROWS, ROWS], columns, ..Default::default() };
    (EncodedSchema { features, classes: Vec::new() }, shard)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_instruction_set_gives_the_pinned_hash() {
        // If this hash changes, the numeric version must change too.
        for level in SimdLevel::available() {
            assert_eq!(self_test_at(level), "d2b4cc4e15ff5e6a5faaab0279035ef6", "{}", level.name());
        }
    }
}

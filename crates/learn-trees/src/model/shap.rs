//! Exact path-dependent TreeSHAP (Scott M. Lundberg et al., "Consistent individualized feature attribution for tree
//! ensembles", 2018).
//!
//! At a split on a feature outside the coalition, a row follows both children in proportion to their cover.
//!
//! Consider a leaf with value v whose path uses d distinct features. For feature j, let z_j be the fraction of training
//! rows that follow the path at its splits, and let o_j be 1 if the explained row does and 0 otherwise. The leaf's
//! contribution to feature i is
//!
//! > v · (o_i − z_i) · ∫₀¹ Π_{j≠i} (z_j (1 − t) + o_j t) dt,
//!
//! because ∫ tᵏ (1 − t)^(d−1−k) dt equals the Shapley weight k! (d − 1 − k)! / d! of a subset of k features. The
//! integrand has degree d − 1, so Gauss-Legendre [`quadrature`] with ⌈d / 2⌉ points is exact. It only multiplies
//! numbers between 0 and 1, which avoids the cancellation in Algorithm 2 of the paper.
//!
//! Each tree is preprocessed once ([`plan`]). Blocks of rows then traverse all its edges together ([`walk`]): products
//! are passed down, leaf sums are passed up, and each edge credits its feature with a share of the sums below it. This
//! takes O(leaves · d) per row and tree instead of O(leaves · d²).

mod plan;
mod quadrature;
mod walk;

use std::ops::Range;

use sheaf_learn_core::shard::{EncodedSchema, EncodedShard};
use sheaf_numeric::simd::{LANES, SimdLevel};

use super::split_inputs::SplitInputEncoder;
use crate::model::TreeModel;
use plan::ShapPlan;
use walk::ShapKernel;

/// The approximate size in bytes of the values and sums of one chunk of rows.
const CHUNK_BYTES: usize = 16 << 20;

/// Returns the SHAP values of `rows`.
///
/// For each row and output there is one value per feature, followed by the expected score, which includes the base
/// score and offset. These values sum to the raw score.
///
/// # Panics
/// Panics if the shard does not match the schema that the model was checked against.
pub fn contributions(model: &TreeModel, schema: &EncodedSchema, shard: &EncodedShard, rows: Range<usize>) -> Vec<f64> {
    contributions_with_simd_level(SimdLevel::detect(), model, schema, shard, rows)
}

/// Computes [`contributions`] with the given instruction set.
///
/// # Panics
/// See [`contributions`].
pub fn contributions_with_simd_level(
    simd_level: SimdLevel,
    model: &TreeModel,
    schema: &EncodedSchema,
    shard: &EncodedShard,
    rows: Range<usize>,
) -> Vec<f64> {
    let width = model.outputs() * (schema.features.len() + 1);
    let mut out = vec![0.0; rows.len() * width];
    // A block has one 4-byte input per feature and one 8-byte sum per result value, for each of its rows.
    let block_bytes = LANES * (4 * schema.features.len() + 8 * width);
    let chunk_rows = LANES * (CHUNK_BYTES / block_bytes).max(4);
    let encoder = SplitInputEncoder::new(&model.trees, model.single_precision, schema.features.len(), &model.encodings);
    // A split on an encoding is a split on its categorical feature.
    let sources: Vec<usize> =
        (0..schema.features.len()).chain(model.encodings.iter().map(|encoding| encoding.feature as usize)).collect();
    for (first_row, out) in rows.clone().step_by(chunk_rows).zip(out.chunks_mut(chunk_rows * width.max(1))) {
        let mut chunk = ShapChunk::new(&encoder, schema, shard, first_row..rows.end.min(first_row + chunk_rows), model.outputs());
        for (tree_index, tree) in encoder.trees.iter().enumerate() {
            let plan = ShapPlan::new(tree, &sources);
            simd_level.run(ShapKernel { plan: &plan, tree, chunk: &mut chunk, output: tree_index % model.outputs() });
        }
        let offset = |row: usize| shard.offset.as_ref().map_or(0.0, |o| o[first_row + row]);
        chunk.write(&model.base, offset, out);
    }
    out
}

/// The inputs and accumulators for a chunk of rows, in blocks of [`LANES`] rows.
struct ShapChunk {
    rows: usize,
    features: usize,
    /// The number of features and encodings.
    inputs: usize,
    outputs: usize,
    /// The values from [`SplitInputEncoder`], indexed by block and input.
    values: Vec<[u32; LANES]>,
    /// The SHAP values so far, indexed by block, output and feature. One extra entry after the features holds the
    /// expected value.
    sums: Vec<[f64; LANES]>,
}

impl ShapChunk {
    fn new(
        encoder: &SplitInputEncoder<'_>,
        schema: &EncodedSchema,
        shard: &EncodedShard,
        rows: Range<usize>,
        outputs: usize,
    ) -> Self {
        let (features, blocks) = (schema.features.len(), rows.len().div_ceil(LANES));
        let inputs = encoder.count_inputs();
        let mut values = vec![[0; LANES]; blocks * inputs];
        for (block_index, first_row) in rows.clone().step_by(LANES).enumerate() {
            let block = first_row..rows.end.min(first_row + LANES);
            for (j, lanes) in values[block_index * inputs..][..inputs].iter_mut().enumerate() {
                encoder.encode_values(schema, shard, j, block.clone(), lanes.iter_mut());
            }
        }
        let sums = vec![[0.0; LANES]; blocks * outputs * (features + 1)];
        Self { rows: rows.len(), features, inputs, outputs, values, sums }
    }

    /// Writes the results in row-major order, adding the base score and the row's offset to the expected value.
    fn write(&self, base: &[f64], offset: impl Fn(usize) -> f64, out: &mut [f64]) {
        let width = self.outputs * (self.features + 1);
        for row in 0..self.rows {
            let lanes = &self.sums[row / LANES * width..][..width];
            let row_out = &mut out[row * width..][..width];
            row_out.iter_mut().zip(lanes).for_each(|(value, lanes)| *value = lanes[row % LANES]);
            for (score, base) in row_out.chunks_mut(self.features + 1).zip(base) {
                score[self.features] += base + offset(row);
            }
        }
    }
}

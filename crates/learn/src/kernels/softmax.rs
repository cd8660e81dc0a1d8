//! Softmax cross-entropy loss and gradient for multiclass linear models, in `f64`.
//!
//! A row's loss is −ln(e^f_y / Σ e^f). Each tile of rows is widened and shifted once for all classes, and stays in the
//! L1 cache between the forward and backward passes.

use super::design::{DesignColumn, DesignMatrix};
use super::margins::LinearPredictor;
use super::simd::{SimdKernel, SimdLevel, SimdVector};
use super::{ColumnFloat, LANES, accumulate, lane_sum, margins};
use crate::math;

/// The number of lane blocks per tile.
const TILE_BLOCKS: usize = 8;
/// The maximum number of classes whose accumulators are held in registers at once.
const MAX_CLASS_GROUP: usize = 4;

/// One value for each row of a tile. It is aligned so that no SIMD load straddles two cache lines.
#[derive(Clone, Copy)]
#[repr(align(64))]
struct RowTile([[f64; LANES]; TILE_BLOCKS]);

impl RowTile {
    const ZERO: Self = Self([[0.0; LANES]; TILE_BLOCKS]);
}

/// The softmax loss and gradient, summed over the rows of a shard.
#[derive(Debug, Clone, PartialEq)]
pub struct SoftmaxGradient {
    /// Σ weight.
    pub weight: f64,
    /// Σ weight · loss.
    pub loss: f64,
    /// Σ r for each class, where r = weight · (probability − y), and y is 1 for rows of that class and 0 otherwise.
    pub residuals: Vec<f64>,
    /// Σ r · (x_j − shift_j) for each numeric feature, and Σ r · x_j for all other features, in class-major order.
    pub sums: Vec<f64>,
}

/// Computes the loss and gradient of one linear function per class.
///
/// Only one in `tile_stride` tiles of 128 rows is read, so pass 1 for all rows. `target` holds each row's class index,
/// and `weight` holds the sample weights (1 if `None`).
///
/// # Panics
/// Panics if the dimensions do not match or the functions have different shifts.
pub fn softmax(
    level: SimdLevel,
    design: &DesignMatrix<'_>,
    functions: &[LinearPredictor<'_>],
    target: &[f64],
    weight: Option<&[f64]>,
    class_weight: &[f64],
    tile_stride: usize,
) -> SoftmaxGradient {
    assert!(target.len() == design.rows && weight.is_none_or(|weight| weight.len() == design.rows), "expected one value per row");
    assert!(
        functions.iter().all(|f| [f.weight.len(), f.shift.len()] == [design.width; 2]),
        "expected one weight and one shift per feature"
    );
    assert!(functions.windows(2).all(|pair| pair[0].shift == pair[1].shift), "all classes must use the same shifts");
    assert_eq!(functions.len(), class_weight.len(), "expected one class weight per class");
    level.run(SoftmaxKernel { design, functions, target, weight, class_weight, tile_stride })
}

struct SoftmaxKernel<'a> {
    design: &'a DesignMatrix<'a>,
    functions: &'a [LinearPredictor<'a>],
    target: &'a [f64],
    weight: Option<&'a [f64]>,
    class_weight: &'a [f64],
    tile_stride: usize,
}

impl SimdKernel for SoftmaxKernel<'_> {
    type Output = SoftmaxGradient;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> SoftmaxGradient {
        // Use groups of similar size to minimize the padding in the last group.
        match self.functions.len().div_ceil(self.functions.len().div_ceil(MAX_CLASS_GROUP).max(1)) {
            0 | 1 => self.run_grouped::<V, 1>(),
            2 => self.run_grouped::<V, 2>(),
            3 => self.run_grouped::<V, 3>(),
            _ => self.run_grouped::<V, MAX_CLASS_GROUP>(),
        }
    }
}

impl SoftmaxKernel<'_> {
    #[inline(always)]
    fn run_grouped<V: SimdVector, const G: usize>(self) -> SoftmaxGradient {
        let Self { design, functions, target, weight, class_weight, tile_stride } = self;
        let (classes, groups) = (functions.len(), functions.len().div_ceil(G));
        let is_number = |term: &DesignColumn<'_>| matches!(term, DesignColumn::F32(_) | DesignColumn::F64(_));
        let numeric: Vec<_> = design.terms.iter().filter(|(_, term)| is_number(term)).collect();
        let others: Vec<_> = design.terms.iter().filter(|(_, term)| !is_number(term)).collect();
        // Arrange the coefficients by class group and feature. Padding classes get a coefficient of 0.
        let coefficient = |class: usize, slot: usize| functions.get(class).map_or(0.0, |f| f.weight[slot]);
        let group_coefficients =
            |group: usize| numeric.iter().map(move |(slot, _)| std::array::from_fn(|g| coefficient(group * G + g, *slot)));
        let weights: Vec<[f64; G]> = (0..groups).flat_map(group_coefficients).collect();
        let mut x = vec![RowTile::ZERO; numeric.len()];
        let mut margin = vec![RowTile::ZERO; groups * G];
        let mut sums = vec![[[0.0; LANES]; G]; groups * numeric.len()];
        let mut slots = vec![vec![0.0; design.width]; classes];
        let (mut total_weight, mut loss, mut totals) = ([0.0; LANES], [0.0; LANES], vec![[0.0; LANES]; classes]);
        for at in (0..design.rows).step_by(tile_stride * TILE_BLOCKS * LANES) {
            let n = (TILE_BLOCKS * LANES).min(design.rows - at);
            let blocks = n.div_ceil(LANES);
            for ((slot, term), x) in numeric.iter().zip(&mut x) {
                let (x, shift) = (&mut x.0.as_flattened_mut()[..n], functions.first().map_or(0.0, |f| f.shift[*slot]));
                match term {
                    DesignColumn::F32(column) => widen_and_shift(x, &column[at..], shift),
                    DesignColumn::F64(column) => widen_and_shift(x, &column[at..], shift),
                    _ => {}
                }
            }
            for (group, margin) in margin.chunks_exact_mut(G).enumerate() {
                let start = std::array::from_fn(|g| functions.get(group * G + g).map_or(0.0, |f| f.intercept));
                forward::<V, G>(&x, &weights[group * numeric.len()..], start, blocks, margin);
            }
            for (function, margin) in functions.iter().zip(&mut margin) {
                let out = &mut margin.0.as_flattened_mut()[..n];
                for (slot, term) in &others {
                    match *term {
                        DesignColumn::Code { codes, slots } => {
                            margins::add_categorical(codes, &function.weight[*slot..slot + slots], at, out)
                        }
                        DesignColumn::Sparse { offsets, entries, slots } => {
                            margins::add_sparse(offsets, entries, &function.weight[*slot..slot + slots], at, out);
                        }
                        DesignColumn::Packed { offsets, entries, slots } => {
                            margins::add_sparse(offsets, entries, &function.weight[*slot..slot + slots], at, out);
                        }
                        _ => {}
                    }
                }
            }
            for block in 0..blocks {
                let first = at + block * LANES;
                let rows = LANES.min(at + n - first);
                let (mut class, mut weights) = ([0.0; LANES], [0.0; LANES]);
                class[..rows].copy_from_slice(&target[first..first + rows]);
                // Padding rows keep a weight of 0.
                for lane in 0..rows {
                    weights[lane] = weight.map_or(1.0, |weight| weight[first + lane]) * class_weight[class[lane] as usize];
                    total_weight[lane] += weights[lane];
                }
                softmax_residuals(&mut margin[..classes], block, &class, &weights, &mut loss, &mut totals);
            }
            for (residuals, sums) in margin.chunks_exact(G).zip(sums.chunks_exact_mut(numeric.len().max(1))) {
                // Use a loop, because a closure would be compiled for the baseline instruction set.
                for (x, sums) in x.iter().zip(sums) {
                    backward::<V, G>(x, residuals, blocks, sums);
                }
            }
            for (margin, sums) in margin.iter().zip(&mut slots) {
                let residual = &margin.0.as_flattened()[..n];
                for (slot, term) in &others {
                    match *term {
                        DesignColumn::Code { codes, slots } => {
                            accumulate::accumulate_categorical(codes, at, residual, &mut sums[*slot..slot + slots])
                        }
                        DesignColumn::Sparse { offsets, entries, slots } => {
                            accumulate::accumulate_sparse(offsets, entries, at, residual, &mut sums[*slot..slot + slots]);
                        }
                        DesignColumn::Packed { offsets, entries, slots } => {
                            accumulate::accumulate_sparse(offsets, entries, at, residual, &mut sums[*slot..slot + slots]);
                        }
                        _ => {}
                    }
                }
            }
        }
        for (class, slots) in slots.iter_mut().enumerate() {
            for (number, (slot, _)) in numeric.iter().enumerate() {
                slots[*slot] = lane_sum(&sums[class / G * numeric.len() + number][class % G]);
            }
        }
        SoftmaxGradient {
            weight: lane_sum(&total_weight),
            loss: lane_sum(&loss),
            residuals: totals.iter().map(lane_sum).collect(),
            sums: slots.concat(),
        }
    }
}

#[inline(always)]
fn widen_and_shift<T: ColumnFloat>(to: &mut [f64], column: &[T], shift: f64) {
    for (x, value) in to.iter_mut().zip(column) {
        *x = value.as_f64() - shift;
    }
}

/// Computes the margins of a group of classes: `start` + Σ weight · x, in feature order.
#[inline(always)]
fn forward<V: SimdVector, const G: usize>(
    x: &[RowTile],
    weights: &[[f64; G]],
    start: [f64; G],
    blocks: usize,
    margins: &mut [RowTile],
) {
    for block in 0..blocks {
        for part in (0..V::PARTS).step_by(2) {
            let mut one = [V::splat(0.0); G];
            for g in 0..G {
                one[g] = V::splat(start[g]);
            }
            let mut other = one;
            for (x, weights) in x.iter().zip(weights) {
                let (a, b) = (V::load(&x.0[block], part), V::load(&x.0[block], part + 1));
                for g in 0..G {
                    let weight = V::splat(weights[g]);
                    one[g] = one[g].plus(a.times(weight));
                    other[g] = other[g].plus(b.times(weight));
                }
            }
            for g in 0..G {
                one[g].store(&mut margins[g].0[block], part);
                other[g].store(&mut margins[g].0[block], part + 1);
            }
        }
    }
}

/// Adds Σ residual · x to the lane sums of a group of classes.
#[inline(always)]
fn backward<V: SimdVector, const G: usize>(x: &RowTile, residuals: &[RowTile], blocks: usize, sums: &mut [[f64; LANES]; G]) {
    for part in (0..V::PARTS).step_by(2) {
        let (mut one, mut other) = ([V::splat(0.0); G], [V::splat(0.0); G]);
        for g in 0..G {
            (one[g], other[g]) = (V::load(&sums[g], part), V::load(&sums[g], part + 1));
        }
        for (block, x) in x.0.iter().enumerate().take(blocks) {
            let (a, b) = (V::load(x, part), V::load(x, part + 1));
            for g in 0..G {
                one[g] = one[g].plus(V::load(&residuals[g].0[block], part).times(a));
                other[g] = other[g].plus(V::load(&residuals[g].0[block], part + 1).times(b));
            }
        }
        for g in 0..G {
            one[g].store(&mut sums[g], part);
            other[g].store(&mut sums[g], part + 1);
        }
    }
}

/// Replaces the margins of a block with residuals, and adds to the lane sums of the loss and the residuals.
#[inline(always)]
fn softmax_residuals(
    margins: &mut [RowTile],
    block: usize,
    class: &[f64; LANES],
    weight: &[f64; LANES],
    loss: &mut [f64; LANES],
    totals: &mut [[f64; LANES]],
) {
    let (mut max_margin, mut target_margin, mut sum) = ([f64::NEG_INFINITY; LANES], [0.0; LANES], [0.0; LANES]);
    for (k, margin) in margins.iter().enumerate() {
        let (k, margin) = (k as f64, &margin.0[block]);
        for l in 0..LANES {
            max_margin[l] = if margin[l] > max_margin[l] { margin[l] } else { max_margin[l] };
            target_margin[l] = if class[l] == k { margin[l] } else { target_margin[l] };
        }
    }
    for margin in margins.iter_mut() {
        let margin = &mut margin.0[block];
        for l in 0..LANES {
            margin[l] = math::exp(margin[l] - max_margin[l]);
            sum[l] += margin[l];
        }
    }
    for l in 0..LANES {
        loss[l] += weight[l] * (math::ln(sum[l]) + (max_margin[l] - target_margin[l]));
    }
    for (k, (margin, total)) in margins.iter_mut().zip(totals).enumerate() {
        let (k, margin) = (k as f64, &mut margin.0[block]);
        for l in 0..LANES {
            margin[l] = weight[l] * (margin[l] / sum[l] - if class[l] == k { 1.0 } else { 0.0 });
            total[l] += margin[l];
        }
    }
}

//! Softmax cross-entropy loss and gradient for multiclass linear models, in `f64`.
//!
//! A row's loss is −ln(e^f_y / Σ e^f). Each tile of rows is widened and shifted once for all classes, and stays in the
//! L1 cache between the forward and backward passes.

use super::design::{Design, Term};
use super::level::{Kernel, Level, Vector};
use super::margins::Linear;
use super::{LANES, Number, accumulate, lane_sum, margins};
use crate::math;

/// The number of lane blocks per tile.
const BLOCKS: usize = 8;
/// The maximum number of classes whose accumulators are held in registers at once.
const MOST: usize = 4;

/// One value for each row of a tile. It is aligned so that no SIMD load straddles two cache lines.
#[derive(Clone, Copy)]
#[repr(align(64))]
struct Rows([[f64; LANES]; BLOCKS]);

impl Rows {
    const ZERO: Self = Self([[0.0; LANES]; BLOCKS]);
}

/// The softmax loss and gradient, summed over the rows of a shard.
#[derive(Debug, Clone, PartialEq)]
pub struct Softmax {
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
    level: Level,
    design: &Design<'_>,
    functions: &[Linear<'_>],
    target: &[f64],
    weight: Option<&[f64]>,
    class_weight: &[f64],
    one_of: usize,
) -> Softmax {
    assert!(target.len() == design.rows && weight.is_none_or(|weight| weight.len() == design.rows), "expected one value per row");
    assert!(functions.iter().all(|f| [f.weight.len(), f.shift.len()] == [design.width; 2]), "expected one weight and one shift per feature");
    assert!(functions.windows(2).all(|pair| pair[0].shift == pair[1].shift), "all classes must use the same shifts");
    assert_eq!(functions.len(), class_weight.len(), "expected one class weight per class");
    level.run(Classes { design, functions, target, weight, class_weight, one_of })
}

struct Classes<'a> {
    design: &'a Design<'a>,
    functions: &'a [Linear<'a>],
    target: &'a [f64],
    weight: Option<&'a [f64]>,
    class_weight: &'a [f64],
    one_of: usize,
}

impl Kernel for Classes<'_> {
    type Output = Softmax;

    #[inline(always)]
    fn run<V: Vector>(self) -> Softmax {
        // Use groups of similar size to minimize the padding in the last group.
        match self.functions.len().div_ceil(self.functions.len().div_ceil(MOST).max(1)) {
            0 | 1 => self.grouped::<V, 1>(),
            2 => self.grouped::<V, 2>(),
            3 => self.grouped::<V, 3>(),
            _ => self.grouped::<V, MOST>(),
        }
    }
}

impl Classes<'_> {
    #[inline(always)]
    fn grouped<V: Vector, const G: usize>(self) -> Softmax {
        let Self { design, functions, target, weight, class_weight, one_of } = self;
        let (classes, groups) = (functions.len(), functions.len().div_ceil(G));
        let is_number = |term: &Term<'_>| matches!(term, Term::F32(_) | Term::F64(_));
        let numbers: Vec<_> = design.terms.iter().filter(|(_, term)| is_number(term)).collect();
        let others: Vec<_> = design.terms.iter().filter(|(_, term)| !is_number(term)).collect();
        // Arrange the coefficients by class group and feature. Padding classes get a coefficient of 0.
        let of = |class: usize, slot: usize| functions.get(class).map_or(0.0, |f| f.weight[slot]);
        let of_group = |group: usize| numbers.iter().map(move |(slot, _)| std::array::from_fn(|g| of(group * G + g, *slot)));
        let weights: Vec<[f64; G]> = (0..groups).flat_map(of_group).collect();
        let mut x = vec![Rows::ZERO; numbers.len()];
        let mut margin = vec![Rows::ZERO; groups * G];
        let mut sums = vec![[[0.0; LANES]; G]; groups * numbers.len()];
        let mut slots = vec![vec![0.0; design.width]; classes];
        let (mut seen, mut loss, mut totals) = ([0.0; LANES], [0.0; LANES], vec![[0.0; LANES]; classes]);
        for at in (0..design.rows).step_by(one_of * BLOCKS * LANES) {
            let n = (BLOCKS * LANES).min(design.rows - at);
            let blocks = n.div_ceil(LANES);
            for ((slot, term), x) in numbers.iter().zip(&mut x) {
                let (x, shift) = (&mut x.0.as_flattened_mut()[..n], functions.first().map_or(0.0, |f| f.shift[*slot]));
                match term {
                    Term::F32(column) => widened(x, &column[at..], shift),
                    Term::F64(column) => widened(x, &column[at..], shift),
                    _ => {}
                }
            }
            for (group, margin) in margin.chunks_exact_mut(G).enumerate() {
                let start = std::array::from_fn(|g| functions.get(group * G + g).map_or(0.0, |f| f.intercept));
                forward::<V, G>(&x, &weights[group * numbers.len()..], start, blocks, margin);
            }
            for (function, margin) in functions.iter().zip(&mut margin) {
                let out = &mut margin.0.as_flattened_mut()[..n];
                for (slot, term) in &others {
                    match *term {
                        Term::Code { codes, slots } => margins::coded(codes, &function.weight[*slot..slot + slots], at, out),
                        Term::Sparse { offsets, entries, slots } => {
                            margins::sparse(offsets, entries, &function.weight[*slot..slot + slots], at, out);
                        }
                        Term::Packed { offsets, entries, slots } => {
                            margins::sparse(offsets, entries, &function.weight[*slot..slot + slots], at, out);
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
                    seen[lane] += weights[lane];
                }
                link(&mut margin[..classes], block, &class, &weights, &mut loss, &mut totals);
            }
            for (residuals, sums) in margin.chunks_exact(G).zip(sums.chunks_exact_mut(numbers.len().max(1))) {
                // Use a loop, because a closure would be compiled for the baseline instruction set.
                for (x, sums) in x.iter().zip(sums) {
                    backward::<V, G>(x, residuals, blocks, sums);
                }
            }
            for (margin, sums) in margin.iter().zip(&mut slots) {
                let residual = &margin.0.as_flattened()[..n];
                for (slot, term) in &others {
                    match *term {
                        Term::Code { codes, slots } => accumulate::coded(codes, at, residual, &mut sums[*slot..slot + slots]),
                        Term::Sparse { offsets, entries, slots } => {
                            accumulate::sparse(offsets, entries, at, residual, &mut sums[*slot..slot + slots]);
                        }
                        Term::Packed { offsets, entries, slots } => {
                            accumulate::sparse(offsets, entries, at, residual, &mut sums[*slot..slot + slots]);
                        }
                        _ => {}
                    }
                }
            }
        }
        for (class, slots) in slots.iter_mut().enumerate() {
            for (number, (slot, _)) in numbers.iter().enumerate() {
                slots[*slot] = lane_sum(&sums[class / G * numbers.len() + number][class % G]);
            }
        }
        Softmax {
            weight: lane_sum(&seen),
            loss: lane_sum(&loss),
            residuals: totals.iter().map(lane_sum).collect(),
            sums: slots.concat(),
        }
    }
}

#[inline(always)]
fn widened<T: Number>(to: &mut [f64], column: &[T], shift: f64) {
    for (x, value) in to.iter_mut().zip(column) {
        *x = value.number() - shift;
    }
}

/// Computes the margins of a group of classes: `start` + Σ weight · x, in feature order.
#[inline(always)]
fn forward<V: Vector, const G: usize>(x: &[Rows], weights: &[[f64; G]], start: [f64; G], blocks: usize, margins: &mut [Rows]) {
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
fn backward<V: Vector, const G: usize>(x: &Rows, residuals: &[Rows], blocks: usize, sums: &mut [[f64; LANES]; G]) {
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
fn link(
    margins: &mut [Rows],
    block: usize,
    class: &[f64; LANES],
    weight: &[f64; LANES],
    loss: &mut [f64; LANES],
    totals: &mut [[f64; LANES]],
) {
    let (mut most, mut own, mut sum) = ([f64::NEG_INFINITY; LANES], [0.0; LANES], [0.0; LANES]);
    for (k, margin) in margins.iter().enumerate() {
        let (k, margin) = (k as f64, &margin.0[block]);
        for l in 0..LANES {
            most[l] = if margin[l] > most[l] { margin[l] } else { most[l] };
            own[l] = if class[l] == k { margin[l] } else { own[l] };
        }
    }
    for margin in margins.iter_mut() {
        let margin = &mut margin.0[block];
        for l in 0..LANES {
            margin[l] = math::exp(margin[l] - most[l]);
            sum[l] += margin[l];
        }
    }
    for l in 0..LANES {
        loss[l] += weight[l] * (math::ln(sum[l]) + (most[l] - own[l]));
    }
    for (k, (margin, total)) in margins.iter_mut().zip(totals).enumerate() {
        let (k, margin) = (k as f64, &mut margin.0[block]);
        for l in 0..LANES {
            margin[l] = weight[l] * (margin[l] / sum[l] - if class[l] == k { 1.0 } else { 0.0 });
            total[l] += margin[l];
        }
    }
}

//! Fused loss and gradient kernel for linear models.
//!
//! The kernel makes a single pass over a shard's memory. While it reads one chunk from memory to compute its margins,
//! it accumulates the gradient of the previous chunk from cache.

use std::mem::swap;

use super::accumulate::Sums;
use super::design::Design;
use super::level::{Kernel, Level, Vector};
use super::loss::{Linked, Loss, link};
use super::margins::{Linear, begin};
use super::sweep::{Ahead, Sweep};
use super::{CHUNK, Chunk, LANES, Rows, lane_sum};

/// The loss and gradient, summed over the rows of a shard.
#[derive(Debug, Clone, PartialEq)]
pub struct Gradient {
    /// Σ weight · loss.
    pub loss: f64,
    /// The gradient of the intercept: Σ r, where r is the sample weight times the derivative of the loss.
    pub residual: f64,
    /// Σ r · (x_j − shift_j) for each numeric feature, and Σ r · x_j for all other features.
    pub sums: Vec<f64>,
}

/// Computes the loss and gradient of `linear` over all rows of a design matrix.
///
/// # Panics
/// Panics if the dimensions of `rows`, `design` and `linear` do not match.
pub fn gradient(level: Level, loss: Loss, design: &Design<'_>, linear: Linear<'_>, rows: Rows<'_>) -> Gradient {
    rows.check(design);
    assert_eq!(linear.weight.len(), design.width, "expected one weight per feature");
    assert_eq!(linear.shift.len(), design.width, "expected one shift per feature");
    level.run(Fused { loss, design, linear, rows })
}

struct Fused<'a> {
    loss: Loss,
    design: &'a Design<'a>,
    linear: Linear<'a>,
    rows: Rows<'a>,
}

impl Kernel for Fused<'_> {
    type Output = Gradient;

    #[inline(always)]
    fn run<V: Vector>(self) -> Gradient {
        let Self { loss, design, linear, rows } = self;
        let (mut one, mut other) = (Chunk::ZERO, Chunk::ZERO);
        let (mut margin, mut residual) = (&mut one, &mut other);
        let (mut loss_lanes, mut total) = ([0.0; LANES], [0.0; LANES]);
        let (mut sums, mut ahead) = (Sums::new(design), Ahead::some(design));
        // One sweep computes the margins of the current chunk and the gradient sums of the previous chunk.
        let (mut at, mut before) = (0, 0);
        while at < design.rows {
            let n = CHUNK.min(design.rows - at);
            let out = &mut margin.as_flattened_mut()[..n];
            begin(&linear, rows.offset, at, out);
            let sweep = Sweep { design, linear: &linear, next: at, last: at - before };
            if n == before {
                sweep.run::<V, true, true>(out, &residual.as_flattened()[..n], &mut sums);
            } else {
                sweep.run::<V, true, false>(out, &[], &mut sums);
                sweep.run::<V, false, true>(&mut [], &residual.as_flattened()[..before], &mut sums);
            }
            ahead.aim(at + n);
            let linked = Linked { margin: out, curvature: &mut [], loss: &mut loss_lanes, total: &mut total };
            link::<false>(loss, &rows, at, &mut ahead, linked);
            swap(&mut margin, &mut residual);
            (at, before) = (at + n, n);
        }
        let sweep = Sweep { design, linear: &linear, next: 0, last: at - before };
        sweep.run::<V, false, true>(&mut [], &residual.as_flattened()[..before], &mut sums);
        Gradient { loss: lane_sum(&loss_lanes), residual: lane_sum(&total), sums: sums.finish(design) }
    }
}

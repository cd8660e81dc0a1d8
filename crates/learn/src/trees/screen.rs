//! Gain prefilter: a cheap test of whether any threshold of a feature can match the best split so far.
//!
//! The test uses `f32` and no division, and errs toward accepting. It rejects most features at a third of the cost of
//! the full search, and never changes which split is chosen.
//!
//! It rewrites G²/H + G'²/H' >= T as G²·H' + G'²·H >= T·H·H'. All terms are positive, so the relative rounding error
//! stays small. `l1`, leaf bounds and monotone constraints can be ignored, because they only lower the gain.

use crate::kernels::level::Kernel;
use crate::kernels::{Level, Vector};

use super::CELLS;
use super::histogram::{Pair, pack_sums};

/// The factor that lowers the target score by about 100 times the rounding error of `f32`.
const SURE: f64 = 1.0 - 1e-5;
/// No product overflows while `l2` and the target score are at most this, or underflows while the score is at least its
/// inverse.
const MOST: f64 = 1e12;

/// The prefilter for a node of at most 65,536 rows, with the combined score that the children must reach. All values
/// are in quantized units.
#[derive(Clone, Copy)]
pub(super) struct Screen {
    total: u64,
    least: i32,
    l2: f32,
    worth: f32,
}

impl Screen {
    /// Creates a prefilter. `min_hessian` is the minimum Hessian sum of a child, and is at least 1. Returns `None` if
    /// the values are outside the safe range of `f32`.
    pub fn new(total: Pair, least: f64, l2: f64, worth: f64) -> Option<Self> {
        let is_usual = l2 <= MOST && (1.0 / MOST..=MOST).contains(&worth);
        is_usual.then(|| Self { total: pack_sums(total), least: least as i32, l2: l2 as f32, worth: (worth * SURE) as f32 })
    }

    /// Returns whether any threshold of a feature may reach the target score. `missing` is its missing-value bin, the
    /// last one in use.
    pub fn passes(self, level: Level, cells: &[u64; CELLS], missing: usize) -> bool {
        let with = |more| level.run(Look { screen: self, cells: &cells[..missing.next_multiple_of(32)], more });
        with(0) || (cells[missing] != 0 && with(cells[missing]))
    }
}

/// Tests all thresholds, with `extra_left` added to the left child. Thresholds past the last bin leave the right child
/// too small.
struct Look<'a> {
    screen: Screen,
    cells: &'a [u64],
    more: u64,
}

impl Kernel for Look<'_> {
    type Output = bool;

    #[inline(always)]
    fn run<V: Vector>(self) -> bool {
        let Screen { total, least, l2, worth } = self.screen;
        let (mut sums, mut sum) = ([0u64; CELLS], self.more);
        for (out, cell) in sums.iter_mut().zip(self.cells) {
            sum = sum.wrapping_add(*cell);
            *out = sum;
        }
        // SAFETY: a `u64` has the size of two `i32` values and at least their alignment, and every bit pattern is
        // valid.
        let halves: &[[i32; 2]; CELLS] = unsafe { &*(&raw const sums).cast() };
        let low = usize::from(cfg!(target_endian = "big"));
        let mut passed = 0u32;
        for half in &halves[..self.cells.len()] {
            let (lg, lh) = (half[1 - low], half[low]);
            let (rg, rh) = (((total >> 32) as i32).wrapping_sub(lg), (total as i32).wrapping_sub(lh));
            let is_large = lh.min(rh) >= least;
            let (lg, lh, rg, rh) = (lg as f32, lh as f32 + l2, rg as f32, rh as f32 + l2);
            passed = passed.wrapping_add(u32::from(is_large & (lg * lg * rh + rg * rg * lh >= worth * lh * rh)));
        }
        passed > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::philox::Stream;
    use crate::trees::histogram::{pack, unpack};

    #[test]
    fn the_best_threshold_passes_and_nothing_above_it() {
        for case in 0..400usize {
            let (draws, missing) = (Stream::new(1, "cells", case as u64, 0), 3 + case % 253);
            let draw = |at: usize| (draws.bits(at as u128) % (16 << (case % 19))) as i32;
            let cell = |bin| if bin < missing + case % 2 { pack(draw(bin) - draw(bin + 300), 1 + draw(bin + 600)) } else { 0 };
            let cells: [u64; CELLS] = std::array::from_fn(cell);
            let before = |end: usize, more: u64| unpack(cells[..end].iter().fold(more, |sum, cell| sum.wrapping_add(*cell)));
            let (total, l2) = (before(CELLS, 0), (case % 3) as f64 * 1e4);
            let side = |g: i64, h: i64| if h > 0 { g as f64 * g as f64 / (h as f64 + l2) } else { f64::NEG_INFINITY };
            let lefts = (1..=missing).flat_map(|end| [before(end, 0), before(end, cells[missing])]);
            let best = lefts.map(|[g, h]| side(g, h) + side(total[0] - g, total[1] - h)).fold(0.0, f64::max);
            for level in Level::available() {
                let passes = |worth| Screen::new(total, 1.0, l2, worth).map(|screen| screen.passes(level, &cells, missing));
                assert_eq!([passes(best), passes(best * 1.001)], [Some(true), Some(false)], "case {case}");
            }
        }
    }
}

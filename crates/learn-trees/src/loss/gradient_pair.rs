//! Quantized gradient pairs: their scale, and their packed and unpacked forms.
//!
//! A pair is packed into one `u64` as (gradient << 32) + Hessian. A *cell* holds the sums of one bin of one feature in
//! either form.

use serde::{Deserialize, Serialize};

use crate::MAX_SHARD_ROWS;

/// The largest magnitude of a quantized gradient or Hessian.
pub const MAX_QUANTIZED: i32 = 32_766;

/// The number of rows that a packed cell can hold without overflow: 65,536 · 32,766 < 2³¹.
pub const MAX_PACKED_ROWS: usize = MAX_SHARD_ROWS;

/// The sums of quantized gradients and Hessians, in that order.
pub type GradientPair = [i64; 2];

/// Packs a quantized gradient and Hessian into one word.
#[inline(always)]
pub fn pack(gradient: i32, hessian: i32) -> u64 {
    ((i64::from(gradient) << 32) + i64::from(hessian)) as u64
}

/// Packs the sums of at most [`MAX_PACKED_ROWS`] rows into one word.
#[inline(always)]
pub fn pack_sums(sums: GradientPair) -> u64 {
    ((sums[0] << 32) + sums[1]) as u64
}

/// Returns the gradient and Hessian sums in a packed cell.
#[inline(always)]
pub fn unpack(cell: u64) -> [i64; 2] {
    [i64::from((cell >> 32) as i32), i64::from(cell as u32)]
}

/// The scale with which gradients and Hessians are quantized.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct GradientScale {
    /// The maximum |gradient| of the training rows.
    pub gradient: f64,
    /// The maximum Hessian.
    pub hessian: f64,
    /// Σ gradient² / Σ Hessian over the training rows, or 0 if unknown.
    pub dispersion: f64,
    /// The default L2 penalty of the tree's class, which depends on the data. It is added to the configured one.
    pub l2: f64,
    /// The gain that a split must exceed, divided by the depth of its node.
    pub min_gain_per_level: f64,
    /// The Hessian that counts as one row, if uneven weights make the mean too large. Row counts are then also estimated
    /// from it.
    pub row_hessian: Option<f64>,
}

impl GradientScale {
    /// Returns the gradient and Hessian values that one quantized unit represents.
    pub fn units(self) -> [f64; 2] {
        [self.gradient / f64::from(MAX_QUANTIZED), self.hessian / f64::from(MAX_QUANTIZED)]
    }
}

/// The histogram of one feature. It has a cell for every bin, or none if the feature was not sampled.
#[derive(Debug, Clone, Copy)]
pub enum FeatureHistogram<'a> {
    /// One packed word per bin.
    Packed(&'a [u64]),
    /// Two `i64` values per bin.
    Wide(&'a [GradientPair]),
}

impl FeatureHistogram<'_> {
    /// Returns the sums of one bin.
    #[inline(always)]
    pub fn bin_sums(&self, bin: usize) -> GradientPair {
        match self {
            FeatureHistogram::Packed(words) => unpack(words[bin]),
            FeatureHistogram::Wide(pairs) => pairs[bin],
        }
    }

    pub(crate) fn cell_count(&self) -> usize {
        match self {
            FeatureHistogram::Packed(words) => words.len(),
            FeatureHistogram::Wide(pairs) => pairs.len(),
        }
    }

    /// The sum of all cells.
    pub fn total(&self) -> GradientPair {
        self.sum_before(self.cell_count())
    }

    /// Returns the sum of the cells before `bin`.
    ///
    /// # Panics
    /// Panics if `bin` exceeds the number of cells.
    pub fn sum_before(&self, bin: usize) -> GradientPair {
        match self {
            FeatureHistogram::Packed(words) => unpack(words[..bin].iter().fold(0, |sum, &word| sum.wrapping_add(word))),
            FeatureHistogram::Wide(pairs) => pairs[..bin].iter().fold([0; 2], |sum, pair| [sum[0] + pair[0], sum[1] + pair[1]]),
        }
    }
}

//! Split gains and leaf values, computed from quantized gradient and Hessian sums.
//!
//! Let G and H be the gradient and Hessian sums of a node, and T(G) = sign(G) · max(|G| − l1, 0). The node's score is
//! T(G)² / (H + l2), and the gain of a split is left + right − parent (Chen and Guestrin, "XGBoost", KDD 2016). As in
//! LightGBM, the factor 1/2 is omitted, and a bin's row count is estimated from its share of the node's Hessian sum.

use super::gain_prefilter::GainPrefilter;
use crate::loss::gradient_pair::{GradientPair, GradientScale};
use crate::model::binned_tree::SplitRule;
use crate::params::SplitRegularization;

/// The gain that quantization noise alone gives the best of a few thousand thresholds, in units of rows · (gradient
/// unit)² / H.
const QUANTIZATION_NOISE_GAIN: f64 = 8.0;

/// The properties of a node other than its histogram.
#[derive(Debug, Clone, Copy)]
pub struct NodeTotals {
    /// The number of rows.
    pub rows: u64,
    /// The gradient and Hessian sums of all rows.
    pub total: GradientPair,
    /// The quantization scale.
    pub scale: GradientScale,
    /// The lower and upper bound on its leaf values, from monotone constraints.
    pub bounds: [f64; 2],
}

/// The best split of one feature.
#[derive(Debug, Clone, Copy)]
pub struct FeatureSplit {
    /// The split gain.
    pub gain: f64,
    /// The bins that go left.
    pub rule: SplitRule,
    /// The quantized sums of the left child.
    pub left: GradientPair,
    /// The extra L2 penalty for children that become leaves.
    pub extra_l2: f64,
}

/// Computes leaf values and split gains for one node, and enforces the split constraints.
#[derive(Debug, Clone, Copy)]
pub struct SplitEvaluator {
    /// The quantized sums of the node.
    pub total: GradientPair,
    /// The number of rows in the node.
    pub rows: u64,
    /// The gradient and Hessian values of one quantized unit.
    pub units: [f64; 2],
    /// See [`GradientScale::dispersion`].
    pub dispersion: f64,
    /// The minimum quantized Hessian sum of a child, derived from `min_child_weight` and `min_samples_leaf`.
    pub min_hessian: f64,
    /// The score of the unsplit node.
    pub parent_score: f64,
    /// The gain that a split must exceed.
    pub(crate) min_gain: f64,
    pub(crate) l1: f64,
    pub(crate) l2: f64,
    bounds: [f64; 2],
    /// The number of rows among which the Hessian sum is assumed to be divided evenly.
    equivalent_rows: f64,
}

impl SplitEvaluator {
    /// Returns an evaluator with a larger L2 penalty for the children. The parent's score is unchanged.
    pub fn with_extra_l2(&self, extra: f64) -> Self {
        Self { l2: self.l2 + extra, ..*self }
    }

    /// Creates an evaluator for a node.
    pub fn new(regularization: &SplitRegularization, node: &NodeTotals) -> Self {
        let units = node.scale.units();
        let typical_rows = node.scale.row_hessian.map_or(0.0, |hessian| node.total[1] as f64 * units[1] / hessian);
        let equivalent_rows = typical_rows.max(node.rows as f64);
        // A child is estimated to have at least r rows if its share of the Hessian sum is at least (r − 1/2) / rows.
        let hessian_for_min_rows =
            (f64::from(regularization.min_samples_leaf) - 0.5) / equivalent_rows.max(1.0) * node.total[1] as f64;
        let hessian_for_min_weight = regularization.min_child_weight / units[1];
        let min_hessian =
            if hessian_for_min_rows > hessian_for_min_weight { hessian_for_min_rows } else { hessian_for_min_weight };
        let min_hessian = if min_hessian > 1.0 { min_hessian } else { 1.0 };
        let mut evaluator = Self {
            total: node.total,
            rows: node.rows,
            units,
            dispersion: node.scale.dispersion,
            min_hessian,
            parent_score: 0.0,
            min_gain: 0.0,
            l1: regularization.l1,
            l2: regularization.l2 + node.scale.l2,
            bounds: node.bounds,
            equivalent_rows,
        };
        evaluator.parent_score = evaluator.score(evaluator.total);
        // Quantization adds a variance of up to n / 4 squared units to a sum of n gradients. Ignore gains that this
        // noise could explain.
        let noise = QUANTIZATION_NOISE_GAIN * units[0] * units[0] * node.rows as f64 / (node.total[1] as f64 * units[1]);
        evaluator.min_gain = if noise > regularization.min_split_gain { noise } else { regularization.min_split_gain };
        evaluator
    }

    /// Returns a prefilter that rejects features that cannot reach `gain`.
    pub(crate) fn prefilter(&self, gain: f64) -> Option<GainPrefilter> {
        let [gradient_unit, hessian_unit] = self.units;
        // With leaf bounds, the parent's score can be negative, and adding it to the gain would lose precision.
        GainPrefilter::new(
            self.total,
            self.min_hessian,
            self.l2 / hessian_unit,
            (gain + self.parent_score) / gradient_unit * (hessian_unit / gradient_unit),
        )
        .filter(|_| self.parent_score >= 0.0)
    }

    /// Returns whether monotone constraints limit the node's leaf values.
    pub(crate) fn is_bounded(&self) -> bool {
        self.bounds[0] > f64::NEG_INFINITY || self.bounds[1] < f64::INFINITY
    }

    /// Returns the value of a leaf with these sums, before the learning rate is applied.
    pub fn value(&self, sums: GradientPair) -> f64 {
        leaf_value(sums[0] as f64 * self.units[0], sums[1] as f64 * self.units[1], self.l1, self.l2, self.bounds)
    }

    /// Returns the score of a child with these sums.
    pub fn score(&self, sums: GradientPair) -> f64 {
        let (g, h) = (sums[0] as f64 * self.units[0], sums[1] as f64 * self.units[1] + self.l2);
        let g = soft_threshold(g, self.l1);
        // The value may be clamped, so evaluate the objective at that value instead of using the closed form.
        if self.is_bounded() {
            let value = self.value(sums);
            return -(2.0 * g * value + h * value * value);
        }
        g * g / h
    }

    /// Returns whether a child has enough rows and weight.
    pub fn is_large_enough(&self, sums: GradientPair) -> bool {
        sums[1] as f64 >= self.min_hessian
    }

    /// Estimates the number of rows with these sums, rounded to an integer.
    pub fn estimate_rows(&self, sums: GradientPair) -> f64 {
        (self.equivalent_rows * (sums[1] as f64 / self.total[1] as f64) + 0.5) as u64 as f64
    }

    /// Returns the gain of a split with these left sums, or `None` if a child is too small or the monotone constraint
    /// is violated.
    pub fn gain(&self, left: GradientPair, monotone: i8) -> Option<f64> {
        let right = [self.total[0] - left[0], self.total[1] - left[1]];
        if !self.is_large_enough(left) || !self.is_large_enough(right) {
            return None;
        }
        if monotone != 0 {
            let (left_value, right_value) = (self.value(left), self.value(right));
            if (monotone > 0 && left_value > right_value) || (monotone < 0 && left_value < right_value) {
                return None;
            }
        }
        Some((self.score(left) + self.score(right)) - self.parent_score)
    }
}

/// Applies soft thresholding: sign(g) · max(|g| − l1, 0).
#[inline(always)]
fn soft_threshold(g: f64, l1: f64) -> f64 {
    let magnitude = g.abs() - l1;
    let magnitude = if magnitude > 0.0 { magnitude } else { 0.0 };
    if g < 0.0 { -magnitude } else { magnitude }
}

/// Returns the optimal leaf value −T(G) / (H + l2), clamped to `bounds`. The unclamped value is 0 if H + l2 is not
/// positive.
pub fn leaf_value(g: f64, h: f64, l1: f64, l2: f64, bounds: [f64; 2]) -> f64 {
    let h = h + l2;
    let unclamped = if h > 0.0 { -soft_threshold(g, l1) / h } else { 0.0 };
    let value = if unclamped < bounds[0] { bounds[0] } else { unclamped };
    let value = if value > bounds[1] { bounds[1] } else { value };
    // Adding 0 turns −0 into +0.
    value + 0.0
}

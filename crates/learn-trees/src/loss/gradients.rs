//! Gradient and Hessian computation for pointwise objectives, and their stochastic quantization to 16 bits.
//!
//! The SIMD loops give identical results on every instruction set. Gradients are stored as `f32` pairs. With several
//! outputs, scores and gradients are in output-major order.

use sheaf_learn_core::kernels::lane_sum;
use sheaf_numeric::simd::{LANES, SimdKernel, SimdLevel, SimdVector};

use super::gradient_pair::{GradientScale, MAX_QUANTIZED};
use super::objective::{MulticlassObjective, PointwiseObjective, TreeObjective};

/// The gradient and Hessian of one row, multiplied by its weight.
pub type RowGradient = [f32; 2];

/// The targets and weights of a set of rows.
#[derive(Debug, Clone, Copy)]
pub struct GradientInputs<'a> {
    /// The target values.
    pub target: &'a [f64],
    /// Sample weights. `None` means that all are 1.
    pub weight: Option<&'a [f64]>,
    /// The factor by which each class's sample weights are multiplied.
    pub class_weight: Option<&'a [f64]>,
}

/// Statistics of the gradients of a set of rows, and their loss.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct GradientSummary {
    /// The maximum |gradient| and maximum Hessian of each output.
    pub max_abs: Vec<[f32; 2]>,
    /// Whether any gradient or Hessian is not finite.
    pub overflow: bool,
    /// The sum of squared gradients and the sum of Hessians of each output.
    pub dispersion_sums: Vec<[f64; 2]>,
    /// The weighted sum of losses.
    pub loss: f64,
}

/// Writes each row's gradient and Hessian to `out`, and returns their summary.
///
/// The scores of consecutive outputs are `stride` apart, whereas `out` is contiguous. Pass an empty `out` to get only
/// the summary.
///
/// # Panics
/// Panics if the lengths differ or the objective is a ranking; use
/// [`super::ranking_gradients::compute_ranking_gradients`] for those.
pub fn compute_gradients(
    simd_level: SimdLevel,
    objective: TreeObjective,
    scores: &[f64],
    stride: usize,
    inputs: GradientInputs<'_>,
    out: &mut [RowGradient],
) -> GradientSummary {
    let (rows, outputs) = (inputs.target.len(), objective.outputs());
    assert!(outputs > 0 && scores.len() >= (outputs - 1) * stride + rows, "expected one score per row and output");
    assert!(inputs.weight.is_none_or(|w| w.len() == rows), "expected one weight per row");
    assert!(out.is_empty() || out.len() == rows * outputs, "expected one gradient pair per row and output");
    simd_level.run(GradientKernel { objective, scores, stride, inputs, out })
}

/// The arguments of [`compute_gradients`], as a kernel that is compiled for each SIMD instruction set.
struct GradientKernel<'a> {
    objective: TreeObjective,
    scores: &'a [f64],
    stride: usize,
    inputs: GradientInputs<'a>,
    out: &'a mut [RowGradient],
}

impl SimdKernel for GradientKernel<'_> {
    type Output = GradientSummary;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> GradientSummary {
        match self.objective {
            TreeObjective::SquaredError(loss) | TreeObjective::Brier(loss) => self.run_pointwise(loss),
            TreeObjective::Binary(loss) => self.run_pointwise(loss),
            TreeObjective::Huber(loss) => self.run_pointwise(loss),
            TreeObjective::Quantile(loss) => self.run_pointwise(loss),
            TreeObjective::Absolute(loss) => self.run_pointwise(loss),
            TreeObjective::Poisson(loss) => self.run_pointwise(loss),
            TreeObjective::Tweedie(loss) => self.run_pointwise(loss),
            TreeObjective::Gamma(loss) => self.run_pointwise(loss),
            TreeObjective::Lambdarank(_) | TreeObjective::Map(_) => panic!("ranking objectives have no pointwise loss"),
            TreeObjective::Multiclass(classes) => self.run_multiclass(classes),
            TreeObjective::MulticlassBrier(classes) => self.run_multiclass(classes),
        }
    }
}

/// The running maxima and sums of each SIMD lane.
#[derive(Clone, Default)]
struct LaneStatistics {
    max_gradient: [f32; LANES],
    max_hessian: [f32; LANES],
    overflow: [bool; LANES],
    gradient_squares: [f64; LANES],
    hessian_sum: [f64; LANES],
    loss: [f64; LANES],
}

impl LaneStatistics {
    /// Returns the maximum |gradient| and the maximum Hessian.
    fn max_abs(&self) -> [f32; 2] {
        [self.max_gradient, self.max_hessian].map(|lanes| lanes.into_iter().fold(0.0, |a, b| if b > a { b } else { a }))
    }

    /// Returns the sum of squared gradients and the sum of Hessians.
    fn dispersion_sums(&self) -> [f64; 2] {
        [lane_sum(&self.gradient_squares), lane_sum(&self.hessian_sum)]
    }

    fn overflow(&self) -> bool {
        self.overflow.into_iter().any(|o| o)
    }

    /// Updates the statistics with a block of gradients and Hessians.
    #[inline(always)]
    fn update(&mut self, gradient: &[f32; LANES], hessian: &[f32; LANES]) {
        for l in 0..LANES {
            let (g, h) = (gradient[l].abs(), hessian[l]);
            self.max_gradient[l] = if g > self.max_gradient[l] { g } else { self.max_gradient[l] };
            self.max_hessian[l] = if h > self.max_hessian[l] { h } else { self.max_hessian[l] };
            self.overflow[l] |= !g.is_finite() | !h.is_finite();
            self.gradient_squares[l] += f64::from(g) * f64::from(g);
            self.hessian_sum[l] += f64::from(h);
        }
    }
}

impl GradientKernel<'_> {
    /// Runs an objective that has one score per row, in blocks of `LANES` rows.
    #[inline(always)]
    fn run_pointwise<R: PointwiseObjective>(self, objective: R) -> GradientSummary {
        let Self { inputs, out, .. } = self;
        let scores = &self.scores[..inputs.target.len()];
        let factors = inputs.class_weight.map(|w| [w[0], w[1]]);
        let mut lanes = LaneStatistics::default();
        let (blocks, tail) = scores.as_chunks::<LANES>();
        let targets = inputs.target.as_chunks::<LANES>().0;
        let weights = inputs.weight.map(|w| w.as_chunks::<LANES>().0);
        for (block, (score, target)) in blocks.iter().zip(targets).enumerate() {
            let mut weight = weights.map_or([1.0; LANES], |w| w[block]);
            apply_class_weights(factors, target, &mut weight);
            let pairs = pointwise_block(objective, score, target, &weight, &mut lanes);
            if let Some(out) = out.as_chunks_mut::<LANES>().0.get_mut(block) {
                *out = pairs;
            }
        }
        if !tail.is_empty() {
            let (start, n) = (blocks.len() * LANES, tail.len());
            // Pad the last block with rows of weight 0.
            let (mut score, mut target, mut weight) = ([0.0; LANES], [0.0; LANES], [0.0; LANES]);
            score[..n].copy_from_slice(tail);
            target[..n].copy_from_slice(&inputs.target[start..]);
            weight[..n].fill(1.0);
            if let Some(w) = inputs.weight {
                weight[..n].copy_from_slice(&w[start..]);
            }
            apply_class_weights(factors, &target, &mut weight);
            let pairs = pointwise_block(objective, &score, &target, &weight, &mut lanes);
            // `out` is empty if the caller only needs the loss.
            if let Some(out) = out.get_mut(start..start + n) {
                out.copy_from_slice(&pairs[..n]);
            }
        }
        let (max_abs, dispersion_sums) = (vec![lanes.max_abs()], vec![lanes.dispersion_sums()]);
        GradientSummary { max_abs, overflow: lanes.overflow(), dispersion_sums, loss: lane_sum(&lanes.loss) }
    }

    /// Runs an objective that has one score per class.
    #[inline(always)]
    fn run_multiclass<C: MulticlassObjective>(self, objective: C) -> GradientSummary {
        let (outputs, rows) = (self.objective.outputs(), self.inputs.target.len());
        let Self { inputs, out, .. } = self;
        let mut lanes = vec![LaneStatistics::default(); outputs];
        let mut scores = vec![[0.0; LANES]; outputs];
        for start in (0..rows).step_by(LANES) {
            let n = LANES.min(rows - start);
            for (output, class_scores) in scores.iter_mut().enumerate() {
                *class_scores = padded(&self.scores[output * self.stride + start..][..n]);
            }
            let target = padded(&inputs.target[start..start + n]);
            // Padding rows get a weight of 0.
            let mut weight = padded(inputs.weight.map_or(&[1.0; LANES][..n], |w| &w[start..start + n]));
            if let Some(factors) = inputs.class_weight {
                (0..n).for_each(|l| weight[l] *= factors.get(target[l] as usize).copied().unwrap_or(1.0));
            }
            let loss = objective.evaluate_block(&mut scores, &target);
            for l in 0..LANES {
                lanes[0].loss[l] += weight[l] * loss[l];
            }
            for (class, (predictions, lanes)) in scores.iter().zip(&mut lanes).enumerate() {
                let pairs = class_block(objective, class as f64, predictions, &target, &weight, lanes);
                if let Some(out) = out.get_mut(class * rows + start..class * rows + start + n) {
                    out.copy_from_slice(&pairs[..n]);
                }
            }
        }
        GradientSummary {
            max_abs: lanes.iter().map(LaneStatistics::max_abs).collect(),
            overflow: lanes.iter().any(LaneStatistics::overflow),
            dispersion_sums: lanes.iter().map(LaneStatistics::dispersion_sums).collect(),
            loss: lane_sum(&lanes[0].loss),
        }
    }
}

/// Pads up to `LANES` values with zeros.
#[inline(always)]
fn padded(values: &[f64]) -> [f64; LANES] {
    let mut out = [0.0; LANES];
    out[..values.len()].copy_from_slice(values);
    out
}

/// Multiplies each weight by the factor of the row's class, for a binary target.
#[inline(always)]
fn apply_class_weights(factors: Option<[f64; 2]>, target: &[f64; LANES], weight: &mut [f64; LANES]) {
    if let Some([negative, positive]) = factors {
        for l in 0..LANES {
            weight[l] *= if target[l] > 0.5 { positive } else { negative };
        }
    }
}

/// Computes the weighted gradients and Hessians of a block of rows, and adds them and the losses to `lanes`.
#[inline(always)]
fn pointwise_block<R: PointwiseObjective>(
    objective: R,
    score: &[f64; LANES],
    target: &[f64; LANES],
    weight: &[f64; LANES],
    lanes: &mut LaneStatistics,
) -> [RowGradient; LANES] {
    let (mut gradient, mut hessian) = ([0.0f32; LANES], [0.0f32; LANES]);
    for l in 0..LANES {
        let [row_gradient, row_hessian, loss] = objective.evaluate(score[l], target[l]);
        gradient[l] = (weight[l] * row_gradient) as f32;
        hessian[l] = (weight[l] * row_hessian) as f32;
        lanes.loss[l] += weight[l] * loss;
    }
    lanes.update(&gradient, &hessian);
    interleave(&gradient, &hessian)
}

/// Computes the gradients and Hessians of a block with respect to the score of one class.
#[inline(always)]
fn class_block<C: MulticlassObjective>(
    objective: C,
    class: f64,
    predictions: &[f64; LANES],
    target: &[f64; LANES],
    weight: &[f64; LANES],
    lanes: &mut LaneStatistics,
) -> [RowGradient; LANES] {
    let (mut gradient, mut hessian) = ([0.0f32; LANES], [0.0f32; LANES]);
    for l in 0..LANES {
        let [row_gradient, row_hessian] = objective.gradient(predictions[l], if target[l] == class { 1.0 } else { 0.0 });
        gradient[l] = (weight[l] * row_gradient) as f32;
        hessian[l] = (weight[l] * row_hessian) as f32;
    }
    lanes.update(&gradient, &hessian);
    interleave(&gradient, &hessian)
}

#[inline(always)]
fn interleave(gradient: &[f32; LANES], hessian: &[f32; LANES]) -> [RowGradient; LANES] {
    let mut out = [[0.0; 2]; LANES];
    for l in 0..LANES {
        out[l] = [gradient[l], hessian[l]];
    }
    out
}

/// Quantizes the gradient and Hessian of each row with stochastic rounding, and packs them into the high and low half
/// of a `u64`.
///
/// The rounding is unbiased, so small gradients are not lost when the maximum is large. The random bits are a hash of
/// `key` and the row index.
///
/// # Panics
/// Panics if the lengths differ.
pub fn quantize_gradients(simd_level: SimdLevel, gradients: &[RowGradient], scale: GradientScale, key: u32, out: &mut [u64]) {
    assert_eq!(gradients.len(), out.len(), "expected one output word per row");
    simd_level.run(QuantizeKernel { gradients, scale, key, out });
}

/// The arguments of [`quantize_gradients`], as a SIMD kernel.
struct QuantizeKernel<'a> {
    gradients: &'a [RowGradient],
    scale: GradientScale,
    key: u32,
    out: &'a mut [u64],
}

impl SimdKernel for QuantizeKernel<'_> {
    type Output = ();

    #[inline(always)]
    fn run<V: SimdVector>(self) {
        let factor = |max: f64| if max > 0.0 { f64::from(MAX_QUANTIZED) / max } else { 0.0 };
        let (gradient_factor, hessian_factor) = (factor(self.scale.gradient), factor(self.scale.hessian));
        for (row, (out, pair)) in self.out.iter_mut().zip(self.gradients).enumerate() {
            let bits = lowbias32(row as u32 ^ self.key);
            // The noise is an odd multiple of 2⁻¹⁷ strictly between −1/2 and 1/2, so integers are not changed.
            let noise = |bits: u32| f64::from((2 * bits + 1) as i32 - 65_536) * (1.0 / 131_072.0);
            let gradient = (f64::from(pair[0]) * gradient_factor + noise(bits & 0xffff)) + ROUNDING_BIAS;
            let hessian = (f64::from(pair[1]) * hessian_factor + noise(bits >> 16)) + ROUNDING_BIAS;
            // The low 32 bits of each sum now hold the nearest integer.
            *out = (gradient.to_bits() << 32).wrapping_add(hessian.to_bits() & 0xffff_ffff);
        }
    }
}

/// 1.5 · 2⁵². Adding it rounds a number to the nearest integer.
pub(crate) const ROUNDING_BIAS: f64 = 6_755_399_441_055_744.0;

/// A 32-bit integer hash: C. Wellons' `lowbias32`.
#[inline(always)]
fn lowbias32(mut x: u32) -> u32 {
    x ^= x >> 16;
    x = x.wrapping_mul(0x7feb_352d);
    x ^= x >> 15;
    x = x.wrapping_mul(0x846c_a68b);
    x ^ x >> 16
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::loss::gradient_pair::unpack;
    use crate::loss::objective::BinaryObjective;

    /// With calibrated probabilities, the squared gradients sum to about the same value as the Hessians.
    #[test]
    fn dispersion_sums_cover_all_rows() {
        let target: Vec<f64> = (0..1_003).map(|i| f64::from(i % 4 == 0)).collect();
        let inputs = GradientInputs { target: &target, weight: None, class_weight: None };
        let scores = vec![-sheaf_numeric::math::ln(3.0); target.len()];
        let dispersion_sums_at = |simd_level| {
            let mut out = vec![[0.0; 2]; target.len()];
            let summary =
                compute_gradients(simd_level, TreeObjective::Binary(BinaryObjective), &scores, target.len(), inputs, &mut out);
            let sum = |f: fn(&RowGradient) -> f32| out.iter().map(|s| f64::from(f(s))).sum::<f64>();
            let expected = [sum(|s| s[0] * s[0]), sum(|s| s[1])];
            assert!(
                summary.dispersion_sums[0].iter().zip(expected).all(|(actual, expected)| (actual - expected).abs() < 1e-4),
                "{summary:?} {expected:?}"
            );
            summary.dispersion_sums
        };
        let first = dispersion_sums_at(SimdLevel::detect());
        assert!((first[0][0] / first[0][1] - 1.0).abs() < 0.01, "{first:?}");
        assert!(SimdLevel::available().into_iter().all(|simd_level| dispersion_sums_at(simd_level) == first));
    }

    #[test]
    fn stochastic_rounding_is_unbiased() {
        let scale =
            GradientScale { gradient: 7.3, hessian: 0.37, dispersion: 1.0, l2: 0.0, min_gain_per_level: 0.0, row_hessian: None };
        let gradients: Vec<RowGradient> = (0..40_000).map(|i| [[7.3, -7.3, 0.0001, -0.0001][i % 4], 0.37]).collect();
        let mut first_output = Vec::new();
        for simd_level in SimdLevel::available() {
            let mut out = vec![0; gradients.len()];
            quantize_gradients(simd_level, &gradients, scale, 99, &mut out);
            let pairs: Vec<[i64; 2]> = out.iter().map(|&w| unpack(w)).collect();
            // 7.3 and 0.37 are not exact in `f32`, so allow an error of one unit.
            assert!(pairs.iter().all(|p| (p[1] - i64::from(MAX_QUANTIZED)).abs() <= 1));
            assert!(pairs.iter().step_by(4).all(|p| (p[0] - i64::from(MAX_QUANTIZED)).abs() <= 1));
            let mean = |k: usize| pairs.iter().skip(k).step_by(4).map(|p| p[0] as f64).sum::<f64>() / 10_000.0;
            let expected = 0.0001 / 7.3 * f64::from(MAX_QUANTIZED);
            assert!((mean(2) - expected).abs() < 0.02 && (mean(3) + expected).abs() < 0.02, "{} {}", mean(2), mean(3));
            if first_output.is_empty() {
                first_output.clone_from(&out);
            }
            assert_eq!(out, first_output, "{}", simd_level.name());
        }
    }
}

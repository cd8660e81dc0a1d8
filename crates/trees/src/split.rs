//! Finds the best split of a tree node from its histogram of quantized (integer) gradient and Hessian sums.
//!
//! Sums are exact, and gains are computed in `f64` in a fixed order, so the result is bit-for-bit reproducible.
//!
//! Let G and H be the gradient and Hessian sums of a node, and T(G) = sign(G) · max(|G| − l1, 0). The node's score is
//! T(G)² / (H + l2), and the gain of a split is left + right − parent (Chen and Guestrin, "XGBoost", KDD 2016). As in
//! LightGBM, the factor 1/2 is omitted, and a bin's row count is estimated from its share of the node's Hessian sum.
//!
//! A *cell* holds the sums of one bin of one feature, as a [`GradientPair`] of `[gradient, hessian]` or packed into one
//! `u64`. The bin after a feature's value bins holds its missing values. A *small node* has so few rows that it stores
//! the rows instead of a histogram.
//!
//! The search also enforces monotone constraints.

use serde::{Deserialize, Serialize};
use sheaf_numeric::simd::{SimdKernel, SimdLevel, SimdVector};

use super::binned_tree::SplitRule;
use super::bins::{BinMappers, FeatureBins};
use super::gain_prefilter::GainPrefilter;
use super::histogram::{GradientPair, MAX_PACKED_ROWS, MAX_QUANTIZED};
use super::node_sums::{FeatureHistogram, NodeSums};
use super::params::SplitRegularization;
use super::{CELLS_PER_FEATURE, categorical_split};

/// A feature is searched with a scalar loop over its occupied bins if it cannot have more than this many.
const MAX_SCALAR_BINS: usize = 24;
/// The gain that quantization noise alone gives the best of a few thousand thresholds, in units of rows · (gradient
/// unit)² / H.
const QUANTIZATION_NOISE_GAIN: f64 = 8.0;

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
}

impl GradientScale {
    /// Returns the gradient and Hessian values that one quantized unit represents.
    pub fn units(self) -> [f64; 2] {
        [self.gradient / f64::from(MAX_QUANTIZED), self.hessian / f64::from(MAX_QUANTIZED)]
    }
}

/// A candidate split of a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SplitCandidate {
    /// The split gain.
    pub gain: f64,
    /// The index of the binned feature to split on.
    pub feature: u32,
    /// The bins that go left.
    pub rule: SplitRule,
    /// The quantized sums of the left child.
    pub left: GradientPair,
    /// The quantized sums of the right child.
    pub right: GradientPair,
    /// The extra L2 penalty for children that become leaves.
    #[serde(rename = "more_l2")]
    pub extra_l2: f64,
    /// The tie-breaker key. Among equal gains, the lowest key wins.
    #[serde(rename = "lot")]
    pub tie_breaker: u64,
    /// The feature's position in the fallback order, which is used if no sampled feature can split the node. It is 0 if
    /// the node sampled this feature.
    #[serde(rename = "turn")]
    pub fallback_rank: u32,
}

impl SplitCandidate {
    /// Returns whether this split is preferred over another split of the same node.
    ///
    /// The criteria are, in order: earlier fallback position, higher gain, lower tie-breaker key, and lower feature
    /// index.
    pub fn is_better_than(&self, other: &Self) -> bool {
        let tie_key = |c: &Self| (c.tie_breaker, c.feature);
        let has_better_gain = self.gain > other.gain || (self.gain == other.gain && tie_key(self) < tie_key(other));
        self.fallback_rank < other.fallback_rank || (self.fallback_rank == other.fallback_rank && has_better_gain)
    }
}

/// The histogram and totals of the node to search.
#[derive(Debug, Clone, Copy)]
pub struct NodeHistogram<'a> {
    /// The histogram of a range of features.
    pub sums: &'a NodeSums,
    /// The first feature of that range.
    pub first_feature: usize,
    /// The totals of the node.
    pub totals: NodeTotals,
}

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

/// Returns the best split of a node among `features`, or `None` if none has enough gain.
///
/// Ties go to the lowest `tie_breaker`. If `random_bits` returns bits for a feature, only the random split that they
/// select is tried.
pub fn find_best_split(
    simd_level: SimdLevel,
    regularization: &SplitRegularization,
    bins: &BinMappers,
    node: NodeHistogram<'_>,
    features: &[u32],
    random_bits: impl Fn(u32) -> Option<u64>,
    tie_breaker: impl Fn(u32) -> u64,
) -> Option<SplitCandidate> {
    // A node whose Hessian sum is zero cannot be split.
    if node.totals.total[1] <= 0 {
        return None;
    }
    let evaluator = SplitEvaluator::new(regularization, &node.totals);
    let (mut reader, mut occupied) = (node.sums.reader_for(features.len()), Vec::new());
    let (mut best, mut prefilter): (Option<SplitCandidate>, Option<GainPrefilter>) = (None, None);
    for &feature in features {
        let feature_bins = &bins.features[feature as usize];
        let relative_feature = feature as usize - node.first_feature;
        let is_scalar = !feature_bins.is_numeric() || node.totals.rows.min(feature_bins.count() as u64) <= MAX_SCALAR_BINS as u64;
        // Skip a numeric feature if the prefilter shows that it cannot match the best split so far.
        if let Some(prefilter) = prefilter.filter(|_| !is_scalar)
            && let FeatureHistogram::Packed(cells) = reader.feature(relative_feature)
            && !prefilter.passes(simd_level, cells, feature_bins.count())
        {
            continue;
        }
        if is_scalar {
            reader.occupied_bins(relative_feature, &mut occupied);
        }
        // Find the best split of this feature.
        let candidate = match feature_bins {
            FeatureBins::Numeric { centers, .. } => {
                let monotone = regularization.monotone.get(feature as usize).copied().unwrap_or(0);
                match is_scalar {
                    true => search_numeric_sparse(&evaluator, &occupied, centers, monotone, random_bits(feature)),
                    false => search_numeric(
                        simd_level,
                        &evaluator,
                        reader.feature(relative_feature),
                        centers,
                        monotone,
                        random_bits(feature),
                    ),
                }
            }
            FeatureBins::Categories { .. } => match random_bits(feature) {
                Some(bits) => categorical_split::random_split(&evaluator, &occupied, feature_bins.count(), bits),
                None => categorical_split::find_best_split(regularization, &evaluator, &occupied, feature_bins.count()),
            },
        };
        let is_better = |candidate: &FeatureSplit| match &best {
            None => candidate.gain > evaluator.min_gain,
            Some(best) => candidate.gain > best.gain || (candidate.gain == best.gain && tie_breaker(feature) < best.tie_breaker),
        };
        if let Some(FeatureSplit { gain, rule, left, extra_l2 }) = candidate.filter(is_better) {
            let right = [evaluator.total[0] - left[0], evaluator.total[1] - left[1]];
            best = Some(SplitCandidate {
                gain,
                feature,
                rule,
                left,
                right,
                extra_l2,
                tie_breaker: tie_breaker(feature),
                fallback_rank: 0,
            });
            // The prefilter needs packed cells, and does not pay off for tiny nodes or random thresholds.
            let use_prefilter =
                (MAX_SCALAR_BINS as u64..=MAX_PACKED_ROWS as u64).contains(&evaluator.rows) && random_bits(feature).is_none();
            prefilter = if use_prefilter { evaluator.prefilter(gain) } else { None };
        }
    }
    // Center the threshold if it is followed by empty bins.
    if let Some(SplitCandidate { feature, rule: SplitRule::Threshold { bin, .. }, .. }) = &mut best
        && let FeatureBins::Numeric { edges, centers } = &bins.features[*feature as usize]
        && random_bits(*feature).is_none()
    {
        *bin = center_in_gap(reader.feature(*feature as usize - node.first_feature), edges, centers, usize::from(*bin)) as u8;
    }
    best
}

/// Centers a threshold in the gap of empty bins after `bin`, which does not change how the node's rows are partitioned.
///
/// Returns the edge nearest to the midpoint between the occupied bins on both sides, the lower one on a tie. If no
/// later bin is occupied, returns the last bin.
fn center_in_gap(histogram: FeatureHistogram<'_>, edges: &[f64], centers: &[f64], bin: usize) -> usize {
    if histogram.bin_sums(bin) == [0; 2] {
        return bin;
    }
    let next_occupied = (bin + 1..centers.len()).find(|&bin| histogram.bin_sums(bin) != [0; 2]);
    nearest_edge_to_midpoint(edges, centers, [bin, next_occupied.unwrap_or(centers.len())])
}

/// Like `center_in_gap`, given the occupied bins on both sides. `next` is `centers.len()` if there is none on the
/// right.
pub fn nearest_edge_to_midpoint(edges: &[f64], centers: &[f64], [bin, next]: [usize; 2]) -> usize {
    if next == centers.len() {
        return next - 1;
    }
    let middle = (centers[bin] + centers[next]) * 0.5;
    let distance = |bin: usize| (edges[bin] - middle).abs();
    (bin + 1..next).fold(bin, |best, bin| if distance(bin) < distance(best) { bin } else { best })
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
    pub(super) min_gain: f64,
    l1: f64,
    l2: f64,
    bounds: [f64; 2],
}

impl SplitEvaluator {
    /// Returns an evaluator with a larger L2 penalty for the children. The parent's score is unchanged.
    pub fn with_extra_l2(&self, extra: f64) -> Self {
        Self { l2: self.l2 + extra, ..*self }
    }

    /// Creates an evaluator for a node.
    pub fn new(regularization: &SplitRegularization, node: &NodeTotals) -> Self {
        let units = node.scale.units();
        // A child is estimated to have at least r rows if its share of the Hessian sum is at least (r − 1/2) / rows.
        let hessian_for_min_rows =
            (f64::from(regularization.min_samples_leaf) - 0.5) / node.rows.max(1) as f64 * node.total[1] as f64;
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
        };
        evaluator.parent_score = evaluator.score(evaluator.total);
        // Quantization adds a variance of up to n / 4 squared units to a sum of n gradients. Ignore gains that this
        // noise could explain.
        let noise = QUANTIZATION_NOISE_GAIN * units[0] * units[0] * node.rows as f64 / (node.total[1] as f64 * units[1]);
        evaluator.min_gain = if noise > regularization.min_split_gain { noise } else { regularization.min_split_gain };
        evaluator
    }

    /// Returns a prefilter that rejects features that cannot reach `gain`.
    fn prefilter(&self, gain: f64) -> Option<GainPrefilter> {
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
    fn is_bounded(&self) -> bool {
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
        (self.rows as f64 * (sums[1] as f64 / self.total[1] as f64) + 0.5) as u64 as f64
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

/// Returns the best threshold of a numeric feature, trying missing values on the right and, if there are any, on the
/// left.
///
/// `centers` holds the bin centers. If `random_bits` is set, only the random threshold that it selects is tried.
fn search_numeric(
    simd_level: SimdLevel,
    evaluator: &SplitEvaluator,
    histogram: FeatureHistogram<'_>,
    centers: &[f64],
    monotone: i8,
    random_bits: Option<u64>,
) -> Option<FeatureSplit> {
    let bin_count = centers.len();
    let missing = histogram.bin_sums(bin_count);
    let has_missing = missing != [0; 2];
    // Putting all value bins on the left is only a split if missing values go right.
    let threshold_count = if has_missing { bin_count } else { bin_count - 1 };
    if threshold_count == 0 {
        return None;
    }
    let mut prefix = PrefixSums { gradient: [0.0; CELLS_PER_FEATURE], hessian: [0.0; CELLS_PER_FEATURE] };
    simd_level.run(PrefixSumKernel { histogram, count: threshold_count, out: &mut prefix });
    // With a random threshold, the direction of missing values is random too.
    let mut random_direction = None;
    // Select the thresholds to evaluate: one random threshold between the occupied bins, or all of them.
    let range = match random_bits {
        Some(bits) => {
            let (hessian, non_missing_hessian) = (&prefix.hessian[..threshold_count], (evaluator.total[1] - missing[1]) as f64);
            let first = hessian.iter().position(|&h| h > 0.0)?;
            let end = hessian.iter().position(|&h| h == non_missing_hessian).unwrap_or(bin_count - 1);
            let bin = random_threshold_bin(centers, [first, end], bits);
            random_direction = Some(random_missing_left(first < end, bits));
            bin..bin + 1
        }
        None => 0..threshold_count,
    };
    let mut best: Option<FeatureSplit> = None;
    for missing_goes_left in [false, true] {
        if has_missing && random_direction.is_some_and(|direction| direction != missing_goes_left) {
            continue;
        }
        if missing_goes_left && !has_missing {
            break;
        }
        let extra_left = if missing_goes_left { missing } else { [0; 2] };
        let scan = ThresholdScan { evaluator, prefix: &prefix, range: range.clone(), extra_left };
        let Some((bin, gain)) = scan.best(simd_level, histogram, monotone) else { continue };
        if best.is_none_or(|b| gain > b.gain) {
            let left = left_sums(histogram, bin + 1, extra_left);
            // If the node has no missing values, the default direction is the heavier child.
            let missing_left = if has_missing { missing_goes_left } else { 2 * left[1] >= evaluator.total[1] };
            best = Some(FeatureSplit { gain, rule: SplitRule::Threshold { bin: bin as u8, missing_left }, left, extra_l2: 0.0 });
        }
    }
    best
}

/// Like [`search_numeric`], but takes only the occupied bins and their sums, in ascending order.
pub(super) fn search_numeric_sparse(
    evaluator: &SplitEvaluator,
    occupied: &[(u8, GradientPair)],
    centers: &[f64],
    monotone: i8,
    random_choice: Option<u64>,
) -> Option<FeatureSplit> {
    let bin_count = centers.len();
    // Separate the bin of missing values, which comes last if it is occupied.
    let (value_bins, missing) = match occupied.split_last() {
        Some((&(bin, sums), value_bins)) if usize::from(bin) == bin_count => (value_bins, Some(sums)),
        _ => (occupied, None),
    };
    let has_weight = |(_, sums): &&(u8, GradientPair)| sums[1] > 0;
    // Find the first and last value bins that have a positive Hessian sum.
    let bin_bounds =
        [value_bins.iter().find(has_weight)?, value_bins.iter().rfind(has_weight)?].map(|(bin, _)| usize::from(*bin));
    let random_direction = random_choice.map(|bits| random_missing_left(bin_bounds[0] < bin_bounds[1], bits));
    let random_choice = random_choice.map(|bits| random_threshold_bin(centers, bin_bounds, bits));
    let mut best: Option<FeatureSplit> = None;
    let mut try_threshold = |bin: u8, left: GradientPair, missing_left: Option<bool>| {
        if let Some(gain) = evaluator.gain(left, monotone).filter(|&g| best.is_none_or(|b| g > b.gain)) {
            let missing_left = missing_left.unwrap_or(2 * left[1] >= evaluator.total[1]);
            best = Some(FeatureSplit { gain, rule: SplitRule::Threshold { bin, missing_left }, left, extra_l2: 0.0 });
        }
    };
    for missing_goes_left in [false, true] {
        if missing.is_some() && random_direction.is_some_and(|direction| direction != missing_goes_left) {
            continue;
        }
        if missing_goes_left && missing.is_none() {
            break;
        }
        let mut left = missing.filter(|_| missing_goes_left).unwrap_or_default();
        let missing_left = missing.map(|_| missing_goes_left);
        // If bin 0 is empty, a threshold there puts only the missing values on the left.
        if random_choice.is_none() && missing_goes_left && value_bins[0].0 > 0 {
            try_threshold(0, left, missing_left);
        }
        for (i, &(bin, sums)) in value_bins.iter().enumerate() {
            left = [left[0] + sums[0], left[1] + sums[1]];
            let next = value_bins.get(i + 1).map_or(usize::MAX, |next| usize::from(next.0));
            match random_choice {
                None => try_threshold(bin, left, missing_left),
                // All thresholds from this bin up to the next occupied bin partition the rows in the same way.
                Some(random_choice) if (usize::from(bin)..next).contains(&random_choice) => {
                    try_threshold(random_choice as u8, left, missing_left)
                }
                Some(_) => {}
            }
        }
    }
    best
}

/// Returns the sums of the bins before `bin`, plus `extra`.
fn left_sums(histogram: FeatureHistogram<'_>, bin: usize, extra: GradientPair) -> GradientPair {
    let prefix = histogram.sum_before(bin);
    [prefix[0] + extra[0], prefix[1] + extra[1]]
}

/// The inclusive prefix sums of a feature's bins, as `f64`. Integers below 2⁵³ are exact, and so are their sums and
/// differences.
struct PrefixSums {
    gradient: [f64; CELLS_PER_FEATURE],
    hessian: [f64; CELLS_PER_FEATURE],
}

/// A SIMD kernel that computes the [`PrefixSums`] of one feature.
struct PrefixSumKernel<'a> {
    histogram: FeatureHistogram<'a>,
    /// The number of bins to sum.
    count: usize,
    out: &'a mut PrefixSums,
}

impl SimdKernel for PrefixSumKernel<'_> {
    type Output = ();

    #[inline(always)]
    fn run<V: SimdVector>(self) {
        let out = self.out;
        match self.histogram {
            FeatureHistogram::Packed(packed_cells) => {
                let (mut sums, mut sum) = ([0u64; CELLS_PER_FEATURE], 0u64);
                for (out, packed_cell) in sums.iter_mut().zip(packed_cells).take(self.count) {
                    sum = sum.wrapping_add(*packed_cell);
                    *out = sum;
                }
                // Unpack the sums: the gradient is in the high 32 bits, and the Hessian in the low 32 bits.
                for (i, &sum) in sums.iter().enumerate() {
                    out.gradient[i] = f64::from((sum >> 32) as i32);
                    out.hessian[i] = f64::from(sum as u32);
                }
            }
            FeatureHistogram::Wide(pairs) => {
                let mut sum = [0i64; 2];
                for (i, pair) in pairs.iter().enumerate().take(self.count) {
                    sum = [sum[0] + pair[0], sum[1] + pair[1]];
                    out.gradient[i] = sum[0] as f64;
                    out.hessian[i] = sum[1] as f64;
                }
            }
        }
    }
}

/// Picks a random threshold bin between the first and last occupied bins, so that it separates them.
///
/// It samples a value uniformly between their centers, and returns the last bin whose center does not exceed it (P.
/// Geurts, D. Ernst and L. Wehenkel, "Extremely randomized trees", 2006).
pub fn random_threshold_bin(centers: &[f64], [first, last]: [usize; 2], bits: u64) -> usize {
    let (low, high) = (centers[first], centers[last]);
    // The top 53 bits give a uniform number in [0, 1).
    let threshold = low + (bits >> 11) as f64 / (1u64 << 53) as f64 * (high - low);
    let bins_below = centers[first..last].iter().take_while(|&&center| center <= threshold).count();
    first + bins_below.max(1) - 1
}

/// Returns whether missing values go left of a random threshold, using a bit that [`random_threshold_bin`] ignores.
/// They go right if all other values are in one bin.
pub fn random_missing_left(has_several_bins: bool, bits: u64) -> bool {
    has_several_bins && bits & 1 == 1
}

/// A vectorized scan over a range of thresholds, with `extra_left` always in the left child. Its gains are identical to
/// those of [`SplitEvaluator::gain`] without constraints.
struct ThresholdScan<'a> {
    evaluator: &'a SplitEvaluator,
    prefix: &'a PrefixSums,
    range: std::ops::Range<usize>,
    extra_left: GradientPair,
}

impl ThresholdScan<'_> {
    /// Returns the best threshold and its gain, preferring the first on a tie.
    fn best(self, simd_level: SimdLevel, histogram: FeatureHistogram<'_>, monotone: i8) -> Option<(usize, f64)> {
        let evaluator = self.evaluator;
        // The vectorized scan does not support monotone constraints, leaf bounds or an L1 penalty.
        if monotone == 0 && !evaluator.is_bounded() && evaluator.l1 == 0.0 {
            return simd_level.run(self);
        }
        let mut best: Option<(usize, f64)> = None;
        let mut left = left_sums(histogram, self.range.start, self.extra_left);
        for bin in self.range {
            let sums = histogram.bin_sums(bin);
            left = [left[0] + sums[0], left[1] + sums[1]];
            if let Some(gain) = evaluator.gain(left, monotone).filter(|&g| best.is_none_or(|b| g > b.1)) {
                best = Some((bin, gain));
            }
        }
        best
    }
}

/// The number of thresholds evaluated at a time.
const LANES: usize = 8;

impl SimdKernel for ThresholdScan<'_> {
    type Output = Option<(usize, f64)>;

    #[inline(always)]
    fn run<V: SimdVector>(self) -> Self::Output {
        let Self { evaluator, prefix, range, extra_left } = self;
        let ([gradient_unit, hessian_unit], l2, min_hessian, parent_score) =
            (evaluator.units, evaluator.l2, evaluator.min_hessian, evaluator.parent_score);
        let ([total_gradient, total_hessian], [extra_gradient, extra_hessian]) =
            (evaluator.total.map(|x| x as f64), extra_left.map(|x| x as f64));
        // Compute the gain of every threshold. A threshold that leaves a child too small gets −∞.
        let mut gains = [f64::NEG_INFINITY; CELLS_PER_FEATURE];
        let chunk_count = range.end.div_ceil(LANES);
        let sums = prefix.gradient.as_chunks::<LANES>().0.iter().zip(prefix.hessian.as_chunks::<LANES>().0);
        for (gains, (gradient, hessian)) in gains.as_chunks_mut::<LANES>().0.iter_mut().zip(sums).take(chunk_count) {
            for lane in 0..LANES {
                let (left_gradient, left_hessian) = (gradient[lane] + extra_gradient, hessian[lane] + extra_hessian);
                let (right_gradient, right_hessian) = (total_gradient - left_gradient, total_hessian - left_hessian);
                let (left, right) = (left_gradient * gradient_unit, right_gradient * gradient_unit);
                let gain = left * left / (left_hessian * hessian_unit + l2) + right * right / (right_hessian * hessian_unit + l2)
                    - parent_score;
                gains[lane] = if left_hessian >= min_hessian && right_hessian >= min_hessian { gain } else { f64::NEG_INFINITY };
            }
        }
        // Exclude the thresholds outside `range`.
        let gains = &mut gains[..chunk_count * LANES];
        gains[..range.start].fill(f64::NEG_INFINITY);
        gains[range.end..].fill(f64::NEG_INFINITY);
        // Find the maximum gain, and then the first threshold that has it.
        let mut max_gain = [f64::NEG_INFINITY; LANES];
        for gains in gains.as_chunks::<LANES>().0 {
            for lane in 0..LANES {
                max_gain[lane] = if gains[lane] > max_gain[lane] { gains[lane] } else { max_gain[lane] };
            }
        }
        let best = max_gain.into_iter().fold(f64::NEG_INFINITY, |a, b| if b > a { b } else { a });
        let bin = gains.iter().position(|&gain| gain == best)?;
        (best > f64::NEG_INFINITY).then_some((bin, best))
    }
}

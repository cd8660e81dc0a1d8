//! Finds the best split of a tree node from its histogram of quantized (integer) gradient and Hessian sums.
//!
//! Sums are exact, and gains are computed in `f64` in a fixed order, so the result is bit-for-bit reproducible.
//!
//! A *cell* holds the sums of one bin of one feature, as a [`GradientPair`] of `[gradient, hessian]` or packed into one
//! `u64`. The bin after a feature's value bins holds its missing values. A *small node* has so few rows that it stores
//! the rows instead of a histogram.
//!
//! The search also enforces monotone constraints.

pub mod categorical_split;
mod gain_prefilter;
pub mod split_gain;

use std::ops::Range;

use serde::{Deserialize, Serialize};
use sheaf_numeric::simd::{SimdKernel, SimdLevel, SimdVector};

use super::CELLS_PER_FEATURE;
use super::params::SplitRegularization;
use crate::binning::bins::{BinMappers, FeatureBins};
use crate::histogram::node_sums::NodeSums;
use crate::loss::gradient_pair::{FeatureHistogram, GradientPair, pack_sums};
use crate::model::binned_tree::SplitRule;
use gain_prefilter::GainPrefilter;
use split_gain::{FeatureSplit, NodeTotals, SplitEvaluator};

/// A feature is searched with a scalar loop over its occupied bins if it cannot have more than this many.
const MAX_SCALAR_BINS: usize = 24;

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
    // The occupied bins on both sides of the best threshold.
    let mut gap = None;
    for &feature in features {
        let feature_bins = &bins.features[feature as usize];
        let relative_feature = feature as usize - node.first_feature;
        let is_scalar = !feature_bins.is_numeric() || node.totals.rows.min(feature_bins.count() as u64) <= MAX_SCALAR_BINS as u64;
        // Skip a numeric feature if the prefilter shows that it cannot match the best split so far.
        let mut thresholds = 0..feature_bins.count();
        if let Some(prefilter) = prefilter.as_ref().filter(|_| feature_bins.is_numeric()) {
            if is_scalar {
                if !reader.is_sparse() && !prefilter.passes(reader.feature(relative_feature), feature_bins.count()) {
                    continue;
                }
            } else if let FeatureHistogram::Packed(cells) = reader.feature(relative_feature) {
                let Some(candidates) = prefilter.find_candidates(simd_level, cells, feature_bins.count()) else { continue };
                thresholds = candidates;
            }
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
                        thresholds,
                        monotone,
                        random_bits(feature),
                    ),
                }
            }
            FeatureBins::Categories { .. } => match random_bits(feature) {
                Some(bits) => categorical_split::random_split(&evaluator, &occupied, feature_bins.count(), bits),
                None => {
                    let value_bins = feature_bins.count() - usize::from(bins.null_bins.contains_key(&feature));
                    let search = if bins.has_statistics(feature) {
                        categorical_split::find_significant_split
                    } else {
                        categorical_split::find_best_split
                    };
                    search(regularization, &evaluator, &occupied, value_bins)
                }
            },
        };
        let is_better = |candidate: &FeatureSplit| match &best {
            None => candidate.gain > evaluator.min_gain,
            Some(best) => candidate.gain > best.gain || (candidate.gain == best.gain && tie_breaker(feature) < best.tie_breaker),
        };
        if let Some(FeatureSplit { gain, rule, left, extra_l2 }) = candidate.filter(is_better) {
            // A bin whose Hessians were all rounded to 0 still has rows.
            let weights = occupied.iter().map(|(bin, sums)| (*bin, sums[1].max(i64::from(sums[0] != 0))));
            let rule = categorical_split::route_unseen(rule, bins, feature, weights, left[0] as u64);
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
            gap = match rule {
                SplitRule::Threshold { bin, .. } if random_bits(feature).is_none() => match is_scalar {
                    true => find_gap(bin, feature_bins.count(), occupied.iter().map(|(bin, _)| usize::from(*bin))),
                    false => {
                        let histogram = reader.feature(relative_feature);
                        let later_bins = usize::from(bin)..feature_bins.count();
                        find_gap(bin, feature_bins.count(), later_bins.filter(|&bin| histogram.bin_sums(bin) != [0; 2]))
                    }
                },
                _ => None,
            };
            // The prefilter does not pay off for tiny nodes or random thresholds.
            let use_prefilter = evaluator.rows > MAX_SCALAR_BINS as u64 && random_bits(feature).is_none();
            prefilter = if use_prefilter { evaluator.prefilter(gain) } else { None };
        }
    }
    // Center the threshold if it is followed by empty bins.
    if let Some(SplitCandidate { feature, rule: SplitRule::Threshold { bin, .. }, .. }) = &mut best
        && let FeatureBins::Numeric { edges, centers } = &bins.features[*feature as usize]
        && let Some(gap) = gap
    {
        *bin = nearest_edge_to_midpoint(edges, centers, gap) as u8;
    }
    best
}

/// Returns `bin` and the next of the ascending `occupied` bins, or `bin_count` if there is none. Returns `None` if `bin`
/// itself is empty.
fn find_gap(bin: u8, bin_count: usize, mut occupied: impl Iterator<Item = usize>) -> Option<[usize; 2]> {
    Some([occupied.find(|other| *other == usize::from(bin))?, occupied.next().unwrap_or(bin_count)])
}

/// Centers a threshold in the gap between two occupied bins, which does not change how the node's rows are partitioned.
///
/// Returns the edge nearest to their midpoint, the lower one on a tie. If no later bin is occupied, `next` is
/// `centers.len()` and the result is the last bin.
pub fn nearest_edge_to_midpoint(edges: &[f64], centers: &[f64], [bin, next]: [usize; 2]) -> usize {
    if next == centers.len() {
        return next - 1;
    }
    let middle = (centers[bin] + centers[next]) * 0.5;
    let distance = |bin: usize| (edges[bin] - middle).abs();
    (bin + 1..next).fold(bin, |best, bin| if distance(bin) < distance(best) { bin } else { best })
}

/// Returns the best threshold of a numeric feature, trying missing values on the right and, if there are any, on the
/// left.
///
/// `centers` holds the bin centers. Only `thresholds` are tried or, if `random_bits` is set, the one that it selects.
fn search_numeric(
    simd_level: SimdLevel,
    evaluator: &SplitEvaluator,
    histogram: FeatureHistogram<'_>,
    centers: &[f64],
    thresholds: Range<usize>,
    monotone: i8,
    random_bits: Option<u64>,
) -> Option<FeatureSplit> {
    let bin_count = centers.len();
    let missing = histogram.bin_sums(bin_count);
    let has_missing = missing != [0; 2];
    // Putting all value bins on the left is only a split if missing values go right.
    let threshold_count = if has_missing { bin_count } else { bin_count - 1 };
    // With a random threshold, the direction of missing values is random too.
    let mut random_direction = None;
    // Select the thresholds to evaluate: one random threshold between the occupied bins, or all of them.
    let range = match random_bits {
        Some(bits) => {
            let has_weight = |bin: &usize| histogram.bin_sums(*bin)[1] > 0;
            let first = (0..threshold_count).find(has_weight)?;
            let end = (0..bin_count).rfind(has_weight)?;
            let bin = random_threshold_bin(centers, [first, end], bits);
            random_direction = Some(random_missing_left(first < end, bits));
            bin..bin + 1
        }
        None => thresholds.start..thresholds.end.min(threshold_count),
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
        let scan = ThresholdScan { evaluator, histogram, range: range.clone(), extra_left };
        let Some((bin, gain)) = scan.best(simd_level, monotone) else { continue };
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
    histogram: FeatureHistogram<'a>,
    range: Range<usize>,
    extra_left: GradientPair,
}

impl ThresholdScan<'_> {
    /// Returns the best threshold and its gain, preferring the first on a tie.
    fn best(self, simd_level: SimdLevel, monotone: i8) -> Option<(usize, f64)> {
        let Self { evaluator, histogram, .. } = self;
        // The vectorized scan does not support monotone constraints, leaf bounds or an L1 penalty, and does not pay off
        // for a few thresholds.
        if self.range.len() > LANES && monotone == 0 && !evaluator.is_bounded() && evaluator.l1 == 0.0 {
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
        let Self { evaluator, histogram, range, extra_left } = self;
        let SplitEvaluator { units: [gradient_unit, hessian_unit], l2, min_hessian, parent_score, .. } = *evaluator;
        // Integers below 2⁵³ are exact as `f64`, and so are their differences.
        let [total_gradient, total_hessian] = evaluator.total.map(|x| x as f64);
        // A threshold that leaves a child too small gets −∞.
        let compute_gain = |left_gradient: f64, left_hessian: f64| {
            let right_hessian = total_hessian - left_hessian;
            let left = left_gradient * gradient_unit;
            let right = (total_gradient - left_gradient) * gradient_unit;
            let gain = left * left / (left_hessian * hessian_unit + l2) + right * right / (right_hessian * hessian_unit + l2)
                - parent_score;
            if (left_hessian >= min_hessian) & (right_hessian >= min_hessian) { gain } else { f64::NEG_INFINITY }
        };
        // The padding has no rows on the left, so it is never chosen.
        let mut gains = [0.0; CELLS_PER_FEATURE];
        let gains = &mut gains[..range.len().next_multiple_of(LANES)];
        let mut left = left_sums(histogram, range.start, extra_left);
        // The prefix sums are sequential, so they have a loop of their own. The gains then replace them.
        match histogram {
            FeatureHistogram::Packed(cells) => {
                let mut sum = pack_sums(left);
                for (out, cell) in gains.iter_mut().zip(&cells[range.clone()]) {
                    sum = sum.wrapping_add(*cell);
                    *out = f64::from_bits(sum);
                }
                for out in gains.iter_mut() {
                    *out = compute_gain(f64::from((out.to_bits() >> 32) as i32), f64::from(out.to_bits() as u32));
                }
            }
            FeatureHistogram::Wide(cells) => {
                let mut hessians = [0.0; CELLS_PER_FEATURE];
                for ((gradient, hessian), cell) in gains.iter_mut().zip(&mut hessians).zip(&cells[range.clone()]) {
                    left = [left[0] + cell[0], left[1] + cell[1]];
                    [*gradient, *hessian] = left.map(|x| x as f64);
                }
                for (out, hessian) in gains.iter_mut().zip(&hessians) {
                    *out = compute_gain(*out, *hessian);
                }
            }
        }
        // Find the maximum gain, and then the first threshold that has it.
        let mut max_gain = [f64::NEG_INFINITY; LANES];
        for gains in gains.as_chunks::<LANES>().0 {
            for lane in 0..LANES {
                max_gain[lane] = if gains[lane] > max_gain[lane] { gains[lane] } else { max_gain[lane] };
            }
        }
        let best = max_gain.into_iter().fold(f64::NEG_INFINITY, |a, b| if b > a { b } else { a });
        let best_lanes = (0..LANES).filter(|lane| max_gain[*lane] == best);
        let bin = best_lanes.filter_map(|lane| (lane..gains.len()).step_by(LANES).find(|bin| gains[*bin] == best)).min()?;
        (best > f64::NEG_INFINITY).then_some((range.start + bin, best))
    }
}

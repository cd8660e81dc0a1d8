//! Categorical split search.
//!
//! Bins are sorted by gradient / Hessian, and prefixes from both ends of that order are tried as the left child.
//! Features with few bins use one-vs-rest splits instead. The constraints follow LightGBM
//! (`FindBestThresholdCategorical` in `feature_histogram.hpp`). Missing values form a category of their own.
//!
//! The order is fitted to the training rows, so it is mostly noise when the categories barely differ. To limit
//! overfitting, the L2 penalty is estimated from the variance between categories, as in empirical Bayes shrinkage.

use super::split_gain::{FeatureSplit, SplitEvaluator};
use crate::CELLS_PER_FEATURE;
use crate::binning::bins::BinMappers;
use crate::binning::splitmix::splitmix64;
use crate::loss::gradient_pair::GradientPair;
use crate::model::binned_tree::SplitRule;
use crate::params::SplitRegularization;

/// Features with at most this many bins use one-vs-rest splits, like LightGBM's `max_cat_to_onehot`.
pub(crate) const MAX_CAT_TO_ONEHOT: usize = 4;
/// With more occupied bins than this, a binary search is cheaper than estimating the rows of each.
const MIN_BINS_FOR_SEARCH: usize = 64;
/// The maximum estimated L2 penalty, as a multiple of `cat_l2`.
const MAX_CAT_L2_FACTOR: f64 = 30.0;
/// Categories differ significantly if Cochran's Q exceeds its expected value by this many standard deviations.
const MIN_Z_SCORE: f64 = 2.0;

/// A bin's sort key, and its index among the occupied bins.
type SortedBin = (f64, u8);

/// Returns the best categorical split.
///
/// `occupied` lists the non-empty bins and their sums in ascending order. `bin_count` is the number of bins, excluding
/// the missing-value bin.
pub fn find_best_split(
    regularization: &SplitRegularization,
    evaluator: &SplitEvaluator,
    occupied: &[(u8, GradientPair)],
    bin_count: usize,
) -> Option<FeatureSplit> {
    if bin_count <= MAX_CAT_TO_ONEHOT {
        return best_one_vs_rest(evaluator, occupied);
    }
    let sort_key = |(index, (_, sums)): (usize, &(u8, GradientPair))| {
        let [g, h] = dequantize(evaluator, *sums);
        (g / (h + regularization.cat_smooth), index as u8)
    };
    // Only bins with a positive Hessian and at least `cat_smooth` rows can go left.
    // The estimate of the rows grows with the Hessian, so a binary search finds the smallest one that is enough.
    let (mut min_hessian, mut end) = (1, evaluator.total[1] + 1);
    let has_enough_rows = |sums: GradientPair| evaluator.estimate_rows(sums) >= regularization.cat_smooth;
    // It stops when the remaining range is too narrow to hold many bins.
    while occupied.len() > MIN_BINS_FOR_SEARCH && end - min_hessian > end / 8 {
        let middle = min_hessian.midpoint(end);
        (min_hessian, end) = if has_enough_rows([0, middle]) { (min_hessian, middle) } else { (middle + 1, end) };
    }
    let is_frequent =
        |(_, (_, sums)): &(usize, &(u8, GradientPair))| sums[1] >= end || (sums[1] >= min_hessian && has_enough_rows(*sums));
    let mut sorted_bins: Vec<SortedBin> = Vec::with_capacity(occupied.len());
    sorted_bins.extend(occupied.iter().enumerate().filter(is_frequent).map(sort_key));
    let len = sorted_bins.len();
    let extra_l2 = estimate_extra_l2(evaluator, occupied, &sorted_bins, regularization.cat_l2);
    let max_left = (regularization.max_cat_threshold as usize).min(len.div_ceil(2));
    sort_ends(&mut sorted_bins, max_left);
    let evaluator = evaluator.with_extra_l2(extra_l2);
    let search = PrefixSearch {
        evaluator: &evaluator,
        occupied,
        min_data_per_group: f64::from(regularization.min_data_per_group),
        extra_l2,
    };
    let forward = search.best(sorted_bins[..max_left].iter());
    let backward = search.best(sorted_bins[len - max_left..].iter().rev());
    match (forward, backward) {
        (Some(a), Some(b)) => Some(if b.gain > a.gain { b } else { a }),
        (a, b) => a.or(b),
    }
}

/// Like [`find_best_split`], for a feature with target statistics. It is split only where its categories differ
/// significantly, because the statistics capture weak differences with less overfitting.
pub(crate) fn find_significant_split(
    regularization: &SplitRegularization,
    evaluator: &SplitEvaluator,
    occupied: &[(u8, GradientPair)],
    bin_count: usize,
) -> Option<FeatureSplit> {
    let regularization = regularization.for_feature_with_statistics();
    let [total_gradient, total_hessian] = dequantize(evaluator, evaluator.total);
    let mean = total_gradient / total_hessian;
    let mut cochran_q = 0.0;
    let mut bins: f64 = 0.0;
    for (_, sums) in
        occupied.iter().filter(|(_, sums)| sums[1] > 0 && evaluator.estimate_rows(*sums) >= regularization.cat_smooth)
    {
        let [g, h] = dequantize(evaluator, *sums);
        cochran_q += (g - h * mean) * (g - h * mean) / h;
        bins += 1.0;
    }
    if cochran_q <= evaluator.dispersion * (bins + MIN_Z_SCORE * (2.0 * bins).sqrt()) {
        return None;
    }
    find_best_split(&regularization, evaluator, occupied, bin_count)
}

/// Returns a random categorical split, in which every bin goes left with probability 1/2, including empty ones. Both
/// children must have rows (P. Geurts, D. Ernst and L. Wehenkel, "Extremely randomized trees", 2006).
pub fn random_split(
    evaluator: &SplitEvaluator,
    occupied: &[(u8, GradientPair)],
    bin_count: usize,
    random_bits: u64,
) -> Option<FeatureSplit> {
    // A node without occupied bins cannot be split.
    occupied.first()?;
    let bitset = random_left_bins(occupied, bin_count, random_bits);
    let left_bins = occupied.iter().filter(|(bin, _)| contains_bin(&bitset, *bin));
    let left = left_bins.fold([0; 2], |sum, (_, sums)| [sum[0] + sums[0], sum[1] + sums[1]]);
    Some(FeatureSplit { gain: evaluator.gain(left, 0)?, rule: SplitRule::Categorical(bitset), left, extra_l2: 0.0 })
}

/// Sends unseen categories to the child with more weight of known categories, so that they do not follow missing values.
///
/// If whole groups or periods keep their splits, most scored rows may be unseen, and the heavier child would bias them
/// in the same direction in every tree. The child is then drawn in proportion to its weight, with `seed`.
///
/// `weights` are those of the node's occupied bins. The rule is unchanged if training rows share the unseen categories' bin.
pub(crate) fn route_unseen(
    rule: SplitRule,
    bins: &BinMappers,
    column: u32,
    weights: impl Iterator<Item = (u8, i64)>,
    seed: u64,
) -> SplitRule {
    let SplitRule::Categorical(mut bitset) = rule else { return rule };
    let null_bin = bins.null_bins.get(&column).copied();
    let draws_child = bins.has_statistics(column) && !bins.fold_rule.joins_copies;
    if null_bin.is_none() && !draws_child {
        return rule;
    }

    let unseen_bin = bins.features[column as usize].missing_bin();
    let mut left = 0;
    let mut total = 0;
    for (bin, weight) in weights.filter(|(bin, weight)| Some(*bin) != null_bin && *weight > 0) {
        if bin == unseen_bin {
            return rule;
        }
        left += if contains_bin(&bitset, bin) { weight } else { 0 };
        total += weight;
    }

    let threshold = if draws_child { (splitmix64(seed, 0) % total.max(1) as u64) as i64 } else { total / 2 };
    if contains_bin(&bitset, unseen_bin) != (left > threshold) {
        bitset[usize::from(unseen_bin) / 64] ^= 1 << (unseen_bin % 64);
    }
    SplitRule::Categorical(bitset)
}

fn contains_bin(bitset: &[u64; CELLS_PER_FEATURE / 64], bin: u8) -> bool {
    bitset[usize::from(bin) / 64] >> (bin % 64) & 1 == 1
}

/// Returns the bitset of left bins for [`random_split`]. `occupied` must not be empty.
pub fn random_left_bins(occupied: &[(u8, GradientPair)], bin_count: usize, random_bits: u64) -> [u64; CELLS_PER_FEATURE / 64] {
    // The mask of the bins `0..=bin_count` in word `w` of the bitset. Bin `bin_count` is the missing-value bin.
    let valid_bits = |w: usize| u64::MAX.checked_shr((64 * w + 63).saturating_sub(bin_count) as u32).unwrap_or(0);
    let sample = |attempt: usize| {
        std::array::from_fn(|w| splitmix64(random_bits, (attempt * CELLS_PER_FEATURE / 64 + w) as u64) & valid_bits(w))
    };
    let separates_rows = |bitset: &[u64; CELLS_PER_FEATURE / 64]| {
        occupied.len() < 2 || occupied.iter().any(|(bin, _)| contains_bin(bitset, *bin) != contains_bin(bitset, occupied[0].0))
    };
    // Use rejection sampling, so that all valid partitions are equally likely.
    (0..64).map(sample).find(separates_rows).unwrap_or_default()
}

/// Converts quantized sums back to gradient and Hessian values.
fn dequantize(evaluator: &SplitEvaluator, [g, h]: GradientPair) -> [f64; 2] {
    [g as f64 * evaluator.units[0], h as f64 * evaluator.units[1]]
}

/// Returns the extra L2 penalty: the dispersion divided by the between-category variance, estimated with the
/// DerSimonian-Laird method of moments.
///
/// If the categories do not differ, Σ (g − h · G / H)² / h is about dispersion · (bins − 1). Otherwise it exceeds that
/// by the variance times Σ h − Σ h² / Σ h. The result is capped at [`MAX_CAT_L2_FACTOR`] times `cat_l2`, and is
/// `cat_l2` if the dispersion is unknown.
fn estimate_extra_l2(evaluator: &SplitEvaluator, occupied: &[(u8, GradientPair)], bins: &[SortedBin], cat_l2: f64) -> f64 {
    if evaluator.dispersion == 0.0 {
        return cat_l2;
    }
    let sums = || bins.iter().map(|&(_, index)| dequantize(evaluator, occupied[usize::from(index)].1));
    let [g, h, hessian_squares] = sums().fold([0.0; 3], |[a, b, c], [g, h]| [a + g, b + h, c + h * h]);
    let mean = g / h;
    let cochran_q = sums().fold(0.0, |sum, [g, h]| {
        let deviation = g - h * mean;
        sum + deviation * deviation / h
    });
    let excess = cochran_q - evaluator.dispersion * (bins.len() as f64 - 1.0);
    let l2 = evaluator.dispersion * (h - hessian_squares / h) / excess;
    if excess > 0.0 && l2 < MAX_CAT_L2_FACTOR * cat_l2 { l2 } else { MAX_CAT_L2_FACTOR * cat_l2 }
}

/// Sorts only the first and last `count` elements into position. Ties go to the lower bin.
fn sort_ends(bins: &mut [SortedBin], count: usize) {
    let compare = |a: &SortedBin, b: &SortedBin| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1));
    // The two ends make up most of a short list, so sort all of it.
    if bins.len() <= 3 * count {
        return bins.sort_unstable_by(compare);
    }
    bins.select_nth_unstable_by(count, compare);
    let (first, rest) = bins.split_at_mut(count);
    let end = rest.len() - count;
    rest.select_nth_unstable_by(end, compare);
    first.sort_unstable_by(compare);
    rest[end..].sort_unstable_by(compare);
}

/// Returns the best split that sends a single bin left.
fn best_one_vs_rest(evaluator: &SplitEvaluator, occupied: &[(u8, GradientPair)]) -> Option<FeatureSplit> {
    let mut best: Option<FeatureSplit> = None;
    for &(bin, sums) in occupied.iter().filter(|(_, sums)| sums[1] > 0) {
        if let Some(gain) = evaluator.gain(sums, 0).filter(|&g| best.is_none_or(|b| g > b.gain)) {
            best = Some(FeatureSplit { gain, rule: rule_from_bins([bin]), left: sums, extra_l2: 0.0 });
        }
    }
    best
}

/// Searches the prefixes of a bin order for the best left child.
struct PrefixSearch<'a> {
    evaluator: &'a SplitEvaluator,
    occupied: &'a [(u8, GradientPair)],
    /// The minimum number of rows in each child, and between two consecutive candidates.
    min_data_per_group: f64,
    extra_l2: f64,
}

impl PrefixSearch<'_> {
    /// Returns the best split whose left child is a prefix of `ordered_bins`.
    fn best<'a>(&self, ordered_bins: impl Iterator<Item = &'a SortedBin> + Clone) -> Option<FeatureSplit> {
        let Self { evaluator, occupied, min_data_per_group, extra_l2 } = *self;
        let (mut left, mut group_rows) = ([0; 2], 0.0);
        // The gain, length and sums of the best prefix.
        let mut best: Option<(f64, usize, GradientPair)> = None;
        for (index, &(_, occupied_index)) in ordered_bins.clone().enumerate() {
            let bin_sums = occupied[usize::from(occupied_index)].1;
            left = [left[0] + bin_sums[0], left[1] + bin_sums[1]];
            group_rows += evaluator.estimate_rows(bin_sums);
            let right = [evaluator.total[0] - left[0], evaluator.total[1] - left[1]];
            if !evaluator.is_large_enough(left) {
                continue;
            }
            // The right child only shrinks from here on, so no later prefix can be valid.
            if !evaluator.is_large_enough(right) || evaluator.estimate_rows(right) < min_data_per_group {
                break;
            }
            if group_rows < min_data_per_group {
                continue;
            }
            group_rows = 0.0;
            if let Some(gain) = evaluator.gain(left, 0).filter(|&g| best.is_none_or(|b| g > b.0)) {
                best = Some((gain, index + 1, left));
            }
        }
        best.map(|(gain, bins, left)| FeatureSplit {
            gain,
            rule: rule_from_bins(ordered_bins.take(bins).map(|sorted_bin| occupied[usize::from(sorted_bin.1)].0)),
            left,
            extra_l2,
        })
    }
}

/// Returns the categorical rule that sends `bins` left.
fn rule_from_bins(bins: impl IntoIterator<Item = u8>) -> SplitRule {
    let mut bitset = [0u64; CELLS_PER_FEATURE / 64];
    for bin in bins {
        bitset[usize::from(bin / 64)] |= 1 << (bin % 64);
    }
    SplitRule::Categorical(bitset)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::loss::gradient_pair::GradientScale;
    use crate::split::split_gain::NodeTotals;

    const BINS: usize = 200;
    const ROWS: i64 = 400;

    fn regularization() -> SplitRegularization {
        SplitRegularization {
            l1: 0.0,
            l2: 1.0,
            min_child_weight: 1e-3,
            min_samples_leaf: 20,
            min_split_gain: 0.0,
            cat_smooth: 10.0,
            cat_l2: 10.0,
            max_cat_threshold: 32,
            min_data_per_group: 100,
            is_group_size_adaptive: false,
            monotone: Vec::new(),
        }
    }

    /// Builds bins of `ROWS` rows with gradients of ±1. The bin sums are roughly normal with standard deviation
    /// `spread` · √`ROWS`, so a spread of 1 is pure noise.
    fn noisy_histogram(spread: f64) -> [GradientPair; CELLS_PER_FEATURE] {
        let mut out = [[0; 2]; CELLS_PER_FEATURE];
        let mut rng_state = 7u64;
        for cell in &mut out[..BINS] {
            // The sum of 12 uniform samples, minus 6, is approximately standard normal.
            let mut normal = -6.0;
            for _ in 0..12 {
                rng_state = rng_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                normal += (rng_state >> 33) as f64 / f64::from(1u32 << 31);
            }
            *cell = [(normal * spread * 20.0 * 1_000.0) as i64, ROWS * 1_000];
        }
        out
    }

    fn evaluator(histogram: &[GradientPair; CELLS_PER_FEATURE], dispersion: f64) -> SplitEvaluator {
        let total = histogram.iter().fold([0; 2], |t, c| [t[0] + c[0], t[1] + c[1]]);
        let max_value = f64::from(crate::loss::gradient_pair::MAX_QUANTIZED) / 1_000.0;
        let scale = GradientScale {
            gradient: max_value,
            hessian: max_value,
            dispersion,
            l2: 0.0,
            min_gain_per_level: 0.0,
            row_hessian: None,
        };
        let bounds = [f64::NEG_INFINITY, f64::INFINITY];
        SplitEvaluator::new(&regularization(), &NodeTotals { rows: BINS as u64 * ROWS as u64, total, scale, bounds })
    }

    fn occupied(histogram: &[GradientPair; CELLS_PER_FEATURE]) -> Vec<(u8, GradientPair)> {
        histogram.iter().enumerate().filter(|(_, sums)| **sums != [0; 2]).map(|(bin, sums)| (bin as u8, *sums)).collect()
    }

    fn search(spread: f64, dispersion: f64) -> Option<FeatureSplit> {
        let cells = noisy_histogram(spread);
        find_best_split(&regularization(), &evaluator(&cells, dispersion), &occupied(&cells), BINS)
    }

    #[test]
    fn extra_l2_follows_between_category_variance() {
        let extra_l2 = |spread, dispersion| search(spread, dispersion).map_or(f64::NAN, |split| split.extra_l2);
        assert_eq!((extra_l2(1.0, 0.0), extra_l2(5.0, 0.0)), (10.0, 10.0));
        // The sums have a noise variance of 400 and an excess variance of (spread² − 1) · 400, so the between-category
        // variance is (spread² − 1) / 400.
        assert!((14.0..20.0).contains(&extra_l2(5.0, 1.0)), "{}", extra_l2(5.0, 1.0));
        assert!((180.0..245.0).contains(&extra_l2(1.7, 1.0)), "{}", extra_l2(1.7, 1.0));
        assert_eq!(extra_l2(0.9, 1.0), 300.0);
        assert!((extra_l2(5.0, 1.0) - extra_l2(10.0, 4.0)).abs() < 1e-2, "the result must not depend on the gradient scale");
        let gain = |dispersion| search(1.7, dispersion).map_or(0.0, |split| split.gain);
        assert!(0.0 < gain(1.0) && gain(1.0) < gain(0.0), "{} {}", gain(1.0), gain(0.0));
        let identical_bins = occupied(&[[0, ROWS * 1_000]; CELLS_PER_FEATURE]);
        let node_evaluator = evaluator(&[[0, ROWS * 1_000]; CELLS_PER_FEATURE], 1.0);
        assert_eq!(estimate_extra_l2(&node_evaluator, &identical_bins, &[(0.0, 3), (0.0, 9)], 10.0), 300.0);
        assert_eq!(estimate_extra_l2(&node_evaluator, &identical_bins, &[(0.0, 3)], 10.0), 300.0);
    }

    #[test]
    fn sort_ends_matches_full_sort() {
        let bins: Vec<SortedBin> = (0..=255).map(|bin: u8| (f64::from(bin.wrapping_mul(77) / 3), bin)).collect();
        for (len, count) in [(256, 32), (256, 1), (256, 128), (97, 32), (96, 32), (5, 3), (0, 0)] {
            let (mut actual, mut expected) = (bins[..len].to_vec(), bins[..len].to_vec());
            expected.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
            sort_ends(&mut actual, count);
            assert_eq!(actual[..count], expected[..count], "{len} {count}");
            assert_eq!(actual[len - count..], expected[len - count..], "{len} {count}");
        }
    }

    #[test]
    fn random_split_has_rows_on_both_sides() {
        for bins in [vec![3], vec![0, 7], vec![1, 2, 5], (0..=200).collect::<Vec<u8>>()] {
            let occupied: Vec<(u8, GradientPair)> = bins.iter().map(|&bin| (bin, [10, 4_000])).collect();
            let total = [10 * occupied.len() as i64, 4_000 * occupied.len() as i64];
            let scale = GradientScale {
                gradient: 1.0,
                hessian: 1.0,
                dispersion: 1.0,
                l2: 0.0,
                min_gain_per_level: 0.0,
                row_hessian: None,
            };
            let bounds = [f64::NEG_INFINITY, f64::INFINITY];
            let totals = NodeTotals { rows: occupied.len() as u64, total, scale, bounds };
            let node_evaluator = SplitEvaluator::new(&SplitRegularization { min_samples_leaf: 1, ..regularization() }, &totals);
            for seed in 0..50 {
                let split = random_split(&node_evaluator, &occupied, 200, splitmix64(seed, 9));
                let left_fraction = split.map(|split| split.left[0] as f64 / total[0] as f64);
                let max_fraction = if bins.len() > 100 { 0.65 } else { 0.9 };
                assert_eq!(left_fraction.is_some(), bins.len() > 1);
                assert!(
                    left_fraction.is_none_or(|left_fraction| left_fraction > 1.0 - max_fraction && left_fraction < max_fraction),
                    "{bins:?} {left_fraction:?}"
                );
            }
        }
    }

    #[test]
    fn low_cardinality_uses_one_vs_rest() {
        let mut histogram = [[0; 2]; CELLS_PER_FEATURE];
        histogram[..3].copy_from_slice(&[[10_000, 400_000], [-60_000, 400_000], [50_000, 400_000]]);
        let split = find_best_split(&regularization(), &evaluator(&histogram, 1.0), &occupied(&histogram), 3);
        assert!(split.is_some_and(|f| f.rule == rule_from_bins([1]) && f.extra_l2 == 0.0));
    }

    #[test]
    fn random_partitions_of_three_categories_are_uniform() {
        let (occupied, mut singleton_counts) = ([0, 1, 2].map(|bin| (bin, [1, 1])), [0; 3]);
        for bits in 0..3_000 {
            let left = random_left_bins(&occupied, 3, bits)[0] & 7;
            // Count the category that is alone on its side of the split.
            singleton_counts[if left.count_ones() == 1 { left } else { !left }.trailing_zeros() as usize] += 1;
        }
        assert!(singleton_counts.iter().all(|times| (900..1_100).contains(times)), "{singleton_counts:?}");
    }
}

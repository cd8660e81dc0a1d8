//! Categorical split search.
//!
//! Bins are sorted by gradient / Hessian, and prefixes from both ends of that order are tried as the left child.
//! Features with few bins use one-vs-rest splits instead. The constraints follow LightGBM
//! (`FindBestThresholdCategorical` in `feature_histogram.hpp`). Missing values form a category of their own, and
//! categories unseen in training follow them.
//!
//! The order is fitted to the training rows, so it is mostly noise when the categories barely differ. To limit
//! overfitting, the L2 penalty is estimated from the variance between categories, as in empirical Bayes shrinkage.

use super::CELLS;
use super::grown::Rule;
use super::histogram::Pair;
use super::params::Regularization;
use super::split::{Found, Sides};

/// Features with at most this many bins use one-vs-rest splits, like LightGBM's `max_cat_to_onehot`.
const ONE_BY_ONE: usize = 4;
/// The maximum estimated L2 penalty, as a multiple of `cat_l2`.
const MOST: f64 = 30.0;

/// A bin's sort key, and its index among the occupied bins.
type Place = (f64, u8);

/// Returns the best categorical split.
///
/// `occupied` lists the non-empty bins and their sums in ascending order. `count` is the number of bins, excluding the
/// missing-value bin.
pub fn best(rules: &Regularization, sides: &Sides, met: &[(u8, Pair)], count: usize) -> Option<Found> {
    if count <= ONE_BY_ONE {
        return one_by_one(sides, met);
    }
    let place = |(at, (_, sums)): (usize, &(u8, Pair))| {
        let [g, h] = real(sides, *sums);
        (g / (h + rules.cat_smooth), at as u8)
    };
    let is_frequent = |(_, (_, sums)): &(usize, &(u8, Pair))| sums[1] > 0 && sides.rows_of(*sums) >= rules.cat_smooth;
    let mut places: Vec<Place> = met.iter().enumerate().filter(is_frequent).map(place).collect();
    let len = places.len();
    let more_l2 = smoothing(sides, met, &places, rules.cat_l2);
    let most = (rules.max_cat_threshold as usize).min(len.div_ceil(2));
    sort_ends(&mut places, most);
    let sides = sides.with_more_l2(more_l2);
    let groups = Groups { sides: &sides, met, least: f64::from(rules.min_data_per_group), more_l2 };
    let forward = groups.best(places[..most].iter());
    let backward = groups.best(places[len - most..].iter().rev());
    match (forward, backward) {
        (Some(a), Some(b)) => Some(if b.gain > a.gain { b } else { a }),
        (a, b) => a.or(b),
    }
}

/// Returns a random categorical split, in which every bin goes left with probability 1/2, including empty ones. Both
/// children must have rows (P. Geurts, D. Ernst and L. Wehenkel, "Extremely randomized trees", 2006).
pub fn drawn(sides: &Sides, met: &[(u8, Pair)], count: usize, bits: u64) -> Option<Found> {
    met.first()?;
    let words = drawn_bins(met, count, bits);
    let own = met.iter().filter(|(bin, _)| has(&words, *bin));
    let left = own.fold([0; 2], |sum, (_, sums)| [sum[0] + sums[0], sum[1] + sums[1]]);
    Some(Found { gain: sides.gain(left, 0)?, rule: Rule::Among(words), left, more_l2: 0.0 })
}

fn has(words: &[u64; CELLS / 64], bin: u8) -> bool {
    words[usize::from(bin) / 64] >> (bin % 64) & 1 == 1
}

/// Returns the bitset of left bins for [`random_split`]. `occupied` must not be empty.
pub fn drawn_bins(met: &[(u8, Pair)], count: usize, bits: u64) -> [u64; CELLS / 64] {
    let used = |w: usize| u64::MAX.checked_shr((64 * w + 63).saturating_sub(count) as u32).unwrap_or(0);
    let draw = |attempt: usize| std::array::from_fn(|w| mixed(bits, (attempt * CELLS / 64 + w) as u64) & used(w));
    let parts = |words: &[u64; CELLS / 64]| met.len() < 2 || met.iter().any(|(bin, _)| has(words, *bin) != has(words, met[0].0));
    // Use rejection sampling, so that all valid partitions are equally likely.
    (0..64).map(draw).find(parts).unwrap_or_default()
}

/// Returns output number `number` of a SplitMix64 generator seeded with `bits`.
fn mixed(bits: u64, number: u64) -> u64 {
    let x = bits.wrapping_add((number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ x >> 31
}

/// Converts quantized sums back to gradient and Hessian values.
fn real(sides: &Sides, [g, h]: Pair) -> [f64; 2] {
    [g as f64 * sides.units[0], h as f64 * sides.units[1]]
}

/// Returns the extra L2 penalty: the dispersion divided by the between-category variance, estimated with the
/// DerSimonian-Laird method of moments.
///
/// If the categories do not differ, Σ (g − h · G / H)² / h is about dispersion · (bins − 1). Otherwise it exceeds that
/// by the variance times Σ h − Σ h² / Σ h. The result is capped at [`MAX_CAT_L2_FACTOR`] times `cat_l2`, and is
/// `cat_l2` if the dispersion is unknown.
fn smoothing(sides: &Sides, met: &[(u8, Pair)], bins: &[Place], cat_l2: f64) -> f64 {
    if sides.dispersion == 0.0 {
        return cat_l2;
    }
    let sums = || bins.iter().map(|&(_, at)| real(sides, met[usize::from(at)].1));
    let [g, h, squares] = sums().fold([0.0; 3], |[a, b, c], [g, h]| [a + g, b + h, c + h * h]);
    let mean = g / h;
    let differences = sums().fold(0.0, |sum, [g, h]| {
        let apart = g - h * mean;
        sum + apart * apart / h
    });
    let more = differences - sides.dispersion * (bins.len() as f64 - 1.0);
    let l2 = sides.dispersion * (h - squares / h) / more;
    if more > 0.0 && l2 < MOST * cat_l2 { l2 } else { MOST * cat_l2 }
}

/// Sorts only the first and last `count` elements into position. Ties go to the lower bin.
fn sort_ends(places: &mut [Place], most: usize) {
    let order = |a: &Place, b: &Place| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1));
    if places.len() <= 3 * most {
        return places.sort_unstable_by(order);
    }
    places.select_nth_unstable_by(most, order);
    let (first, rest) = places.split_at_mut(most);
    let end = rest.len() - most;
    rest.select_nth_unstable_by(end, order);
    first.sort_unstable_by(order);
    rest[end..].sort_unstable_by(order);
}

fn one_by_one(sides: &Sides, met: &[(u8, Pair)]) -> Option<Found> {
    let mut best: Option<Found> = None;
    for &(bin, sums) in met.iter().filter(|(_, sums)| sums[1] > 0) {
        if let Some(gain) = sides.gain(sums, 0).filter(|&g| best.is_none_or(|b| g > b.gain)) {
            best = Some(Found { gain, rule: set([bin]), left: sums, more_l2: 0.0 });
        }
    }
    best
}

/// Searches the prefixes of a bin order for the best left child.
struct Groups<'a> {
    sides: &'a Sides,
    met: &'a [(u8, Pair)],
    /// The minimum number of rows in each child, and between two consecutive candidates.
    least: f64,
    more_l2: f64,
}

impl Groups<'_> {
    /// Returns the best split whose left child is a prefix of `order`.
    fn best<'a>(&self, order: impl Iterator<Item = &'a Place> + Clone) -> Option<Found> {
        let Self { sides, met, least, more_l2 } = *self;
        let (mut left, mut group) = ([0; 2], 0.0);
        // The gain, length and sums of the best prefix.
        let mut best: Option<(f64, usize, Pair)> = None;
        for (before, &(_, at)) in order.clone().enumerate() {
            let cell = met[usize::from(at)].1;
            left = [left[0] + cell[0], left[1] + cell[1]];
            group += sides.rows_of(cell);
            let right = [sides.total[0] - left[0], sides.total[1] - left[1]];
            if !sides.is_large_enough(left) {
                continue;
            }
            if !sides.is_large_enough(right) || sides.rows_of(right) < least {
                break;
            }
            if group < least {
                continue;
            }
            group = 0.0;
            if let Some(gain) = sides.gain(left, 0).filter(|&g| best.is_none_or(|b| g > b.0)) {
                best = Some((gain, before + 1, left));
            }
        }
        best.map(|(gain, bins, left)| Found {
            gain,
            rule: set(order.take(bins).map(|place| met[usize::from(place.1)].0)),
            left,
            more_l2,
        })
    }
}

fn set(bins: impl IntoIterator<Item = u8>) -> Rule {
    let mut words = [0u64; CELLS / 64];
    for bin in bins {
        words[usize::from(bin / 64)] |= 1 << (bin % 64);
    }
    Rule::Among(words)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trees::split::{Scale, Whole};

    const BINS: usize = 200;
    const ROWS: i64 = 400;

    fn rules() -> Regularization {
        Regularization {
            l1: 0.0,
            l2: 1.0,
            min_child_weight: 1e-3,
            min_samples_leaf: 20,
            min_split_gain: 0.0,
            cat_smooth: 10.0,
            cat_l2: 10.0,
            max_cat_threshold: 32,
            min_data_per_group: 100,
            fewer_per_group: false,
            monotone: Vec::new(),
        }
    }

    /// Builds bins of `ROWS` rows with gradients of ±1. The bin sums are roughly normal with standard deviation
    /// `spread` · √`ROWS`, so a spread of 1 is pure noise.
    fn cells(spread: f64) -> [Pair; CELLS] {
        let mut out = [[0; 2]; CELLS];
        let mut x = 7u64;
        for cell in &mut out[..BINS] {
            let mut normal = -6.0;
            for _ in 0..12 {
                x = x.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                normal += (x >> 33) as f64 / f64::from(1u32 << 31);
            }
            *cell = [(normal * spread * 20.0 * 1_000.0) as i64, ROWS * 1_000];
        }
        out
    }

    fn sides(cells: &[Pair; CELLS], dispersion: f64) -> Sides {
        let total = cells.iter().fold([0; 2], |t, c| [t[0] + c[0], t[1] + c[1]]);
        let most = f64::from(crate::trees::histogram::UNITS) / 1_000.0;
        let scale = Scale { gradient: most, hessian: most, dispersion };
        let bounds = [f64::NEG_INFINITY, f64::INFINITY];
        Sides::new(&rules(), &Whole { rows: BINS as u64 * ROWS as u64, total, scale, bounds })
    }

    fn met(cells: &[Pair; CELLS]) -> Vec<(u8, Pair)> {
        cells.iter().enumerate().filter(|(_, sums)| **sums != [0; 2]).map(|(bin, sums)| (bin as u8, *sums)).collect()
    }

    fn found(spread: f64, dispersion: f64) -> Option<Found> {
        let cells = cells(spread);
        best(&rules(), &sides(&cells, dispersion), &met(&cells), BINS)
    }

    #[test]
    fn categories_are_smoothed_by_what_is_not_chance() {
        let more = |spread, dispersion| found(spread, dispersion).map_or(f64::NAN, |found| found.more_l2);
        assert_eq!((more(1.0, 0.0), more(5.0, 0.0)), (10.0, 10.0));
        // The sums have a noise variance of 400 and an excess variance of (spread² − 1) · 400, so the between-category
        // variance is (spread² − 1) / 400.
        assert!((14.0..20.0).contains(&more(5.0, 1.0)), "{}", more(5.0, 1.0));
        assert!((180.0..245.0).contains(&more(1.7, 1.0)), "{}", more(1.7, 1.0));
        assert_eq!(more(0.9, 1.0), 300.0);
        assert!((more(5.0, 1.0) - more(10.0, 4.0)).abs() < 1e-2, "the result must not depend on the gradient scale");
        let gain = |dispersion| found(1.7, dispersion).map_or(0.0, |found| found.gain);
        assert!(0.0 < gain(1.0) && gain(1.0) < gain(0.0), "{} {}", gain(1.0), gain(0.0));
        let equal = met(&[[0, ROWS * 1_000]; CELLS]);
        let all = sides(&[[0, ROWS * 1_000]; CELLS], 1.0);
        assert_eq!(smoothing(&all, &equal, &[(0.0, 3), (0.0, 9)], 10.0), 300.0);
        assert_eq!(smoothing(&all, &equal, &[(0.0, 3)], 10.0), 300.0);
    }

    #[test]
    fn ends_are_those_of_the_whole_order() {
        let places: Vec<Place> = (0..=255).map(|bin: u8| (f64::from(bin.wrapping_mul(77) / 3), bin)).collect();
        for (len, most) in [(256, 32), (256, 1), (256, 128), (97, 32), (96, 32), (5, 3), (0, 0)] {
            let (mut own, mut want) = (places[..len].to_vec(), places[..len].to_vec());
            want.sort_by(|a, b| a.0.total_cmp(&b.0).then(a.1.cmp(&b.1)));
            sort_ends(&mut own, most);
            assert_eq!(own[..most], want[..most], "{len} {most}");
            assert_eq!(own[len - most..], want[len - most..], "{len} {most}");
        }
    }

    #[test]
    fn drawn_bins_have_rows_on_both_sides() {
        for bins in [vec![3], vec![0, 7], vec![1, 2, 5], (0..=200).collect::<Vec<u8>>()] {
            let met: Vec<(u8, Pair)> = bins.iter().map(|&bin| (bin, [10, 4_000])).collect();
            let total = [10 * met.len() as i64, 4_000 * met.len() as i64];
            let scale = Scale { gradient: 1.0, hessian: 1.0, dispersion: 1.0 };
            let bounds = [f64::NEG_INFINITY, f64::INFINITY];
            let whole = Whole { rows: met.len() as u64, total, scale, bounds };
            let all = Sides::new(&Regularization { min_samples_leaf: 1, ..rules() }, &whole);
            for draw in 0..50 {
                let found = drawn(&all, &met, 200, mixed(draw, 9));
                let share = found.map(|found| found.left[0] as f64 / total[0] as f64);
                let most = if bins.len() > 100 { 0.65 } else { 0.9 };
                assert_eq!(share.is_some(), bins.len() > 1);
                assert!(share.is_none_or(|share| share > 1.0 - most && share < most), "{bins:?} {share:?}");
            }
        }
    }

    #[test]
    fn few_bins_are_tried_one_by_one() {
        let mut cells = [[0; 2]; CELLS];
        cells[..3].copy_from_slice(&[[10_000, 400_000], [-60_000, 400_000], [50_000, 400_000]]);
        let found = best(&rules(), &sides(&cells, 1.0), &met(&cells), 3);
        assert!(found.is_some_and(|f| f.rule == set([1]) && f.more_l2 == 0.0));
    }

    #[test]
    fn each_of_three_categories_is_drawn_apart_as_often() {
        let (met, mut alone) = ([0, 1, 2].map(|bin| (bin, [1, 1])), [0; 3]);
        for bits in 0..3_000 {
            let left = drawn_bins(&met, 3, bits)[0] & 7;
            alone[if left.count_ones() == 1 { left } else { !left }.trailing_zeros() as usize] += 1;
        }
        assert!(alone.iter().all(|times| (900..1_100).contains(times)), "{alone:?}");
    }
}

//! Seasonal peaks and dips: single periods that stand out in each cycle, although no column marks them.
//!
//! The reliability of a season is set by its ordinary periods, so it would shrink a peak away. A peak has its own evidence:
//! it recurs, or many series had it at once.

use std::collections::BTreeMap;

use super::moments::{mean, square};
use super::neighbors::LocalDeviations;

/// The prominence from which a value is a peak.
const MIN_PROMINENCE: f64 = 2.5;
/// The same in a period in which many series had one.
const MIN_SHARED_PROMINENCE: f64 = 1.0;
/// The number of the latest cycles that decide whether a peak recurs.
const CYCLES: usize = 3;
/// Recurring peaks must be this many times as frequent as coincidences of random spikes.
const MIN_CHANCE_RATIO: f64 = 3.0;

/// Returns the size of the peak at each position of the cycle that has one. `positions` has the position of each value.
///
/// A peak is in the latest cycle and in one of the two before. If it `is_shared` with many series, one cycle suffices, unless
/// an earlier one lacks it.
pub(super) fn find_peaks(local: &LocalDeviations, positions: &[usize], is_shared: &[bool]) -> BTreeMap<usize, f64> {
    let mut cycles = vec![Vec::new(); positions.iter().max().map_or(0, |last| last + 1)];
    let measured = || (0..positions.len()).rev().filter(|index| !local.prominence(*index).is_nan());
    measured().for_each(|index| cycles[positions[index]].push(index));

    let mut recurring = BTreeMap::new();
    let mut shared = BTreeMap::new();
    let mut comparisons = 0;
    for (position, indexes) in cycles.iter().enumerate().filter(|(_, indexes)| !indexes.is_empty()) {
        let indexes = &indexes[..indexes.len().min(CYCLES)];
        comparisons += indexes.len() - 1;
        let latest = indexes[0];
        let sign = local.prominence(latest).signum();
        let is_peak = |index: &usize| {
            sign * local.prominence(*index) > if is_shared[*index] { MIN_SHARED_PROMINENCE } else { MIN_PROMINENCE }
        };
        if !is_peak(&latest) {
            continue;
        }
        let sizes = || indexes.iter().copied().filter(is_peak).map(|index| local.deviation(index));
        if is_shared[latest] && sizes().count() >= indexes.len().min(2) {
            shared.insert(position, mean(sizes()));
        } else if sizes().count() >= 2 {
            recurring.insert(position, mean(sizes()));
        }
    }

    // In a series with many spikes, such as unmarked promotions, some fall on the same position by chance.
    let rate = |sign: f64| mean(measured().map(|index| f64::from(sign * local.prominence(index) > MIN_PROMINENCE)));
    let coincidences = comparisons as f64 * (square(rate(1.0)) + square(rate(-1.0)));
    if (recurring.len() + shared.len()) as f64 >= MIN_CHANCE_RATIO * coincidences {
        shared.append(&mut recurring);
    }
    shared
}

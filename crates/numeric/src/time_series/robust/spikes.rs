//! Winsorization of spikes: single values that lie far from both of their neighbors.

use super::moments::{RELATIVE_PRECISION, mean};

/// A spike is clipped at this many typical changes beyond its neighbors.
const MAX_CHANGES: f64 = 5.0;
/// The number of changes that are needed to know the typical one.
const MIN_CHANGES: usize = 6;

/// Clips the spikes, except for those that may be the peaks of `seasons`. The last value stays: it may be a new level.
pub(super) fn clip_spikes(values: &mut [f64], seasons: [usize; 2]) {
    let observed: Vec<(usize, f64)> = values.iter().copied().enumerate().filter(|(_, value)| !value.is_nan()).collect();
    let Some(margin) = find_typical_change(&observed).map(|change| MAX_CHANGES * change) else { return };
    let mut clipped = Vec::new();
    for (index, &(period, value)) in observed[..observed.len() - 1].iter().enumerate() {
        let [before, after] = [index.abs_diff(1), index + 1].map(|neighbor| observed[neighbor].1);
        let bounded = value.clamp(before.min(after) - margin, before.max(after) + margin);
        if bounded == value {
            continue;
        }
        let is_only_cycle = period < seasons[0] && period + seasons[0] >= values.len();
        let is_similar = |other: &f64| (other - value).abs() < 1.9 * (other - (before + after) / 2.0).abs();
        let recurs = |season: usize| {
            period.checked_sub(season).into_iter().chain([period + season]).filter_map(|other| values.get(other)).any(is_similar)
        };
        if !is_only_cycle && !seasons.into_iter().filter(|season| *season > 1).any(recurs) {
            clipped.push((period, bounded));
        }
    }
    for (period, bounded) in clipped {
        values[period] = bounded;
    }
}

/// Returns the winsorized mean of the changes that are not zero.
fn find_typical_change(observed: &[(usize, f64)]) -> Option<f64> {
    let to_change = |pair: &[(usize, f64)]| {
        Some((pair[1].1 - pair[0].1).abs()).filter(|change| *change > RELATIVE_PRECISION * pair[0].1.abs())
    };
    let changes: Vec<f64> = observed.windows(2).filter_map(to_change).collect();
    if changes.len() < MIN_CHANGES {
        return None;
    }
    let mut typical = f64::INFINITY;
    loop {
        let previous = typical;
        typical = mean(changes.iter().map(|change| change.min(3.0 * previous)));
        if typical >= 0.71 * previous {
            return Some(typical);
        }
    }
}
